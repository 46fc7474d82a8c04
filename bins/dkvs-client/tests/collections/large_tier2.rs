//! Collections above 1 MiB, which the client streams.

use dkvs::register::Collection;
use dkvs_tests::Plan;
use dkvs_tests::redis::RedisFrontEnd;
use serde_json::{Value, json};

use crate::helpers::cluster::{Cluster, client, ran};

/// So many names make a collection large.
const COUNT: usize = 120;

fn name(number: usize) -> String {
    format!("{number:03}{}", "x".repeat(9_000))
}

/// In the order of an export, but not in that of their names.
fn elements(kind: &str) -> Vec<Value> {
    let element = |at: usize| match (kind, name(COUNT - at)) {
        ("hash" | "zset", name) => json!([name, at.to_string()]),
        (_, name) => json!(name),
    };
    (0..COUNT).map(element).collect()
}

/// An export with one collection in three parts.
fn file(kind: &str, elements: &[Value]) -> Vec<u8> {
    let mut lines = vec![r#"{"dkvs_export":4,"ring":"0"}"#.to_owned()];
    for (elements, number) in elements.chunks(elements.len().div_ceil(3)).zip(1..) {
        lines.push(
            json!({"db": 1, "key": "big", "type": kind, "part": [number, 3], "elements": elements})
                .to_string(),
        );
    }
    lines.push(r#"{"dkvs_export_end":true}"#.into());
    lines.join("\n").into()
}

fn exported(cluster: &Cluster) -> Vec<Value> {
    let export = cluster.run("export -");
    let lines = export.text().lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    lines.filter_map(|line| line["elements"].as_array().cloned()).flatten().collect()
}

#[test]
fn each_type_comes_back_and_another_order_is_a_change_only_of_a_list_or_hash() {
    for (kind, unchanged) in [("list", 0), ("hash", 0), ("set", 1), ("zset", 1)] {
        let cluster = Cluster::start_with(1, 1, Vec::new());
        let mut elements = elements(kind);
        cluster.file("saved", &file(kind, &elements));
        cluster.run_all(&["import saved"]);
        let mut found = exported(&cluster);
        if kind == "set" {
            found.sort_by(|a, b| b.as_str().cmp(&a.as_str()));
        }
        assert!(found == elements, "{kind}");

        elements.swap(0, COUNT - 1);
        cluster.file("swapped", &file(kind, &elements));
        assert_eq!(cluster.run("restore --dry-run --json swapped").json()["unchanged"], unchanged, "{kind}");
    }
}

#[test]
fn a_name_in_two_parts_is_found_and_nothing_is_stored() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let mut elements = elements("zset");
    elements[COUNT - 1][0] = elements[0][0].clone();
    cluster.file("twice", &file("zset", &elements));
    for command in ["verify twice", "import twice"] {
        cluster.run(command).says(4, "line 4: two parts of big have the same field or member");
    }
    cluster.run("keys --db 101 --count").is(0, "0\n", "");
}

#[test]
fn an_import_names_a_useless_temporary_directory_and_verify_of_a_list_needs_none() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.file("saved", &file("list", &vec![json!("x".repeat(950_000)); 9]));
    let directory = cluster.directory.path();
    let run = |op| ran(client(directory).args([op, "saved"]).env("TMPDIR", directory.join("absent")));
    assert_eq!(run("verify").code, 0);
    run("import").says(4, "absent: set TMPDIR");
    cluster.run("keys --db 101 --count").is(0, "0\n", "");
}

#[test]
fn a_hash_from_redis_keeps_its_order_and_is_written_once() {
    // Its threads run the front end while this one waits for the client.
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let source = runtime.block_on(dkvs_tests::Cluster::start(Plan::of(1)));
    let front_end = runtime.block_on(RedisFrontEnd::open(&source));
    let hash =
        Collection::Hash((0..COUNT).map(|at| (name(COUNT - at).into(), at.to_string().into())).collect());
    runtime.block_on(async { source.client().await.register(1, "big").set_collection(&hash).await }).unwrap();

    let cluster = Cluster::start_with(1, 1, Vec::new());
    let import = format!("import --json --db 101 redis://{}/101", front_end.address());
    assert_eq!(cluster.run(&import).json()["written"], 1);
    assert!(exported(&cluster) == elements("hash"));
    assert_eq!(cluster.run(&import).json()["known"], 1);
}
