//! Which keys the numbers of the Redis databases name, who may flush them, and how a cluster opens closed numbers.

use std::sync::atomic::{AtomicU8, Ordering};

use dkvs::ClientConfig;
use dkvs_auth::{Keys, Role};
use dkvs_cluster::ServerConfig;
use dkvs_core::eviction::Cache;
use dkvs_proto::PROTOCOL;
use dkvs_redis::Config;
use dkvs_tests::keys::{credential, secrets};
use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually};
use futures::future::join_all;

const FORBIDDEN: &str = "NOPERM…";
const SWITCHED_OFF: &str = "ERR deleting all keys is switched off…";

async fn open_with(cluster: &Cluster, config: Config) -> RedisFrontEnd {
    let patient = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    RedisFrontEnd::open_with(cluster, patient, config).await
}

// --------------------------------------------------------------------------------------------------- numbers

#[tokio::test]
async fn each_database_from_0_to_31_is_a_bundle_of_its_own() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    for db in 0..32 {
        let step = format!("MULTI; SET draft {db}; RENAMENX draft name; EXEC");
        front_end.select(db).await.check(&[(&step, "[OK, 1]")]).await;
    }
    for db in 0..32 {
        assert_eq!(front_end.select(db).await.ask("GET name").await, db.to_string());
    }
    assert_eq!(front_end.connect_as_user().await.ask("GET name").await, "0");
    front_end.select(101).await.check(&[("SET name 101; RESET; GET name", "0")]).await;

    let expected = Vec::from_iter((0..32).map(|db| format!("db{db}:keys=1")));
    eventually("INFO to count the keys of the bundles, and no others", async || {
        let info = front_end.connect_as_user().await.ask("INFO keyspace").await;
        let counts = info.lines().filter_map(|line| Some(line.split_once(',')?.0));
        (Vec::from_iter(counts) == expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_keys_of_the_library_are_at_100_and_above() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let library = cluster.client().await;
    library.put("k", "quorum key").await.unwrap();
    front_end.select(100).await.check(&[("GET k", "quorum key"), ("SET k new", "OK")]).await;
    assert_eq!(library.get("k").await.unwrap().value().unwrap().unwrap(), "new");

    for (db, namespace) in [(101, 1), (115, 15), (116, 0)] {
        let register = library.register(namespace, "k");
        register.add(i64::from(db)).await.unwrap();
        let next = (db + 1).to_string();
        assert_eq!(front_end.select(db).await.ask("INCR k").await, next);
        assert_eq!(register.get().await.unwrap().unwrap().value, next);
    }
    for db in [0, 1, 15, 16] {
        assert_eq!(front_end.select(db).await.ask("GET k").await, "nil", "database {db}");
    }
}

#[tokio::test]
async fn other_numbers_are_refused() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(3).await;
    for number in [-1, 32, 47, 99, 117, 255, 256] {
        client.check(&[(&format!("SELECT {number}"), "ERR DB index is out of range")]).await;
    }
    assert!(client.ask("CLIENT INFO").await.contains(" db=3 "));
    assert_eq!(client.ask("CONFIG GET databases").await, "[databases, 32]");
}

#[tokio::test]
async fn keyspace_events_carry_the_number_that_the_client_has_selected() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut subscriber = front_end.connect_as_user().await;
    subscriber.ask("PSUBSCRIBE *").await;
    for db in [0, 1, 15, 16, 31] {
        let table = [
            ("CONFIG SET notify-keyspace-events E$", "OK"),
            ("CONFIG GET notify-keyspace-events", "[notify-keyspace-events, $E]"),
            ("SET k v", "OK"),
        ];
        front_end.select(db).await.check(&table).await;
        assert_eq!(subscriber.reply().await, format!("[pmessage, *, __keyevent@{db}__:set, k]"));
    }
}

#[tokio::test]
async fn until_all_founders_have_met_the_databases_0_to_15_fail_and_100_works() {
    let cluster = Cluster::start(Plan { silent: 1, ..Plan::of(3) }).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let undecided = "TRYAGAIN a new cluster serves this database once all its servers have met…";
    let write = async |(db, expected): (u8, &str)| {
        front_end.select(db).await.check(&[("SET k v", expected)]).await;
    };
    join_all([(0, undecided), (15, undecided), (100, "OK")].map(write)).await;
    assert_eq!(front_end.select(100).await.ask("GET k").await, "v");
}

// --------------------------------------------------------------------------------------------------- flushes

/// The setting `redis_flush`, the client's role, its database, its commands, and their last reply.
type Flush = (Option<bool>, Role, u8, &'static str, &'static str);

/// Checks the replies, and that exactly the flushes that succeed delete a key.
async fn check_flushes(cluster: &Cluster, table: &[Flush]) {
    for &(flush, role, db, commands, expected) in table {
        let credentials = Keys::server(secrets(), [].into());
        let front_end = open_with(cluster, Config { credentials, flush, ..Config::default() }).await;
        let mut client = front_end.connect_as_user().await;
        let exists = if expected.contains("OK") { "0" } else { "1" };
        let steps = [
            // A command in a bundle waits until the new front end knows the view.
            (&*format!("AUTH {}; SELECT 16; EXISTS nothing", credential(Role::Write)), "0"),
            (&format!("SELECT {db}; SET k v"), "OK"),
            (&format!("AUTH {}; SELECT {db}; {commands}", credential(role)), expected),
            ("EXISTS k", exists),
        ];
        client.check(&steps).await;
    }
}

#[tokio::test]
async fn the_role_write_may_flush_a_bundle_and_nothing_else() {
    let table = [
        (None, Role::Write, 0, "FLUSHDB", "OK"),
        (None, Role::Write, 31, "FLUSHDB ASYNC", "OK"),
        (None, Role::Write, 1, "MULTI; FLUSHDB; EXEC", "[OK]"),
        (None, Role::Read, 0, "FLUSHDB", FORBIDDEN),
        (Some(false), Role::Write, 0, "FLUSHDB", SWITCHED_OFF),
        (Some(false), Role::Admin, 0, "FLUSHDB", SWITCHED_OFF),
        (Some(true), Role::Write, 100, "FLUSHDB", FORBIDDEN),
        (Some(true), Role::Write, 101, "FLUSHDB", FORBIDDEN),
        (Some(true), Role::Write, 0, "FLUSHALL", FORBIDDEN),
        (None, Role::Admin, 100, "FLUSHDB", SWITCHED_OFF),
        (None, Role::Admin, 101, "FLUSHDB", SWITCHED_OFF),
        (None, Role::Admin, 0, "FLUSHALL", SWITCHED_OFF),
    ];
    check_flushes(&Cluster::start(Plan::of(1)).await, &table).await;
}

#[tokio::test]
async fn beside_closed_numbers_a_flush_of_a_bundle_needs_an_admin_and_the_setting() {
    let plan = Plan { configure: |config| config.has_old_numbers = true, ..Plan::of(1) };
    let table = [
        (None, Role::Write, 16, "FLUSHDB", FORBIDDEN),
        (Some(true), Role::Write, 17, "FLUSHDB", FORBIDDEN),
        (None, Role::Admin, 17, "FLUSHDB", SWITCHED_OFF),
        (Some(true), Role::Admin, 17, "FLUSHDB", "OK"),
    ];
    check_flushes(&Cluster::start(plan).await, &table).await;
}

#[tokio::test]
async fn flushall_spares_the_keys_and_locks_of_the_library() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let library = cluster.client().await;
    let leader = library.register(1, "leader");
    let guard = leader.lock().await.unwrap();
    let table = [(0, "nil"), (15, "nil"), (16, "nil"), (31, "nil"), (100, "v"), (101, "v"), (116, "v")];
    for (db, _) in table {
        assert_eq!(front_end.select(db).await.ask("SET k v").await, "OK");
    }

    assert_eq!(front_end.connect_as_user().await.ask("FLUSHALL").await, "OK");
    for (db, expected) in table {
        assert_eq!(front_end.select(db).await.ask("GET k").await, expected, "database {db}");
    }
    assert!(leader.lock().if_free().await.is_err(), "the lock has a second holder");
    guard.release().await.unwrap();
}

// -------------------------------------------------------------------------------------------- closed numbers

#[tokio::test]
async fn a_server_does_not_start_while_evict_from_names_a_closed_database() {
    // A plan's function cannot capture anything.
    static CACHE: AtomicU8 = AtomicU8::new(101);
    let configure = |config: &mut ServerConfig| {
        config.has_old_numbers = true;
        config.eviction.caches = vec![Cache::Database(CACHE.load(Ordering::Relaxed))];
        config.eviction.bytes_max = 1 << 30;
    };
    let mut cluster = Cluster::start(Plan { configure, ..Plan::of(3) }).await;
    let server = cluster.servers()[0];
    CACHE.store(1, Ordering::Relaxed);
    let refused = cluster.upgrade(server, PROTOCOL).await.unwrap_err().to_string();
    assert!(refused.contains("correct evict_from: database 1 is closed"), "{refused}");
    assert!(refused.contains("start it once without"), "{refused}");
}
