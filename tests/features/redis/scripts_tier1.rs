//! Scripts, where they go beyond one connection or differ from Redis. `redis_replies` compares the rest with Redis.

use dkvs::HealthState;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, eventually};
use futures::future::join_all;

/// Admits a call while fewer than `ARGV[1]` were admitted.
const LIMITER: &str = "local n = tonumber(redis.call('get', KEYS[1]) or 0) \
    if n >= tonumber(ARGV[1]) then return 0 end return redis.call('incr', KEYS[1])";

fn eval(script: &str, rest: &str) -> String {
    format!("EVAL \"{script}\" {rest}")
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_rate_limit_through_three_front_ends_is_exact_and_nobody_starves() {
    const CONNECTIONS: usize = 200;
    const LIMIT: usize = 4_000;
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_ends = join_all((0..3).map(|_| RedisFrontEnd::open(&cluster))).await;
    let (mut clients, call) = (Vec::new(), eval(LIMITER, &format!("1 calls {LIMIT}")));
    for connection in 0..CONNECTIONS {
        let mut client = front_ends[connection % 3].select(101).await;
        client.ask(&eval(LIMITER, "1 calls 0")).await;
        clients.push(client);
    }
    let until_refused = async |mut client: RawClient| {
        let mut admitted = Vec::new();
        while let number @ 1.. = client.ask(&call).await.parse::<usize>().unwrap() {
            admitted.push(number);
        }
        admitted
    };
    let admitted = join_all(clients.into_iter().map(until_refused)).await;
    assert!(admitted.iter().all(|numbers| !numbers.is_empty()), "a connection has starved");
    let mut admitted = admitted.concat();
    admitted.sort_unstable();
    assert_eq!(admitted, Vec::from_iter(1..=LIMIT));
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_script_beyond_its_key_or_its_limits_has_no_effect() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let after_set = |more: &str, keys: &str| eval(&format!("redis.call('set', 'a', 1) {more}"), keys);
    let one_key = "ERR a script may touch only one key here…";
    let table = [
        (&*after_set("", "0"), one_key),
        (&after_set("", "1 b"), one_key),
        (&after_set("redis.pcall('get', 'b')", "2 a b"), one_key),
        (&after_set("pcall(redis.call, 'del', 'a', 'b')", "2 a b"), one_key),
        (&after_set("redis.call('keys', '*')", "1 a"), one_key),
        (&after_set("redis.call('select', 102)", "1 a"), one_key),
        (&after_set("while true do pcall(function() while true do end end) end", "1 a"), "ERR…"),
        (&after_set("local s = 'x' while true do s = s .. s end", "1 a"), "ERR…"),
        ("EXISTS a b", "0"),
        (&eval("return {KEYS[1], KEYS[2]}", "2 a b"), "[a, b]"),
        (&after_set("return redis.call('incr', KEYS[2])", "2 b a"), "2"),
        // As in Redis, an error of the script itself undoes nothing.
        (&after_set("error('late')", "1 a"), "ERR…"),
        (&format!("MULTI; INCR a; {}; INCR a; EXEC", after_set("while true do end", "1 a")), "EXECABORT…"),
        ("GET a", "1"),
        (&format!("MULTI; INCR a; {}; INCR a; EXEC", after_set("error('late')", "1 a")), "[2, ERR…"),
        ("INCR a", "3"),
        (
            "MULTI; SCRIPT LOAD \"return 1+1\"; EVALSHA a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9 1 a; GET a; EXEC",
            "[a27e7e8a43702b7046d4f6a7ccf5b60cef6b9bd9, 2, 3]",
        ),
        ("SELECT 100", "OK"),
        (&eval("return KEYS[1]", "1 a"), "a"),
        (&after_set("", "1 a"), "ERR EVAL does not work on quorum keys…"),
    ];
    front_end.select(101).await.check(&table).await;
}

#[tokio::test]
async fn a_script_goes_on_while_it_works_on_data_and_until_it_is_killed() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let (mut busy, mut other) = (front_end.select(16).await, front_end.select(17).await);
    let laborious =
        "for i = 1, 12 do redis.call('incr', 'n') local _ = ('x'):rep(8e6) end return redis.call('get', 'n')";
    assert_eq!(busy.ask(&eval(laborious, "0")).await, "12");
    assert!(other.ask("SCRIPT KILL").await.starts_with("NOTBUSY"));

    let endless = "while true do pcall(redis.call, 'incr', 'n') local _ = ('x'):rep(8e6) end";
    busy.send(format!("{}\r\n", eval(endless, "0"))).await;
    while other.ask("SCRIPT KILL").await != "OK" {
        other.check(&[("SET other 1", "OK")]).await;
    }
    assert!(busy.reply().await.starts_with("ERR Script killed by user"));
    busy.check(&[("INCR n", "13")]).await;
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_runaway_script_shows_in_the_health_of_its_server_and_any_other_kills_it() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let servers = cluster.servers();
    let first = RedisFrontEnd::of(&cluster, servers[0], PATIENCE).await;
    let second = RedisFrontEnd::of(&cluster, servers[1], PATIENCE).await;
    let mut busy = first.select(16).await;
    let endless = "while true do redis.call('incr', 'n') local _ = ('x'):rep(8e6) end";
    let sha = busy.ask(&format!("SCRIPT LOAD \"{endless}\"")).await;
    busy.send(format!("EVALSHA {sha} 0\r\n")).await;

    let client = cluster.client().await;
    let health = eventually("the script is reported", async || {
        let health = client.health(PATIENCE).await.1.remove(0).health.ok()?;
        (health.state == HealthState::LongStep).then_some(health)
    })
    .await;
    assert!(health.reason.starts_with(&format!("the script {sha} has held up Redis database 16 for")));

    let mut operator = second.connect().await;
    operator.check(&[("SCRIPT KILL", "OK"), ("SELECT 16", "OK"), ("INCR n", "1")]).await;
    assert!(busy.reply().await.starts_with("ERR Script killed by user"));
}

#[tokio::test]
async fn long_values_of_other_databases_do_not_wait_for_a_long_step_with_long_arguments() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let (mut busy, mut other) = (front_end.select(101).await, front_end.select(102).await);
    let endless = "while true do redis.call('incr', 'n') local _ = ('x'):rep(8e6) end";
    let long = "x".repeat(8 << 20);
    let words =
        ["EVAL", endless, "1", "n", &long, &long].map(|word| format!("${}\r\n{word}\r\n", word.len()));
    busy.send(format!("*6\r\n{}", words.concat())).await;
    // A change fails only once the step has reserved the register.
    let register =
        dkvs::Register::from(cluster.client().await.register(1, "n").driver().clone().unless_held());
    eventually("the step is long", async || {
        register.set("0").await.err().filter(|error| error.to_string().contains("holds the key"))
    })
    .await;
    other.check(&[(&format!("SET k {}", "v".repeat(40_000)), "OK"), ("SCRIPT KILL", "OK")]).await;
    assert!(busy.reply().await.starts_with("ERR Script killed by user"));
}

#[tokio::test]
async fn a_script_may_work_and_publish_in_proportion_to_its_data() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let work = "for i = 1, 11 do local _ = ('x'):rep(8e6) end return 1";
    let publish = "for i = 1, 9 do redis.call('publish', 'news', ('x'):rep(1e6)) end return 1";
    let table = [
        ("SETRANGE k 200000 x", "200001"),
        (&eval(&format!("redis.call('get', 'k') {work}"), "1 k"), "1"),
        (&eval(work, &format!("1 k{}", " argument".repeat(6_000))), "1"),
        (&eval(work, "1 k"), "ERR the script passed its limit…"),
        (&eval(publish, "1 k"), "1"),
    ];
    front_end.select(16).await.check(&table).await;
}

#[tokio::test]
async fn endless_scripts_keep_no_other_key_waiting() {
    const ENDLESS: usize = 250;
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let (mut hog, mut other) = (front_end.select(101).await, front_end.select(101).await);
    hog.send(format!("{}\r\n", eval("while true do end", "1 a")).repeat(ENDLESS) + "DBSIZE\r\n").await;
    hog.send("SET after 1\r\n").await;
    let table = [(&*eval(LIMITER, "1 b 9"), "1"), ("INCR b", "2"), ("EXISTS after", "0")];
    other.check(&table).await;
}

#[tokio::test]
async fn a_pipeline_on_one_key_keeps_its_order_and_shares_its_syncs() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(101).await;
    let commands =
        ["INCR n", &eval(LIMITER, "1 n 9999"), "INCRBYFLOAT n 1", "GET n"].map(|line| format!("{line}\r\n"));
    client.send(commands.concat().repeat(200)).await;
    for round in 0..200 {
        for step in [1, 2, 3, 3] {
            assert_eq!(client.reply().await, (3 * round + step).to_string());
        }
    }
    let (library, mut proposed) = (cluster.client().await, 0);
    for server in cluster.servers() {
        proposed += library.register_status(server).await.unwrap().unwrap().done;
    }
    assert!(proposed < 300, "600 changes took {proposed} commands");
}
