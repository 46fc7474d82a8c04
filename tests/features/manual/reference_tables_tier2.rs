//! The manual's table of Redis commands and its page of limits say what the servers do.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use dkvs::ClientConfig;
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_redis::Config;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, free_ports};

const COMMANDS: &str = include_str!("../../../docs/reference/redis-commands.md");
const LIMITS: &str = include_str!("../../../docs/reference/limits.md");

const MIB: usize = 1 << 20;

const BUNDLE: u8 = 0;
const REGISTERS: u8 = 101;

/// Valid arguments, and the commands that take them. `@a` and `@b` are keys. A command that is not here has no key.
const EXAMPLES: &str = "\
    @a | GET GETDEL GETEX STRLEN INCR DECR BITCOUNT BITFIELD_RO DEL UNLINK EXISTS TOUCH TYPE TTL PTTL
    @a | EXPIRETIME PEXPIRETIME PERSIST SORT SORT_RO HGETALL HKEYS HVALS HLEN HRANDFIELD LLEN LPOP RPOP
    @a | SCARD SMEMBERS SPOP SRANDMEMBER ZCARD ZPOPMAX ZPOPMIN ZRANDMEMBER XLEN PFCOUNT
    @a 1 | SET SETNX GETSET APPEND DELIFEQ INCRBY DECRBY INCRBYFLOAT BITPOS GETBIT EXPIRE PEXPIRE EXPIREAT
    @a 1 | PEXPIREAT HDEL HEXISTS HGET HMGET HSTRLEN LINDEX LPOS LPUSH LPUSHX RPUSH RPUSHX SADD SREM
    @a 1 | SISMEMBER SMISMEMBER ZMSCORE ZRANK ZREVRANK ZREM ZSCORE XDEL XSETID PFADD
    @a 0 | HSCAN SSCAN ZSCAN
    @a 1 1 | SETEX PSETEX GETRANGE SUBSTR SETRANGE SETBIT HSET HMSET HSETNX HINCRBY HINCRBYFLOAT LRANGE
    @a 1 1 | LREM LTRIM ZADD ZCOUNT ZINCRBY ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZREMRANGEBYRANK
    @a 1 1 | ZREMRANGEBYSCORE XRANGE XREVRANGE
    @a - + | ZLEXCOUNT ZRANGEBYLEX ZREVRANGEBYLEX ZREMRANGEBYLEX
    @a @b | MGET LCS COPY RENAME RENAMENX RPOPLPUSH SDIFF SINTER SUNION SDIFFSTORE SINTERSTORE SUNIONSTORE
    @a @b | WATCH PFMERGE
    @a @b 1 | SMOVE BLPOP BRPOP BZPOPMIN BZPOPMAX BRPOPLPUSH
    @a 1 @b 1 | MSET MSETNX
    2 @a @b | SINTERCARD ZDIFF ZINTER ZINTERCARD ZUNION
    @a 1 @b | ZDIFFSTORE ZINTERSTORE ZUNIONSTORE
    @a @b 0 1 | ZRANGESTORE
    @a SET u8 0 1 | BITFIELD
    NOT @a @b | BITOP
    @a BEFORE 1 1 | LINSERT
    @a 0 1 | LSET
    @a 0 0 m | GEOADD
    @a m m | GEODIST GEOHASH GEOPOS
    @a 0 0 1 km | GEORADIUS GEORADIUS_RO
    @a m 1 km | GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO
    @a FROMLONLAT 0 0 BYRADIUS 1 km | GEOSEARCH
    @a @b FROMLONLAT 0 0 BYRADIUS 1 km | GEOSEARCHSTORE
    @a @b LEFT LEFT | LMOVE
    @a @b LEFT LEFT 1 | BLMOVE
    2 @a @b LEFT | LMPOP
    2 @a @b MIN | ZMPOP
    1 2 @a @b LEFT | BLMPOP
    1 2 @a @b MIN | BZMPOP
    @a * f v | XADD
    @a MAXLEN 1 | XTRIM
    @a g | XPENDING
    @a g 1 | XACK
    @a g c 0 1 | XCLAIM XAUTOCLAIM
    STREAMS @a @b 0 0 | XREAD
    GROUP g c STREAMS @a > | XREADGROUP
    DESTROY @a g | XGROUP
    STREAM @a | XINFO
    ENCODING @a | OBJECT
    USAGE @a | MEMORY
    @script 2 @a @b | EVAL EVAL_RO
    @sha 2 @a @b | EVALSHA EVALSHA_RO
    @a | KEYS DKVS.GET
    0 | SCAN
    0 0 | WAIT
    @a 1 | PUBLISH SPUBLISH";

const SCRIPT: &str = r#""redis.call('get', KEYS[1]) redis.call('get', KEYS[2])""#;

/// The page's cells for these say whether a transaction is atomic, which the tests of transactions check.
const TRANSACTIONS: [&str; 3] = ["DISCARD", "EXEC", "MULTI"];

/// A front end whose quorum keys merge if they begin with `merges:`.
async fn front_end(cluster: &Cluster) -> RedisFrontEnd {
    let client = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let config = Config { merge_keys: vec!["merges:*".into()], ..Config::default() };
    RedisFrontEnd::open_with(cluster, client, config).await
}

/// The cells of the table under a heading of the page of commands, without its head.
fn rows(heading: &str) -> Vec<Vec<&'static str>> {
    let section = COMMANDS.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let rows = section.lines().filter(|line| line.starts_with('|')).skip(2);
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect()).collect()
}

/// What a cell has in backticks, without the subcommands in parentheses.
fn names(cell: &str) -> Vec<&str> {
    cell.split(['(', ')']).step_by(2).flat_map(|text| text.split('`').skip(1).step_by(2)).collect()
}

/// A valid request for a name of the table, which may be a command with an option, such as `SET NX`.
fn example(name: &str) -> Option<String> {
    match name.split_once(' ') {
        Some(("SET", option)) => Some(format!("SET @a 1 {option}")),
        Some(("ZADD", option)) => Some(format!("ZADD @a {option} 1 1")),
        Some(("SORT", option)) => Some(format!("SORT @a {option} @b*")),
        Some(_) => panic!("{name} needs an example"),
        None => {
            let mut examples = EXAMPLES.lines().filter_map(|line| line.trim().split_once(" | "));
            let (arguments, _) = examples.find(|(_, names)| names.split(' ').any(|known| known == name))?;
            Some(format!("{name} {arguments}"))
        }
    }
}

/// What gives a command the value without which it would fail or block.
fn preparation(name: &str) -> &'static [&'static str] {
    match name {
        "RENAME" | "RENAMENX" => &["SET @a 1"],
        _ if name == "LSET" || name.starts_with("BL") || name.starts_with("BR") => &["RPUSH @a 1"],
        _ if name.starts_with("BZ") => &["ZADD @a 1 1"],
        _ if name.starts_with('X') => &["XADD @a 1 f v", "XGROUP CREATE @a g 0"],
        _ => &[],
    }
}

/// Whether a request runs on these two keys. It is valid, so an error is a refusal.
async fn runs(client: &mut RawClient, name: &str, request: &str, keys: [&str; 2]) -> bool {
    let mut reply = Vec::new();
    for line in preparation(name).iter().chain([&request]) {
        client.send(line.replace("@a", keys[0]).replace("@b", keys[1]) + "\r\n").await;
        reply = client.reply_bytes().await;
    }
    assert_eq!(client.ask("RESET").await, "RESET");
    let is_error = reply.starts_with(b"-");
    assert!(!is_error || reply.starts_with(b"-ERR"), "{request}: {}", String::from_utf8_lossy(&reply));
    !is_error
}

/// Finds out by running a request what its cell must say for a database.
async fn cell_of(client: &mut RawClient, db: u8, name: &str, request: &str) -> &'static str {
    let key = name.replace(' ', "-");
    let cases = [
        ("yes", [format!("{key}:a"), format!("{key}:b")]),
        ("keys that merge", [format!("merges:{key}:a"), format!("merges:{key}:b")]),
        ("one key", [format!("{key}:same"), format!("{key}:same")]),
    ];
    for (cell, [first, second]) in cases {
        assert_eq!(client.ask(&format!("SELECT {db}")).await, "OK");
        if runs(client, name, request, [&first, &second]).await {
            return cell;
        }
    }
    "no"
}

#[tokio::test]
async fn each_command_runs_where_the_table_says() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = front_end(&cluster).await;
    let mut client = front_end.connect().await;
    let sha = client.ask(&format!("SCRIPT LOAD {SCRIPT}")).await;
    let mut wrong = Vec::new();
    for row in rows("Commands") {
        for name in names(row[1]).into_iter().filter(|name| !TRANSACTIONS.contains(name)) {
            let request =
                example(name).map(|request| request.replace("@script", SCRIPT).replace("@sha", &sha));
            for (db, claim) in [(BUNDLE, "yes"), (QUORUM_KEYS, row[2]), (REGISTERS, row[3])] {
                let found = match &request {
                    Some(request) => cell_of(&mut client, db, name, request).await,
                    None => "yes",
                };
                if found != claim {
                    wrong.push(format!("{name} in database {db}: {found}, but the page says {claim}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn the_tables_tell_known_commands_from_unknown_ones() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = front_end(&cluster).await;
    let mut client = front_end.select(BUNDLE).await;

    let served = client.ask("COMMAND LIST").await.to_uppercase();
    let served: BTreeSet<&str> =
        served.trim_matches(['[', ']']).split(", ").filter(|name| !name.contains('|')).collect();
    let listed =
        rows("Commands").into_iter().flat_map(|row| names(row[1])).filter(|name| !name.contains(' '));
    // These only tell tools that their feature is absent, so the second table has them.
    let stubs = ["FUNCTION", "LATENCY", "MODULE"];
    assert_eq!(listed.chain(stubs).collect::<BTreeSet<_>>(), served);

    for name in rows("Missing commands").into_iter().flat_map(|row| names(row[1])) {
        let reply = client.ask(name).await;
        assert!(reply.starts_with("ERR unknown"), "{name}: {reply}");
    }
}

/// Checks that the row of the page of limits that begins with `row` has this figure.
fn assert_stated(row: &str, figure: &str) {
    let found = LIMITS.lines().find(|line| line.starts_with(&format!("| {row}")));
    assert!(found.is_some_and(|line| line.contains(figure)), "limits.md lacks {figure} for {row}: {found:?}");
}

/// A command from its first words, and further arguments.
fn command(words: &str, rest: impl IntoIterator<Item = String>) -> Vec<String> {
    words.split(' ').map(String::from).chain(rest).collect()
}

/// Checks that the command for `limit` is accepted, and the one for `limit + 1` refused.
async fn assert_redis_limit(client: &mut RawClient, limit: usize, command: impl Fn(usize) -> Vec<String>) {
    for (size, start) in [(limit, None), (limit + 1, Some("-ERR"))] {
        let words = command(size);
        let body: String =
            words.iter().map(|word| ["$", &word.len().to_string(), "\r\n", word, "\r\n"].concat()).collect();
        client.send(format!("*{}\r\n{body}", words.len())).await;
        let reply = String::from_utf8_lossy(&client.reply_bytes().await).into_owned();
        let error = reply.split(' ').next().filter(|word| word.starts_with('-'));
        assert_eq!(error, start, "{} at {size}: {reply:.300}", words[0]);
    }
}

fn text(len: usize) -> String {
    "x".repeat(len)
}

fn numbers(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| number.to_string())
}

#[tokio::test]
async fn keys_and_values_end_at_their_limits() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = front_end(&cluster).await;
    assert_stated("a key,", "32,768 bytes");
    assert_stated("the value of a quorum key", "8 MiB");
    assert_stated("a [string]", "64 MiB");
    for db in [BUNDLE, QUORUM_KEYS, REGISTERS] {
        let client = &mut front_end.select(db).await;
        assert_redis_limit(client, 32_768, |len| command("SET", [text(len), text(1)])).await;
    }
    assert_redis_limit(&mut front_end.select(QUORUM_KEYS).await, 8 * MIB, |len| {
        command("SET long", [text(len)])
    })
    .await;

    assert_stated("an element of", "8 MiB");
    assert_stated("a counter", "signed 64-bit");
    for db in [BUNDLE, REGISTERS] {
        let client = &mut front_end.select(db).await;
        assert_redis_limit(client, 8 * MIB, |len| command("RPUSH list", [text(len)])).await;
        assert_redis_limit(client, 8 * MIB, |len| command("SADD set", [text(len)])).await;
        assert_redis_limit(client, 8 * MIB, |len| command("ZADD sorted 1", [text(len)])).await;
        assert_redis_limit(client, 8 * MIB, |len| command("HSET hash f", [text(len - 1)])).await;
        assert_redis_limit(client, 8 * MIB, |len| command("XADD log * f", [text(len - 11)])).await;
        assert_redis_limit(client, 64 * MIB, |len| command(&format!("SETRANGE long {} x", len - 1), []))
            .await;
        assert_redis_limit(client, 512 * MIB - 1, |bit| command(&format!("SETBIT long {bit} 1"), [])).await;
        let largest = i64::MAX.to_string();
        client.check(&[(&format!("INCRBY count {largest}"), &largest), ("INCR count", "ERR…")]).await;
    }

    let client = &mut front_end.select(QUORUM_KEYS).await;
    assert_stated("a set or hash that [merges]", "1,024 elements");
    assert_redis_limit(client, 1_024, |count| command("SADD merges:set", numbers(count))).await;
    assert_stated("the siblings of a key", "| 100 ");
    for sibling in 1..100 {
        client.ask(&format!("DKVS.PUT siblings \"\" {sibling}")).await;
    }
    assert_redis_limit(client, 100, |sibling| command("DKVS.PUT siblings", [text(0), sibling.to_string()]))
        .await;
}

#[tokio::test]
async fn redis_commands_end_at_their_limits() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = front_end(&cluster).await;
    let client = &mut front_end.select(BUNDLE).await;
    assert_stated("a [script]", "1 MiB of source");
    assert_redis_limit(client, MIB, |len| command("EVAL", ["--".to_owned() + &text(len - 2), "0".into()]))
        .await;
    assert_stated("a published message", "8 MiB");
    assert_redis_limit(client, 8 * MIB, |len| command("PUBLISH c", [text(len - 1)])).await;
    assert_stated("bundles", "0 to 31");
    assert_redis_limit(client, 31, |db| command("SELECT", [db.to_string()])).await;

    assert_stated("the keys of a blocking pop", "1,024");
    assert_stated("the entries that one `XREADGROUP`", "10,000");
    for db in [BUNDLE, REGISTERS] {
        let client = &mut front_end.select(db).await;
        assert_eq!(client.ask("RPUSH 0 element").await, "1");
        assert_redis_limit(client, 1_024, |count| command("BLPOP", numbers(count).chain(["1".into()]))).await;
        assert_redis_limit(client, 1_024, |count| {
            command("XREAD STREAMS", numbers(count).chain(numbers(count)))
        })
        .await;

        let fill = r#"EVAL "for id = 1, 10001 do redis.call('xadd', KEYS[1], id, 'f', 'v') end" 1 s"#;
        client.check(&[(fill, "nil"), ("XGROUP CREATE s g 0", "OK")]).await;
        let entries = client.ask("XREADGROUP GROUP g c COUNT 20000 STREAMS s >").await;
        assert!(entries.ends_with("[10000-0, [f, v]]]]]"), "{entries:.300}");
    }
}

/// Checks that the request for `limit` is not refused, and that the one for `beyond` is.
///
/// A slow machine may answer the first with 503 or 504. That is no refusal, and a limit is checked before it.
fn assert_http_limit(
    to: SocketAddr,
    limit: usize,
    beyond: usize,
    request: impl Fn(usize) -> (String, String),
) {
    for (size, is_refused) in [(limit, false), (beyond, true)] {
        let (line, body) = request(size);
        let answer = http(to, &line, &[], body.as_bytes());
        let status = answer.status;
        assert_eq!(
            [400, 413, 414].contains(&status),
            is_refused,
            "{line:.80} at {size}: {status} {:.300}",
            answer.text()
        );
    }
}

#[test]
fn http_requests_end_at_their_limits() {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
    let web = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    fleet.configure(0, &format!("http = \"{web}\""));
    fleet.start(&[0]);
    let in_url = |limit, line: &dyn Fn(usize) -> String| {
        assert_http_limit(web, limit, limit + 1, |size| (line(size), String::new()));
    };
    let in_body = |limit, line: &str, body: &dyn Fn(usize) -> String| {
        assert_http_limit(web, limit, limit + 1, |size| (line.to_owned(), body(size)));
    };
    let padded = |json: &str, len: usize| json.to_owned() + &" ".repeat(len - json.len());

    assert_stated("the partition key and the sort key", "1,024 bytes");
    in_url(1_024, &|len| format!("PUT /v2/items/{}/sort?overwrite", text(len)));
    in_url(1_024, &|len| format!("PUT /v2/items/partition/{}?overwrite", text(len)));
    assert_stated("namespaces of registers", "16, numbered from 0");
    in_url(15, &|db| format!("PUT /v2/registers/{db}/key"));
    assert_stated("a TTL", "100 years");
    in_url(100 * 365 * 86_400, &|seconds| format!("PUT /v2/keys/key?overwrite&ttl={seconds}"));

    assert_stated("the lease of a lock", "100 ms to one day");
    in_url(86_400, &|seconds| format!("PUT /v2/locks/1/long?holder=a&ttl={seconds}"));
    assert_http_limit(web, 100, 99, |ms| {
        (format!("PUT /v2/locks/1/short?holder=a&ttl=0.{ms:03}"), String::new())
    });
    assert_stated("the label of a lock", "256 bytes");
    in_url(256, &|len| format!("PUT /v2/locks/1/label?holder={}", text(len)));
    assert_stated("the `wait` of one request", "600 s for a watch, and 25 s for a lock");
    in_url(25, &|seconds| format!("PUT /v2/locks/1/free?holder=a&wait={seconds}"));
    in_url(600, &|seconds| format!("GET /v2/registers/15/key?wait={seconds}"));

    assert_stated("a URL", "65,534 bytes");
    let path = format!("/v2/keys/{}", "%41".repeat(21_000));
    in_url(65_534, &|len| format!("GET {path}{}", text(len - path.len())));
    assert_stated("a `POST` to a key that merges", "2 MiB");
    in_body(2 * MIB, "POST /v2/counters/count", &|len| padded(r#"{"add":1}"#, len));
    assert_stated("a `POST` of items", "1,000 items");
    let items = |count| {
        let items: Vec<_> =
            numbers(count).map(|sort| serde_json::json!({ "sort": sort, "value": "v" })).collect();
        serde_json::json!({ "items": items }).to_string()
    };
    in_body(8 * MIB, "POST /v2/items/one?overwrite", &|len| padded(&items(1), len));
    in_body(1_000, "POST /v2/items/many?overwrite", &items);
}
