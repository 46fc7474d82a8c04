//! The benchmark, run for a moment.

use crate::helpers::cluster::Cluster;

#[test]
fn a_benchmark_checks_what_it_reads_and_counts_every_operation() {
    let cluster = Cluster::start();
    let ran = cluster.run("bench --json --ops 200 --keys 20 --clients 2");
    assert_eq!((ran.code, &*ran.stderr), (0, ""), "{ran:?}");
    let result = ran.json();
    let ops = |name: &str| result[name]["ops"].as_u64().expect("a number");
    assert_eq!((&result["ok"], &result["errors"]), (&true.into(), &0.into()), "{result}");
    assert_eq!((ops("all"), ops("get") + ops("put")), (200, 200), "{result}");
    let us = |name: &str| result["all"][name].as_f64().expect("a number");
    assert!(0.0 < us("p50_us") && us("p50_us") <= us("p99_us") && us("p99_us") <= us("max_us"), "{result}");

    let table = cluster.run("bench --ops 200 --keys 20 --workload get");
    assert_eq!((table.code, &*table.stderr), (0, ""), "{table:?}");
    assert!(table.text().starts_with("OPERATION  OPS  "), "{table:?}");
    assert!(table.text().contains("\nget        200  "), "{table:?}");
    assert!(table.text().contains("\n0 errors in "), "{table:?}");
    assert_eq!(table.text().contains("This build is unoptimized"), cfg!(debug_assertions), "{table:?}");
    assert_eq!(result["optimized"], !cfg!(debug_assertions), "{result}");
}

#[test]
fn load_writes_every_key_once() {
    let cluster = Cluster::start();
    let ran = cluster.run("bench --json --workload load --keys 50 --first-key 7 --value-size 30");
    assert_eq!((ran.code, &ran.json()["put"]["ops"]), (0, &50.into()), "{ran:?}");
    for (key, code) in [(6, 1), (7, 0), (56, 0), (57, 1)] {
        assert_eq!(cluster.run(&format!("get --raw bench{key:011}")).code, code, "{key}");
    }
}

#[test]
fn a_benchmark_at_a_fixed_rate_takes_its_time() {
    let cluster = Cluster::start();
    let result = cluster.run("bench --json --workload put --ops 100 --rate 200").json();
    assert_eq!((&result["put"]["ops"], &result["rate"]), (&100.into(), &200.into()), "{result}");
    // The last of 100 operations is due after 99 times 5 ms.
    assert!(result["seconds"].as_f64().is_some_and(|seconds| seconds >= 0.495), "{result}");
}
