//! A limit of DKVS leaves no command, script or transaction half done.

use dkvs::ClientConfig;
use dkvs_redis::Config;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually};

/// For a list and a sorted set: how a script adds job `i`, and a blocking pop of all jobs.
const QUEUES: [(&str, &str, &str); 2] = [
    ("list", "'RPUSH', KEYS[1], job", "BLMPOP 0 1 list LEFT COUNT 9999"),
    ("sorted", "'ZADD', KEYS[1], i, job", "BZMPOP 0 1 sorted MAX COUNT 9999"),
];

/// Together they are longer than the arguments of a command may be.
const JOBS: usize = 150;

async fn fill(client: &mut RawClient, key: &str, add: &str) {
    let script = format!("for i = 1, {JOBS} do local job = ('x'):rep(9000) .. i redis.call({add}) end");
    assert_eq!(client.ask(&format!("EVAL \"{script}\" 1 {key}")).await, "nil");
}

/// Like [`RawClient::last`], for words of any length. A tab stands for a space within a word.
async fn last(client: &mut RawClient, commands: &str) -> String {
    let mut reply = String::new();
    for command in commands.split("; ") {
        let encode = |word: &str| format!("${}\r\n{}\r\n", word.len(), word.replace('\t', " "));
        let words: Vec<_> = command.split(' ').map(encode).collect();
        client.send(format!("*{}\r\n{}", words.len(), words.concat())).await;
        reply = client.reply().await;
    }
    reply
}

#[tokio::test]
async fn a_blocking_pop_delivers_more_than_one_command_could_add() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(101).await;
    for (key, add, pop) in QUEUES {
        fill(&mut client, key, add).await;
        let reply = client.ask(pop).await;
        assert_eq!(reply.split(", ").filter(|word| word.contains("xxx")).count(), JOBS, "{reply:.200}");
    }
}

#[tokio::test]
async fn a_long_pop_whose_client_has_left_is_put_back_in_its_order() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let library = cluster.client().await;
    for (key, add, pop) in QUEUES {
        let mut client = front_end.select(101).await;
        fill(&mut client, key, add).await;
        let register = library.register(1, key);
        let before = register.get_large().await.unwrap().unwrap();
        client.send(format!("{pop}\r\n")).await;
        drop(client);
        eventually("the jobs to leave and to return", || async {
            let after = register.get_large().await.unwrap()?;
            (after.version > before.version && after.collection() == before.collection()).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_step_that_is_too_large_for_one_proposal_has_its_whole_effect() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let script = "EVAL \"for i = 1, 18 do redis.call('RPUSH', 'k', ('y'):rep(1e6)) end\" 1 k";
    front_end.select(101).await.check(&[(script, "nil"), ("LLEN k", "18")]).await;

    let mut client = front_end.select(16).await;
    let pushes = vec![format!("RPUSH k {}", "y".repeat(1_000_000)); 18].join("; ");
    assert!(last(&mut client, &format!("MULTI; {pushes}; EXEC")).await.ends_with("17, 18]"));
    client.check(&[("LLEN k", "18")]).await;
}

#[tokio::test]
#[ignore = "second tier"]
async fn bitop_and_sort_go_on_beyond_the_work_of_a_short_step() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    client.ask("SETRANGE long 1000000 x").await;
    assert_eq!(client.ask(&format!("BITOP OR result long{}", " absent".repeat(70))).await, "1000001");
    assert_eq!(client.ask("GETRANGE result -1 -1").await, "x");
    client.ask(&format!("RPUSH list{}", " long".repeat(70))).await;
    assert_eq!(client.ask("SORT list BY * ALPHA LIMIT 0 1").await, "[long]");
}

#[tokio::test]
async fn a_command_may_have_megabytes_of_elements_but_no_longer_element() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let [a, b, c] = ["a", "b", "c"].map(|letter| letter.repeat(600_000));
    for db in [101, 16] {
        let mut client = front_end.select(db).await;
        assert_eq!(last(&mut client, &format!("HSET k {a} 1 {b} 2 {c} 3")).await, "3");
        assert_eq!(last(&mut client, &format!("HMGET k {c} {a}")).await, "[3, 1]");
        let refusal = last(&mut client, &format!("HSET k short 4 {a} {}", b.repeat(13))).await;
        assert!(refusal.starts_with("ERR arguments exceed"), "{refusal}");
        assert_eq!(last(&mut client, &format!("HDEL k {a} {b}; HLEN k")).await, "1");
    }
}

#[tokio::test]
async fn any_limit_undoes_a_script_even_under_pcall() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(101).await;
    fill(&mut client, "large", QUEUES[1].1).await;
    let table = [
        ("large", "redis.pcall('ZUNION', 1, k)"),
        ("small", "redis.pcall('RPUSH', k, ('y'):rep(9e6))"),
        ("small", "redis.pcall('SETRANGE', k, 7e7, 'y')"),
        ("small", "redis.pcall('SETBIT', k, 6e8, 1)"),
        ("small", "redis.call('SET', k, ('y'):rep(5000)) redis.pcall('LCS', k, k)"),
        ("small", "redis.pcall('PUBLISH', 'news', ('y'):rep(9e6))"),
        ("small", "redis.pcall('RPOPLPUSH', k, 'other')"),
        ("small", "pcall(string.find, ('a'):rep(300), ('a?'):rep(300))"),
        ("small", "pcall(cmsgpack.unpack, string.char(145):rep(2000))"),
        ("small", "pcall(cmsgpack.unpack, string.char(1):rep(7999))"),
        ("small", "cjson.decode_max_depth(5000) pcall(cjson.decode, ('['):rep(2000))"),
        ("small", "local t = {} t[1] = t cjson.encode_max_depth(5000) pcall(cjson.encode, t)"),
    ];
    let mut half_done = Vec::new();
    for (key, beyond) in table {
        client.ask("DEL small").await;
        let before = client.ask(&format!("MEMORY USAGE {key}")).await;
        let script = format!("local k = KEYS[1] {beyond} redis.call('SET', k, 'done')");
        let reply = client.ask(&format!("EVAL \"{script}\" 1 {key}")).await;
        if !reply.starts_with("ERR") || client.ask(&format!("MEMORY USAGE {key}")).await != before {
            half_done.push(format!("{beyond}: {reply}"));
        }
    }
    assert!(half_done.is_empty(), "{half_done:#?}");
}

#[tokio::test]
async fn any_limit_discards_a_transaction() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(101).await;
    let long = |len: usize| "y".repeat(len);
    let table = [
        format!("RPUSH k {}", long(9 << 20)),
        format!("RPUSH other {}", long(9 << 20)),
        "SETRANGE k 67108864 y".into(),
        "SETBIT k 599999999 1".into(),
        format!("SET k {}; LCS k k", long(5_000)),
        format!("SADD k {}; SUNION{}", long(900_000), " k".repeat(40)),
        "EVAL repeat\tuntil(false) 1 k".into(),
        "EVAL redis.call('GET','other') 1 k".into(),
        format!("EVAL {} 1 k", long(2 << 20)),
        format!("SCRIPT LOAD {}", long(2 << 20)),
        format!("PUBLISH news {}", long(9 << 20)),
        "RPOPLPUSH k other".into(),
        "BLMOVE k other LEFT LEFT 0".into(),
    ];
    let mut half_done = Vec::new();
    for beyond in table {
        let reply = last(&mut client, &format!("SET k old; MULTI; DEL k; {beyond}; SET k new; EXEC")).await;
        if !reply.starts_with("EXECABORT") || client.ask("GET k").await != "old" {
            half_done.push(format!("{beyond:.40}: {reply:.200}"));
        }
    }
    assert!(half_done.is_empty(), "{half_done:#?}");
    fill(&mut client, "large", QUEUES[1].1).await;
    client.check(&[("MULTI; ZUNION 1 large; DEL large; EXEC", "EXECABORT…"), ("EXISTS large", "1")]).await;
    let as_in_redis = [
        ("MULTI; SET k abc; INCR k; LCS k k; SUNION k; EXEC", "[OK, ERR value is not an integer…"),
        ("MULTI; APPEND k d; LCS k k; EXEC", "[4, abcd]"),
    ];
    client.check(&as_in_redis).await;
}

#[tokio::test]
async fn words_of_users_make_no_error_a_limit() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let config = Config::default();
    let metrics = config.metrics.clone();
    let patient = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let front_end = RedisFrontEnd::open_with(&cluster, patient, config).await;
    let key = "carts\tthat\thave\tmore\tthan\t5\titems";
    for db in [101, 16] {
        let mut client = front_end.select(db).await;
        let caught = "redis.pcall('XREADGROUP','GROUP','g','me','STREAMS',KEYS[1],'>')return'caught'";
        assert_eq!(last(&mut client, &format!("EVAL {caught} 1 {key}")).await, "caught");

        let transaction = format!("MULTI; DEL {key}; XREADGROUP GROUP g me STREAMS {key} >; EXEC");
        let reply = last(&mut client, &transaction).await;
        assert!(reply.starts_with("[0, NOGROUP"), "{reply}");

        let own_error = "redis.call('SET',KEYS[1],1)return{err=ARGV[1]}";
        for text in ["ERR\tover\tmaximum\tallowed\tsize", "UNKNOWN\tuser", "TRYAGAIN\tlater"] {
            let reply = last(&mut client, &format!("DEL k; EVAL {own_error} 1 k {text}")).await;
            assert_eq!(reply, text.replace('\t', " "));
            assert_eq!(client.ask("GET k").await, "1");
        }
    }
    assert_eq!(metrics.refusals(), []);
}

#[tokio::test]
async fn a_value_that_is_too_long_keeps_mset_from_writing_any_key() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    let reply = last(&mut client, &format!("MSET a 1 b {}", "y".repeat(9 << 20))).await;
    assert!(reply.starts_with("ERR"), "{reply}");
    assert_eq!(client.ask("EXISTS a b").await, "0");
}

#[tokio::test]
async fn an_error_names_its_limit_and_leaves_a_bundle_connected() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let client = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let config = Config { request_bytes_max: 400_000, ..Config::default() };
    let front_end = RedisFrontEnd::open_with(&cluster, client, config).await;
    let mut client = front_end.select(16).await;
    let queues: String = (0..1_000).map(|number| format!(" {number}")).collect();
    for (command, limit) in [
        ("SETRANGE a 67108864 x".to_owned(), "64 MiB"),
        ("SETBIT a 536870912 1".to_owned(), "64 MiB"),
        ("SETRANGE a 4500 x; LCS a a".to_owned(), "16 million"),
        (format!("BLPOP{queues} 0.01"), "redis_request_bytes_max"),
    ] {
        let reply = last(&mut client, &command).await;
        assert!(reply.contains(limit), "{command:.40} gave {reply}");
    }
}

#[tokio::test]
async fn a_client_that_sends_all_of_a_too_long_request_gets_the_error() {
    const LEN: usize = 65 << 20;
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.connect().await;
    client.send(format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${LEN}\r\n")).await;
    client.send(vec![0; LEN]).await;
    assert!(client.reply().await.contains("the limit is 64 MiB"));
    assert_eq!(client.line().await, None);
}
