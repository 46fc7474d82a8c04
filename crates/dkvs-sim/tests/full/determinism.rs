//! The seed decides everything.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::rc::Rc;

use dkvs_sim::invariants::examine;
use dkvs_sim::plan::Wishes;
use dkvs_sim::run::run;
use dkvs_sim::tcp::{Tcp, close_orphans_at_end, in_fixed_order};
use tokio::io::AsyncReadExt;
use turmoil::net::{TcpListener, TcpStream};

const SEEDS: u64 = 6;

/// Every other seed has registers alone, and so has Redis clients for sure. The first two cache their reads.
fn few(seed: u64) -> Wishes {
    Wishes { steps: Some(60), registers: seed % 2 == 1, cache: seed < 2, ..Wishes::default() }
}

/// Before a seed runs again, the process has run all other seeds. They must not change the second run.
#[test]
fn the_same_seed_gives_the_same_run_and_another_seed_another() {
    let mut seeds: BTreeMap<u64, u64> = BTreeMap::new();
    let mut first = Vec::new();
    let mut timed_scripts = 0;
    let mut cache_hits = 0;
    for seed in 0..SEEDS {
        let report = run(seed, few(seed), false);
        assert_eq!(report.violations, [], "seed {seed}");
        assert!(report.events > 100, "seed {seed}: {} events", report.events);
        assert!(!report.history.registers.censuses.is_empty(), "seed {seed} has not audited its registers");
        let other = seeds.insert(report.hash, seed);
        assert_eq!(other, None, "seed {seed} gives the run of another");
        cache_hits += report.history.cache_hits;
        let redis = report.history.registers.redis;
        timed_scripts += redis.iter().filter_map(|call| call.answer()?.time_ms).count();
        first.push((report.hash, report.history.operations, redis));
    }
    assert!(cache_hits > 0, "no read has come from a cache");
    assert!(timed_scripts > 0, "no script has read the clock and drawn a random number");
    for (seed, first) in (0..SEEDS).zip(first) {
        let again = run(seed, few(seed), false);
        let again = (again.hash, again.history.operations, again.history.registers.redis);
        assert_eq!(again, first, "seed {seed}, a second time");
    }
}

#[test]
fn the_seed_decides_the_revisions_and_pages_of_a_bundle() {
    let [first, second] = [1, 1].map(|seed| run(seed, Wishes { bundles: true, ..Wishes::default() }, false));
    assert_eq!(first.violations, []);
    assert!(
        first.history.registers.redis.iter().filter_map(|call| call.answer()).any(|it| it.snapshot.is_some())
    );
    assert_eq!(first.history.registers.pages, second.history.registers.pages);
    assert_eq!(first.hash, second.hash);
}

#[test]
fn the_seed_decides_the_ids_and_deliveries_of_a_stream() {
    let streams = |seed| run(seed, Wishes { streams: true, ..Wishes::default() }, false);
    // The faults of some seeds let no entry through.
    let checks_all = |seed| {
        let report = streams(seed);
        assert_eq!(report.violations, [], "seed {seed}");
        let is_tested = examine(&report.history)
            .iter()
            .filter(|findings| findings.invariant.contains("stream"))
            .all(|findings| findings.tested > 0);
        is_tested.then_some((seed, report))
    };
    let (seed, first) = (1..=SEEDS).find_map(checks_all).expect("some run tests each invariant of streams");
    let second = streams(seed);
    assert_eq!(first.history.registers.pages, second.history.registers.pages);
    assert_eq!(first.hash, second.hash);
}

const CONNECTIONS: usize = 8;

/// The order in which a client's connections end. The server first uses up `skipped_ids` ids of tasks.
fn order_of_ends(skipped_ids: usize) -> Vec<usize> {
    let mut sim = turmoil::Builder::new().rng_seed(1).build();
    sim.host("server", move || async move {
        close_orphans_at_end();
        let listener = TcpListener::bind("0.0.0.0:1").await?;
        for _ in 0..skipped_ids {
            tokio::spawn(async {});
        }
        loop {
            let mut stream = Tcp::new(listener.accept().await?.0);
            tokio::spawn(async move { stream.read_u8().await });
        }
    });
    let streams = Rc::new(RefCell::new(0));
    let ends = Rc::new(RefCell::new(Vec::new()));
    let connected = streams.clone();
    let ended = ends.clone();
    sim.client("client", async move {
        for number in 0..CONNECTIONS {
            let mut stream = TcpStream::connect("server:1").await?;
            let ended = ended.clone();
            tokio::task::spawn_local(async move {
                stream.read_u8().await.expect_err("the server sends nothing");
                ended.borrow_mut().push(number);
            });
            *connected.borrow_mut() += 1;
        }
        pending().await
    });
    while *streams.borrow() < CONNECTIONS {
        sim.step().expect("no program fails");
    }
    in_fixed_order(|| sim.crash("server"));
    while ends.borrow().len() < CONNECTIONS {
        sim.step().expect("no program fails");
    }
    ends.take()
}

#[test]
fn the_ids_of_tasks_do_not_decide_the_order_in_which_a_crash_ends_connections() {
    let first = order_of_ends(0);
    for skipped_ids in 1..8 {
        assert_eq!(order_of_ends(skipped_ids), first);
    }
}
