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
        ("HSET h f v", "ERR HSET does not work on quorum keys"),
        ("SELECT 101", "OK"),
        ("HSET h f v", "1"),
        ("RPUSH l a b", "2"),
        ("SCAN 0 COUNT 100000 TYPE hash", "[0, [h]]"),
        ("SCAN 0 COUNT 100000 TYPE string", "[0, []]"),
        ("OBJECT ENCODING h", "listpack"),
        ("LMOVE l other LEFT LEFT", "ERR LMOVE takes one key here"),
        ("BRPOPLPUSH l l 0", "ERR BRPOPLPUSH does not work in this database"),
        ("EVAL \"return redis.call('BLPOP', KEYS[1], 0)\" 1 none", "nil"),
        ("RENAME l h", "ERR RENAME does not work in this database"),
        ("COPY l h", "ERR COPY does not work in this database"),
        ("SET h v", "OK"),
        ("TYPE h", "string"),
        ("LRANGE l 0 -1", "[a, b]"),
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

#[tokio::test]
async fn a_collection_of_each_kind_is_read_through_another_front_end() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let [near, far] = [RedisFrontEnd::open(&cluster).await, RedisFrontEnd::open(&cluster).await];
    let changes = [
        ("HSET hash a 1 b 2; HDEL hash a; HINCRBY hash b 3", "5"),
        ("RPUSH list a b c; LPOP list", "a"),
        ("SADD set a b; SREM set a", "1"),
        ("ZADD zset 1 a 2 b; ZINCRBY zset 1.5 a", "2.5"),
        ("SETBIT bits 1 1; SETBIT bits 7 1", "0"),
        ("LPOP hash", "WRONGTYPE…"),
    ];
    near.select(101).await.check(&changes).await;
    let reads = [
        ("HGETALL hash", "[b, 5]"),
        ("LRANGE list 0 -1", "[b, c]"),
        ("SMEMBERS set", "[b]"),
        ("ZRANGE zset 0 -1 WITHSCORES", "[b, 2, a, 2.5]"),
        ("GET bits", "A"),
    ];
    far.select(101).await.check(&reads).await;
}

#[tokio::test]
async fn a_collection_above_a_megabyte_takes_scripts_transactions_and_scans() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(101).await;
    let fill = "EVAL \"for i = ARGV[1], ARGV[2] do redis.call('ZADD', KEYS[1], i, string.rep('x', 9000) .. i) end\" 1";
    let pop_some = "EVAL \"local n = 0 for i = 1, 20 do n = n + redis.call('ZREM', KEYS[1], \
                    redis.call('ZRANDMEMBER', KEYS[1])) end return n\" 1 z";
    let table = [
        (&format!("{fill} z 1 150; {fill} z 151 300; ZCARD z")[..], "300"),
        ("ZADD z 0 first 999 last; ZRANK z last", "301"),
        ("MULTI; ZINCRBY z 1 last; ZPOPMAX z; EXEC", "[1000, [last, 1000]]"),
        ("BZPOPMIN z 0", "[z, first, 0]"),
        ("EVAL \"redis.call('ZPOPMIN', KEYS[1]) redis.call('GET', 'other')\" 1 z", "ERR a script may touch…"),
        ("ZUNION 1 z", "ERR the collection is too large to be read as one value…"),
        ("LCS z z", "ERR The specified keys must contain string values"),
        ("PEXPIREAT z 33177117420000; PEXPIRETIME z", "33177117420000"),
        (pop_some, "20"),
        ("ZCARD z", "280"),
    ];
    client.check(&table).await;
    assert_eq!(client.ask("ZRANGE z 0 -1").await.split(", ").count(), 280);
    let mut scanned = 0;
    let mut cursor = "0".to_owned();
    while scanned == 0 || cursor != "0" {
        let part = client.ask(&format!("ZSCAN z {cursor}")).await;
        assert!(part.len() < 1 << 20);
        cursor = part[1..].split(',').next().unwrap().to_owned();
        scanned += part.split(", ").count() / 2;
    }
    assert_eq!(scanned, 280);
}
