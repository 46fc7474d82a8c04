//! A Redis client whose credential is limited to some databases reaches no others.

use dkvs_auth::Role;
use dkvs_tests::keys::{credential, limited};
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, Plan, eventually};

const REFUSED: &str = "NOPERM this credential is limited to --db 1,2,…";

async fn log_in(front_end: &RedisFrontEnd, line: &str) -> RawClient {
    let mut client = front_end.connect().await;
    assert_eq!(client.ask(&format!("AUTH {line}")).await, "OK");
    client
}

#[tokio::test]
async fn commands_reach_only_the_databases_of_the_limit() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let mut admin = log_in(&front_end, &credential(Role::Admin)).await;
    admin.check(&[("SET k secret", "OK"), ("SELECT 3; SET k secret", "OK")]).await;
    let mut team = log_in(&front_end, &limited("1,2")).await;
    team.check(&[
        // The connection starts in database 0.
        ("PING", "PONG"),
        ("GET k", REFUSED),
        ("SET k v", REFUSED),
        ("SCAN 0", REFUSED),
        ("DBSIZE", REFUSED),
        ("FLUSHDB", REFUSED),
        ("BLPOP list 0", REFUSED),
        ("WATCH k", REFUSED),
        ("UNWATCH; EVAL \"return redis.call('get', 'k')\" 0", REFUSED),
        ("MULTI; GET k; EXEC", "EXECABORT…"),
        ("MULTI; SELECT 1; SET k own; EXEC", "[OK, OK]"),
        ("SELECT 3", REFUSED),
        ("SELECT 100", REFUSED),
        ("SELECT 101", REFUSED),
        ("SELECT 50", "ERR DB index is out of range"),
        ("GET k", "own"),
        ("MULTI; SELECT 3; GET k; EXEC", "EXECABORT…"),
        ("EVAL \"return redis.call('get', 'k')\" 0", "own"),
        ("DKVS.GET k", REFUSED),
        ("SCRIPT FLUSH", REFUSED),
        ("SCRIPT EXISTS unknown", "[0]"),
        ("FLUSHALL", "NOPERM…"),
        ("CONFIG SET notify-keyspace-events KEA", "NOPERM…"),
        ("SLOWLOG GET", "NOPERM…"),
        ("SELECT 2; SET k v; FLUSHDB", "OK"),
    ])
    .await;
    let elsewhere = team.ask("EVAL \"redis.call('select', 3) return redis.call('get', 'k')\" 0").await;
    assert!(!elsewhere.contains("secret"), "{elsewhere}");
    admin.check(&[("GET k", "secret"), ("SELECT 0; GET k", "secret")]).await;

    // A database that was selected with another credential is not kept.
    admin.check(&[(&format!("AUTH {}; GET k", limited("1,2")), REFUSED)]).await;
    admin.check(&[(&format!("AUTH {}; GET k", credential(Role::Read)), "secret")]).await;
}

#[tokio::test]
async fn a_limited_client_learns_nothing_of_other_databases_and_their_clients() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let mut other = log_in(&front_end, &limited("3")).await;
    let mut team = log_in(&front_end, &limited("1,2")).await;
    assert_eq!(other.last("SELECT 3; SET k v").await, "OK");
    assert_eq!(team.last("SELECT 1; SET k v").await, "OK");
    let info = eventually("both databases are counted", async || {
        let others = log_in(&front_end, &limited("3")).await.ask("INFO keyspace").await;
        let own = log_in(&front_end, &limited("1,2")).await.ask("INFO keyspace").await;
        (others.contains("db3:") && own.contains("db1:")).then_some(own)
    })
    .await;
    assert!(!info.contains("db3:"), "{info}");

    let list = team.ask("CLIENT LIST").await;
    assert!(list.contains(" db=1 ") && !list.contains(" db=3 "), "{list}");
    let id = other.ask("CLIENT ID").await;
    team.check(&[(&format!("CLIENT TRACKING ON REDIRECT {id}"), "ERR The client ID…")]).await;
    let mut colleague = log_in(&front_end, &limited("1,2")).await;
    let id = colleague.ask("CLIENT ID").await;
    assert_eq!(team.ask(&format!("CLIENT TRACKING ON REDIRECT {id}")).await, "OK");
}

#[tokio::test]
async fn broadcasts_have_only_the_databases_of_the_last_credential() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let mut admin = log_in(&front_end, &credential(Role::Admin)).await;
    let mut listener = log_in(&front_end, &credential(Role::Admin)).await;
    let id = listener.ask("CLIENT ID").await;
    let commands = format!("CLIENT TRACKING ON BCAST REDIRECT {id}; AUTH {}; SUBSCRIBE any", limited("1,2"));
    assert_eq!(listener.last(&commands).await, "[subscribe, any, 1]");
    assert_eq!(admin.last("SET theirs v; SELECT 1; SET ours v").await, "OK");
    // On a slow machine, the listener may first be told to empty its cache.
    let mut heard = listener.reply().await;
    while heard.ends_with("nil]") {
        heard = listener.reply().await;
    }
    assert_eq!(heard, "[message, __redis__:invalidate, [ours]]");
}

#[tokio::test]
async fn a_team_hears_the_keyspace_events_of_its_databases_and_forges_none() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let mut admin = log_in(&front_end, &credential(Role::Admin)).await;
    for db in [1, 3] {
        assert_eq!(admin.last(&format!("SELECT {db}; CONFIG SET notify-keyspace-events E$")).await, "OK");
    }
    let mut other = log_in(&front_end, &limited("3")).await;
    other.ask("SUBSCRIBE __keyevent@3__:set").await;
    let mut listener = log_in(&front_end, &limited("1,2")).await;
    listener
        .check(&[("SUBSCRIBE news __keyevent@3__:set", REFUSED), ("PSUBSCRIBE *", "[psubscribe, *, 1]")])
        .await;

    assert_eq!(admin.ask("SET theirs v").await, "OK");
    assert_eq!(other.reply().await, "[message, __keyevent@3__:set, theirs]");
    assert_eq!(admin.last("SELECT 1; SET ours v").await, "OK");
    assert_eq!(listener.reply().await, "[pmessage, *, __keyevent@1__:set, ours]");
    assert_eq!(admin.ask("PUBLISH news hello").await, "0");

    let mut watcher = log_in(&front_end, &credential(Role::Read)).await;
    watcher.ask("SUBSCRIBE __keyevent@2__:set").await;
    let mut team = log_in(&front_end, &limited("1,2")).await;
    team.check(&[
        ("PUBSUB CHANNELS", "[]"),
        ("PUBSUB NUMSUB __keyevent@3__:set", REFUSED),
        ("PUBLISH __keyevent@3__:set forged", REFUSED),
        ("PUBLISH __keyspace@x__:k forged", REFUSED),
        ("SELECT 1; EVAL \"return redis.pcall('publish', '__keyevent@3__:set', 'forged')\" 0", REFUSED),
        // Only the team's own listener gets this one.
        ("PUBLISH __keyevent@2__:set forged", "1"),
    ])
    .await;
    assert_eq!(admin.last("SELECT 3; SET next v").await, "OK");
    assert_eq!(other.reply().await, "[message, __keyevent@3__:set, next]");
}
