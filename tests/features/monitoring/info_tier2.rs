//! Each field of `INFO` means what it means in a real Redis, and what Redis would have done in a script is counted.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use dkvs::ClientConfig;
use dkvs_redis::Config;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, PATIENCE, Plan, eventually};

use crate::redis::replies_tier2::real_redis;

/// Fields that have the same value in both servers.
const EQUAL: &str = "redis_mode arch_bits uptime_in_days connected_clients blocked_clients maxmemory maxmemory_human \
    maxmemory_policy number_of_cached_scripts loading async_loading pubsub_channels pubsub_patterns \
    pubsubshard_channels role connected_slaves master_repl_offset cluster_enabled total_system_memory \
    total_system_memory_human tracking_clients tracking_total_items";

/// Counters that the same commands raise by the same amount. The calls of each command do so too.
const COUNTERS: &str = "total_connections_received total_commands_processed rejected_connections expired_keys \
    evicted_keys keyspace_hits keyspace_misses";

/// Fields that describe the process, its settings or the moment.
const INDIVIDUAL: &str = "redis_version os process_id tcp_port uptime_in_seconds maxclients used_memory \
    used_memory_human used_memory_rss used_memory_rss_human used_memory_peak used_memory_peak_human \
    instantaneous_ops_per_sec used_cpu_sys used_cpu_user";

/// Pipelines for any database. The key `no` never exists.
const ON_STRINGS: &str = "\
    SET s 0|SET e \"\"|SET t v EX 1000|GET s|GET s; GET s; GET s|GET e|GET no|MGET s no no s e|MGET no|EXISTS s no s|\
    EXISTS no|TOUCH s no|STRLEN s|STRLEN no|GETRANGE s 0 9|GETRANGE no 0 9|TTL s|TTL t|TTL no|PTTL no|EXPIRETIME no|\
    TYPE s|TYPE no|GETEX s|GETEX no|OBJECT ENCODING s|OBJECT ENCODING no|MEMORY USAGE s|DEL no|EXPIRE no 9|DBSIZE|\
    KEYS no*|PING; ECHO a|NOSUCHCOMMAND|GET|MULTI; GET s; TTL s; EXEC|\
    MULTI; GET no; EXEC|MULTI; GET s; DISCARD|PUBLISH news a|\
    EVAL \"return redis.call('PING')\" 0";

/// Pipelines for registers and bundles.
const ON_COLLECTIONS: &str = "\
    HSET h f 0|RPUSH l a|SADD m a|ZADD z 0 a|XADD x 1 f v|INCR n|GETSET n 1|SET n 2 GET|SET n 3 NX|GETDEL n|GETDEL no|\
    HGETALL h|HGETALL no|HGET h f|HGET no f|HMGET h f g|HMGET no f g|HLEN h|HLEN no|HEXISTS h f|HSCAN h 0|HSCAN no 0|\
    LRANGE l 0 -1|LRANGE no 0 -1|LLEN no|LPOS l a|LPOS l a COUNT 0|LPOS no a|LPOP no|BLPOP no 0.01|SMEMBERS m|\
    SMEMBERS no|SISMEMBER m a|SMISMEMBER no a b|SUNION no no|SINTER m m|ZSCORE z a|ZRANK z a|ZRANK no a|\
    ZRANGE z 0 -1 WITHSCORES|ZRANGE no 0 -1|XRANGE x - +|XLEN no|MULTI; HGET h f; HSET h f 1; EXEC|\
    EVAL \"redis.call('HSET', KEYS[1], 'f', 2) return redis.call('HGETALL', KEYS[1])\" 1 h|\
    EVAL \"return redis.call('GET', KEYS[1])\" 1 no";

struct Info(BTreeMap<String, String>);

impl Info {
    async fn of(client: &mut RawClient) -> Self {
        let text = client.ask("INFO all").await;
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Self(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    fn number(&self, name: &str) -> u64 {
        self.0.get(name).unwrap_or_else(|| panic!("INFO has no {name}")).parse().unwrap()
    }

    /// A part of a field such as `cmdstat_get:calls=1,usec=2`, or 0.
    fn part(&self, name: &str, part: &str) -> u64 {
        let mut parts = self.0.get(name).into_iter().flat_map(|value| value.split(','));
        parts.find_map(|given| given.strip_prefix(part)).map_or(0, |number| number.parse().unwrap())
    }

    /// The counters that have grown since `before`.
    fn growth(&self, before: &Self) -> BTreeMap<&str, u64> {
        let counters = COUNTERS.split(' ').map(|name| (name, self.number(name) - before.number(name)));
        let commands = self.0.keys().filter(|name| name.starts_with("cmdstat_"));
        let calls = commands.map(|name| (&**name, self.part(name, "calls=") - before.part(name, "calls=")));
        counters.chain(calls).filter(|(_, growth)| *growth > 0).collect()
    }
}

async fn start_fleet(directory: &Path, count: usize, settings: &str) -> (Fleet, Vec<SocketAddr>) {
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory, count, settings);
    let addresses = fleet.configure_redis();
    fleet.start(&fleet.all());
    fleet.wait_for_votes(&fleet.client(ClientConfig::default()).await).await;
    (fleet, addresses)
}

/// Runs a pipeline at both servers, and describes the difference in what they have counted.
async fn difference(clients: &mut [RawClient; 2], pipeline: &str) -> Option<String> {
    let mut growths = Vec::new();
    for client in clients {
        let before = Info::of(client).await;
        client.last(pipeline).await;
        growths.push(format!("{:?}", Info::of(client).await.growth(&before)));
    }
    (growths[0] != growths[1]).then(|| format!("{pipeline}\n  DKVS  {}\n  Redis {}", growths[0], growths[1]))
}

#[tokio::test]
async fn the_same_commands_give_the_figures_of_redis() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let (_fleet, dkvs) = start_fleet(directory.path(), 1, "").await;
    let mut clients = [RawClient::connect(dkvs[0]).await, RawClient::connect(redis).await];
    let mut differences = Vec::new();
    for (db, pipelines) in
        [(100, ON_STRINGS), (101, ON_STRINGS), (101, ON_COLLECTIONS), (16, ON_STRINGS), (16, ON_COLLECTIONS)]
    {
        // Redis has fewer databases.
        for (client, db) in clients.iter_mut().zip([db, db % 100]) {
            assert_eq!(client.ask(&format!("SELECT {db}")).await, "OK");
        }
        for pipeline in pipelines.split('|') {
            differences.extend(difference(&mut clients, pipeline).await.map(|text| format!("{db}: {text}")));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));

    let mut waiting = Vec::new();
    for address in [dkvs[0], redis] {
        for command in ["SUBSCRIBE a b", "PSUBSCRIBE a*", "SSUBSCRIBE c", "SELECT 1\r\nBLPOP no 0"] {
            let mut client = RawClient::connect(address).await;
            client.ask(command).await;
            waiting.push(client);
        }
    }
    let mut infos = Vec::new();
    for (client, select) in clients.iter_mut().zip(["SELECT 101", "SELECT 1"]) {
        // A bundle has a `maxmemory` of its own.
        client.ask(select).await;
        let client = tokio::sync::Mutex::new(client);
        let with_waiter = || async {
            Some(Info::of(*client.lock().await).await).filter(|info| info.number("blocked_clients") == 1)
        };
        infos.push(eventually("the pop to wait", with_waiter).await);
    }
    let [ours, theirs] = &infos[..] else { unreachable!() };
    let is_in = |list: &str, name: &str| list.split(' ').any(|listed| listed == name);
    for (name, value) in ours.0.iter().filter(|(name, _)| !name.starts_with("dkvs_")) {
        let their_name = if name == "db101" { "db1" } else { name.as_str() };
        assert!(theirs.0.contains_key(their_name), "Redis has no {name}");
        if is_in(EQUAL, name) {
            assert_eq!(*value, theirs.0[name], "{name}");
        } else if name.starts_with("db") {
            assert_eq!(ours.part(name, "keys="), theirs.part(their_name, "keys="), "{name}");
        } else {
            let is_known = is_in(COUNTERS, name) || is_in(INDIVIDUAL, name) || name.starts_with("cmdstat_");
            assert!(is_known, "nothing compares {name}");
        }
    }
}

#[tokio::test]
async fn a_connection_beyond_the_limit_counts_as_in_redis() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let (_fleet, dkvs) = start_fleet(directory.path(), 1, "redis_connections_max = 2").await;
    for address in [redis, dkvs[0]] {
        let mut client = RawClient::connect(address).await;
        assert_eq!(client.ask("CONFIG SET maxclients 2").await, "OK");
        let before = Info::of(&mut client).await;
        let mut second = RawClient::connect(address).await;
        assert_eq!(second.ask("PING").await, "PONG");
        assert_eq!(RawClient::connect(address).await.reply().await, "ERR max number of clients reached");
        let after = Info::of(&mut client).await;
        let growth = |name| after.number(name) - before.number(name);
        assert_eq!(["total_connections_received", "rejected_connections"].map(growth), [1, 1]);
    }
}

#[tokio::test]
async fn an_expired_key_counts_at_one_server() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, addresses) = start_fleet(directory.path(), 3, "clock_skew_max_ms = 3000").await;
    let expired = async || {
        let mut sum = 0;
        for address in &addresses {
            sum += Info::of(&mut RawClient::connect(*address).await).await.number("expired_keys");
        }
        sum
    };
    let ask = async |commands: String| RawClient::connect(addresses[0]).await.last(&commands).await;
    let mut expected = 0;
    for db in [100, 101, 0] {
        for key in ["read", "rewritten"] {
            assert_eq!(ask(format!("SELECT {db}; SET {key} v PX 300")).await, "OK");
            let is_gone = || async { (ask(format!("SELECT {db}; GET {key}")).await == "nil").then_some(()) };
            eventually("the key to expire", is_gone).await;
        }
        assert_eq!(
            ask(format!("SELECT {db}; SET rewritten v; SET deleted v EX 900; DEL deleted")).await,
            "1"
        );
        expected += 2;
        let sum = eventually("the count", || async { Some(expired().await).filter(|sum| *sum >= expected) });
        assert_eq!(sum.await, expected, "in database {db}");
    }
}

#[tokio::test]
async fn a_cache_uses_the_part_of_maxmemory_that_its_keys_fill() {
    const BUDGET: u64 = 1 << 20;
    let directory = tempfile::tempdir().unwrap();
    let settings = format!("evict_from = [101]\nevict_above_bytes = {BUDGET}");
    let (_fleet, addresses) = start_fleet(directory.path(), 1, &settings).await;
    let memory = async || {
        let mut client = RawClient::connect(addresses[0]).await;
        client.ask("SELECT 101").await;
        let info = Info::of(&mut client).await;
        ["used_memory", "used_memory_peak", "maxmemory"].map(|name| info.number(name))
    };
    assert_eq!(memory().await, [0, 0, BUDGET]);
    let mut client = RawClient::connect(addresses[0]).await;
    assert_eq!(client.last("SELECT 101; SETRANGE half 499999 x").await, "500000");
    let filled = || async { Some(memory().await).filter(|[used, ..]| *used >= 500_000) };
    let [used, peak, _] = eventually("the cache to be measured", filled).await;
    assert!(used <= peak && peak < BUDGET, "{used}, {peak}");
}

#[tokio::test]
async fn a_script_is_counted_as_refused_if_redis_runs_its_command() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let cluster = Cluster::start(Plan::of(1)).await;
    let config = Config::default();
    let metrics = config.metrics.clone();
    let client = ClientConfig { timeout: PATIENCE, ..ClientConfig::default() };
    let front_end = RedisFrontEnd::open_with(&cluster, client, config).await;
    let refusals = || metrics.refusals().iter().map(|(_, count)| count).sum::<u64>();
    let mut ours = front_end.select(16).await;
    let mut theirs = RawClient::connect(redis).await;
    let names = ours.ask("COMMAND LIST").await;
    let mut refused = 0;
    for name in names.trim_matches(['[', ']']).split(", ") {
        // Redis describes a command as its name, its arity and its flags, and then its keys and subcommands.
        let description = theirs.ask(&format!("COMMAND INFO {name}")).await;
        let Some((start, _)) = description.split_once("], ") else { continue };
        let Some(arity) = start.split(", ").nth(1).and_then(|arity| arity.parse::<i32>().ok()) else {
            continue;
        };
        let mut words: Vec<_> = name.split('|').collect();
        words.resize(words.len().max(arity.unsigned_abs() as usize), "1");
        let script =
            |function| format!("EVAL \"return redis.{function}(unpack(ARGV))\" 0 {}", words.join(" "));
        let reply = ours.ask(&script("call")).await;
        let is_forbidden = reply.contains("not allowed from script");
        assert!(!is_forbidden || start.contains("noscript"), "Redis runs {name} in scripts");
        if reply.contains("DKVS does not run") {
            assert!(!start.contains("noscript"), "Redis does not run {name} in scripts either");
            let before = refusals();
            ours.ask(&script("call")).await;
            ours.ask(&script("pcall")).await;
            ours.ask(&script("pcall").replace("return", "local ignored =")).await;
            assert_eq!(refusals() - before, 3, "{name}");
            refused += 1;
        }
    }
    assert!(refused > 10, "only {refused} commands were refused");
}
