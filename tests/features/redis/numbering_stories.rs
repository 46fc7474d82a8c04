//! A cluster with old data keeps the databases 0 to 15 closed, until its operator opens them.

use std::cell::Cell;
use std::time::Duration;

use dkvs::Client;
use dkvs_cluster::ServerConfig;
use dkvs_core::eviction::{Cache, Eviction};
use dkvs_core::membership::features::OLDEST_PROTOCOL;
use dkvs_core::numbering::Numbering;
use dkvs_proto::PROTOCOL;
use dkvs_testkit::network::Link;
use tokio::time::sleep;

use crate::helpers::redis_stage::Redis;
use crate::helpers::stage::{A_MOMENT, LONG, Stage, layout, name, play_with};

const UNDECIDED: &str = "-TRYAGAIN a new cluster serves this database once all its servers have met";

/// The settings of the servers that start from now on.
#[derive(Clone, Copy)]
struct Setup {
    /// The servers whose data directories are of an earlier release.
    old: &'static str,
    protocol_of_c: u16,
    /// Whether D waits for a cluster, instead of being one.
    is_d_joining: bool,
    cache: Option<Cache>,
}

const NEW: Setup = Setup { old: "", protocol_of_c: PROTOCOL, is_d_joining: false, cache: None };
const OLD: Setup = Setup { old: "ABC", ..NEW };

thread_local!(static SETUP: Cell<Setup> = const { Cell::new(NEW) });

fn settings(config: &mut ServerConfig) {
    let setup = SETUP.get();
    let me = config.ring.servers()[config.me].name.clone();
    config.has_old_numbers = setup.old.chars().any(|server| name(server) == me);
    config.protocol = if me == name('C') { setup.protocol_of_c } else { PROTOCOL };
    config.is_joining = setup.is_d_joining && me == name('D');
    config.eviction = Eviction { caches: Vec::from_iter(setup.cache), bytes_max: 20_000 };
}

/// Plays a story once A, B and C have met.
fn play(setup: Setup, story: impl AsyncFnOnce(&Stage)) {
    SETUP.set(setup);
    play_with(layout(3, "ABC"), settings, async |stage| {
        sleep(LONG).await;
        story(stage).await;
    });
}

/// Founds the cluster again on new disks, but does not start C yet.
async fn found_without_c(stage: &Stage) {
    "ABC".chars().for_each(|server| stage.kill(server));
    sleep(LONG).await;
    stage.start('A', None).await;
    stage.start('B', None).await;
    sleep(LONG).await;
    assert_eq!(numbering(stage, 'A').await, Numbering::Undecided);
}

async fn numbering(stage: &Stage, server: char) -> Numbering {
    stage.view(server).await.features().numbering()
}

async fn renumber(stage: &Stage) -> Result<u64, dkvs::Error> {
    let client = stage.client();
    client.refresh().await.unwrap();
    client.renumber(stage.view('A').await.epoch, Numbering::Bundles).await
}

async fn front_end(stage: &Stage, server: char) -> Redis {
    Redis::with_list(stage, server, layout(3, "ABC")).await
}

async fn select(front_end: &Redis, db: u8) -> Redis {
    let mut redis = front_end.another();
    assert_eq!(redis.ask(&format!("SELECT {db}")).await, "+OK");
    redis
}

/// Sets `k` in some databases that all numberings have, to the number of its database.
async fn fill(front_end: &Redis) {
    for db in [16, 100, 101, 116] {
        assert_eq!(select(front_end, db).await.ask(&format!("SET k {db}")).await, "+OK");
    }
}

/// The value of `k`, or `$-1`. `None` after an error or a closed connection.
async fn read(front_end: &Redis, db: u8) -> Option<String> {
    let reply = select(front_end, db).await.ask("GET k").await;
    reply.rsplit(' ').next().filter(|_| reply.starts_with('$')).map(String::from)
}

/// Reads the databases 0 and 1 until the front end has refused both for a while. It must never serve them.
async fn assert_closed(front_end: &Redis) {
    let mut refusals = 0;
    for db in [0, 1].into_iter().cycle().take(2_000) {
        let reply = select(front_end, db).await.ask("GET k").await;
        assert!(!reply.starts_with('$'), "{reply} in database {db}");
        let is_refusal = reply.starts_with(&format!("-ERR database {db} is closed"))
            && reply.contains(&format!("Its keys are in database {}", 100 + db));
        refusals = if is_refusal { refusals + 1 } else { 0 };
        if refusals == 40 {
            return assert_eq!(read(front_end, 101).await.unwrap(), "101");
        }
        sleep(A_MOMENT).await;
    }
    panic!("the front end does not refuse the databases 0 and 1");
}

async fn count_keys(client: &Client, keys: usize) -> usize {
    let mut count = 0;
    for key in 0..keys {
        count += usize::from(client.get(key.to_string()).await.unwrap().latest().is_some());
    }
    count
}

#[test]
fn founders_that_all_are_new_make_each_low_number_a_bundle_of_its_own() {
    play(NEW, async |stage| {
        assert_eq!(numbering(stage, 'B').await, Numbering::Bundles);
        let front_end = front_end(stage, 'A').await;
        fill(&front_end).await;
        for db in [0, 1, 15] {
            assert_eq!(read(&front_end, db).await.unwrap(), "$-1");
            assert_eq!(select(&front_end, db).await.ask(&format!("MSETNX k {db} other v")).await, ":1");
        }
        for db in [0, 1, 15, 16, 100, 101, 116] {
            assert_eq!(read(&front_end, db).await.unwrap(), db.to_string());
        }
        let client = stage.register_client();
        assert_eq!(client.get("k").await.unwrap().latest().unwrap(), "100");
        assert_eq!(client.register(1, "k").get().await.unwrap().unwrap().value, "101");
    });
}

#[test]
fn the_low_numbers_wait_until_all_founders_have_met() {
    play(NEW, async |stage| {
        found_without_c(stage).await;
        let mut redis = front_end(stage, 'A').await;
        assert_eq!(select(&redis, 100).await.ask("SET k v").await, "+OK");
        let refused = redis.ask("GET k").await;
        assert!(refused.starts_with(UNDECIDED), "{refused}");
        stage.start('C', None).await;
        sleep(LONG).await;
        assert_eq!(redis.ask("GET k").await, "$-1");
    });
}

#[test]
fn one_founder_with_old_data_closes_the_low_numbers() {
    for old in ["A", "B", "C"] {
        play(Setup { old, ..NEW }, async |stage| {
            assert_eq!(numbering(stage, 'A').await, Numbering::Closed, "{old} is old");
            let front_end = front_end(stage, 'A').await;
            fill(&front_end).await;
            assert_closed(&front_end).await;
        });
    }
}

#[test]
fn a_refilled_disk_keeps_the_low_numbers_closed() {
    play(OLD, async |stage| {
        fill(&front_end(stage, 'A').await).await;
        SETUP.set(Setup { old: "AB", ..SETUP.get() });
        stage.link('C', "AB", Link::Cut);
        stage.link('c', "AB", Link::Cut);
        stage.start('C', None).await;
        let front_end = front_end(stage, 'C').await;
        for db in [0, 1] {
            let refused = select(&front_end, db).await.ask("GET k").await;
            assert!(refused.starts_with(UNDECIDED), "{refused}");
        }

        stage.link('C', "AB", Link::Whole);
        stage.link('c', "AB", Link::Whole);
        assert_closed(&front_end).await;
        sleep(2 * LONG).await;
        assert_eq!(numbering(stage, 'C').await, Numbering::Closed);
    });
}

#[test]
fn a_server_that_waits_to_join_keeps_the_low_numbers_closed() {
    play(Setup { is_d_joining: true, ..OLD }, async |stage| {
        fill(&front_end(stage, 'A').await).await;
        let front_end = Redis::with_list(stage, 'D', layout(1, "D")).await;
        assert_eq!(read(&front_end, 0).await, None);
        stage.begin_change(layout(3, "ABCD")).await;
        assert_closed(&front_end).await;
        assert!(stage.change_ends().await);
        assert_eq!(numbering(stage, 'D').await, Numbering::Closed);
    });
}

#[test]
fn a_lone_server_that_is_added_keeps_the_low_numbers_closed_at_once() {
    play(OLD, async |stage| {
        fill(&front_end(stage, 'A').await).await;
        let front_end = Redis::with_list(stage, 'D', layout(1, "D")).await;
        sleep(A_MOMENT).await;
        assert_eq!(numbering(stage, 'D').await, Numbering::Bundles);
        // The front end has just fetched the view, so it learns of the change only from its next request.
        stage.begin_change(layout(3, "ABCD")).await;
        assert_eq!(numbering(stage, 'D').await, Numbering::Closed);
        assert_closed(&front_end).await;
    });
}

#[test]
fn renumbering_waits_for_the_end_of_a_membership_change() {
    play(OLD, async |stage| {
        stage.begin_change(layout(3, "ABCD")).await;
        stage.link('D', "ABC", Link::Cut);
        assert!(stage.view('A').await.new.is_some());
        let error = renumber(stage).await.unwrap_err();
        assert!(error.to_string().contains("let a membership change end"), "{error}");

        stage.link('D', "ABC", Link::Whole);
        assert!(stage.change_ends().await);
        assert_eq!(numbering(stage, 'A').await, Numbering::Closed);
        renumber(stage).await.unwrap();
        sleep(LONG).await;
        assert_eq!(numbering(stage, 'D').await, Numbering::Bundles);
    });
}

#[test]
fn renumbering_waits_for_the_upgrade_of_all_servers_which_itself_changes_no_number() {
    play(Setup { protocol_of_c: OLDEST_PROTOCOL, ..OLD }, async |stage| {
        let error = renumber(stage).await.unwrap_err();
        assert!(error.to_string().contains("upgrade all servers first"), "{error}");

        SETUP.set(Setup { protocol_of_c: PROTOCOL, ..SETUP.get() });
        stage.restart('C').await;
        sleep(LONG).await;
        let features = stage.view('A').await.features();
        assert_eq!((features.protocol(), features.numbering()), (PROTOCOL, Numbering::Closed));
        renumber(stage).await.unwrap();
    });
}

#[test]
fn renumbering_moves_no_key_and_outlasts_a_restart_on_old_directories() {
    play(OLD, async |stage| {
        let front_end = front_end(stage, 'A').await;
        fill(&front_end).await;
        assert_closed(&front_end).await;
        renumber(stage).await.unwrap();
        assert_eq!(read(&front_end, 0).await.unwrap(), "$-1", "a program may start at once");
        sleep(LONG).await;
        stage.restart('B').await;
        stage.restart('C').await;
        sleep(LONG).await;
        for (db, value) in [(0, "$-1"), (1, "$-1"), (16, "16"), (100, "100"), (101, "101"), (116, "116")] {
            assert_eq!(read(&front_end, db).await.unwrap(), value);
        }
    });
}

#[test]
fn a_cache_in_database_0_of_a_new_cluster_never_costs_a_quorum_key() {
    const KEYS: usize = 50;
    // The second cache shows that these keys can be evicted before the servers have met.
    for (cache, is_spared) in [(Cache::Database(0), true), (Cache::Database(100), false)] {
        play(Setup { cache: Some(cache), ..NEW }, async |stage| {
            found_without_c(stage).await;
            let client = stage.register_client();
            for key in 0..KEYS {
                client.put(key.to_string(), vec![b'.'; 1_000]).ttl(Duration::from_secs(9_000)).await.unwrap();
            }
            sleep(LONG).await;
            assert_eq!(count_keys(&client, KEYS).await == KEYS, is_spared, "{cache}");
            stage.start('C', None).await;
            sleep(LONG).await;
            assert_eq!(count_keys(&client, KEYS).await == KEYS, is_spared, "{cache}");
        });
    }
}

#[test]
fn no_command_reaches_other_keys_from_a_closed_database() {
    play(OLD, async |stage| {
        let front_end = Redis::start(&stage.register_client()).await;
        fill(&front_end).await;
        for commands in [
            "SET k v",
            "DBSIZE",
            "SCAN 0",
            "FLUSHDB",
            "FLUSHALL",
            "BLPOP k 0",
            "WATCH k",
            "EVAL \"return redis.call('GET', KEYS[1])\" 1 k",
            "EVAL \"return redis.call('GET', 'k')\" 0",
            "CONFIG SET notify-keyspace-events KEA",
        ] {
            let reply = select(&front_end, 1).await.ask(commands).await;
            assert!(reply.contains("database 1 is closed"), "{commands}: {reply}");
        }
        for db in [16, 100, 101, 116] {
            assert_eq!(read(&front_end, db).await.unwrap(), db.to_string());
        }
    });
}
