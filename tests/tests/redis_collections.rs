//! Hashes, lists, sets, sorted sets and bitmaps through the Redis front end.

use std::collections::BTreeSet;

use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, Plan};

#[tokio::test]
async fn commands_on_keys_know_collections_and_refusals_tell_the_reason() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let table = [
        ("HSET h f v", "ERR HSET needs a consistent key"),
        ("SELECT 1", "OK"),
        ("HSET h f v", "1"),
        ("RPUSH l a b", "2"),
        ("SCAN 0 COUNT 100000 TYPE hash", "[0, [h]]"),
        ("SCAN 0 COUNT 100000 TYPE string", "[0, []]"),
        ("OBJECT ENCODING h", "listpack"),
        ("LMOVE l other LEFT LEFT", "ERR LMOVE takes one key here"),
        ("BRPOPLPUSH l l 0", "ERR BRPOPLPUSH is not supported"),
        ("EVAL \"return redis.call('BLPOP', KEYS[1], 0)\" 1 none", "nil"),
        ("XADD s * f v", "ERR XADD is not supported"),
        ("RENAME l h", "OK"),
        ("COPY h h", "ERR source and destination objects are the same"),
        ("COPY h h DB 0", "ERR COPY needs a consistent key"),
        ("COPY h h DB 2", "1"),
        ("SET h v", "OK"),
        ("TYPE h", "string"),
        ("SELECT 2", "OK"),
        ("LRANGE h 0 -1", "[a, b]"),
        ("SADD s a b", "2"),
    ];
    for (command, expected) in table {
        let reply = client.ask(command).await;
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
    let mut drawn = BTreeSet::new();
    for _ in 0..40 {
        drawn.insert(client.ask("SRANDMEMBER s").await);
    }
    assert_eq!(drawn.len(), 2, "each command has a seed of its own");
}
