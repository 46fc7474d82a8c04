//! Servers in real cgroups with little memory. benches/containers has the long version.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dkvs::{Client, ClientConfig, MemorySource};
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::redis::RawClient;
use dkvs_tests::tools::skip;
use dkvs_tests::{PATIENCE, eventually, free_ports};
use futures::future::join_all;

const MIB: u64 = 1 << 20;

/// A cgroup without a limit, inside one that has a limit, as a container is in a task of ECS.
struct Container {
    task: PathBuf,
}

impl Container {
    fn new(mib: u64) -> Option<Self> {
        let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let path_after = |mark: &str| cgroups.lines().find_map(|line| Some(line.split_once(mark)?.1));
        let (own, limit_file) = match path_after(":memory:") {
            Some(path) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes"),
            None => (format!("/sys/fs/cgroup{}", path_after("0::").unwrap_or_default()), "memory.max"),
        };
        let container = Self { task: Path::new(&own).join(format!("dkvs-test-{}", free_ports(1)[0])) };
        let made = fs::create_dir_all(container.task.join("inner"))
            .and_then(|()| fs::write(container.task.join(limit_file), (mib * MIB).to_string()));
        made.map_err(|error| skip(format_args!("it cannot make a cgroup with a memory limit: {error}")))
            .ok()?;
        Some(container)
    }

    /// The words that run a further command in it.
    fn wrapper(&self) -> Vec<String> {
        let members = self.task.join("inner/cgroup.procs").display().to_string();
        vec!["sh".into(), "-c".into(), r#"echo $$ > "$0" && exec "$@""#.into(), members]
    }

    /// Starts a server in it, and returns the address of its Redis front end.
    fn start(&self, directory: &Path, settings: &str) -> (Fleet, SocketAddr) {
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 1, settings);
        let redis = fleet.configure_redis()[0];
        fleet.wrap(0, self.wrapper());
        fleet.start(&[0]);
        (fleet, redis)
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = fs::remove_dir(self.task.join("inner")).and_then(|()| fs::remove_dir(&self.task));
    }
}

fn request(words: &[&str]) -> String {
    let bulks: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{bulks}", words.len())
}

#[tokio::test]
async fn status_and_metrics_tell_the_limit_around_a_container_and_the_use() {
    let Some(container) = Container::new(512) else { return };
    let directory = tempfile::tempdir().unwrap();
    let web = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    let (fleet, _) = container.start(directory.path(), &format!("http = \"{web}\""));

    let client = Client::connect(&fleet.address(0).to_string()).await.unwrap();
    let (_, reports) = client.health(PATIENCE).await;
    let memory = reports[0].memory.unwrap();
    assert_eq!((memory.limit, memory.source), (512 * MIB, MemorySource::Cgroup));
    assert!((MIB..memory.limit).contains(&memory.used.unwrap()), "{memory:?}");

    let mut status = Command::new(binary("dkvs-client"));
    status.args(["--timeout", "20s", "--connect", &fleet.address(0).to_string(), "status"]);
    let table = String::from_utf8(status.output().unwrap().stdout).unwrap();
    assert!(table.contains("MEMORY") && table.contains("/512 MiB"), "{table}");
    let server = &http(web, "GET /v2/status", &[], b"").json()["servers"][0];
    assert!(server["memory_limit"] == 512 * MIB && server["memory_source"] == "cgroup", "{server}");
    let metrics = http(web, "GET /metrics", &[], b"").text();
    assert!(metrics.contains("dkvs_memory_limit_bytes{source=\"cgroup\"} 536870912.0\n"), "{metrics}");
}

#[test]
fn small_servers_of_one_process_keep_no_spare_pages() {
    let Some(container) = Container::new(1_024) else { return };
    let directory = tempfile::tempdir().unwrap();
    // No other test uses this address, so two consecutive ports are free on it.
    let [high, low] = free_ports(1)[0].to_be_bytes();
    let host = format!("127.{high}.{low}.9");
    let config = format!("listen = \"{host}:7001\"\nmemory = true\nservers_per_machine = 2\n");
    fs::write(directory.path().join("dkvs.toml"), config).unwrap();
    fs::write(directory.path().join("servers.txt"), format!("{host} 7001 8\n{host} 7002 8\n")).unwrap();

    let wrapper = container.wrapper();
    let mut command = Command::new(&wrapper[0]);
    command.args(&wrapper[1..]).arg(binary("dkvs-server")).args(["--config", "dkvs.toml", "--log", "info"]);
    let server = Process::spawn(command.current_dir(directory.path()), Stdio::piped());
    server.wait_for_log("serving");
    let variables = fs::read_to_string(format!("/proc/{}/environ", server.id())).unwrap();
    assert!(variables.contains("MIMALLOC_PURGE_DELAY=0"));
    let banner = server.end_with("TERM").stdout;
    assert!(banner.contains("memory  1024 MiB for 2 servers, the limit of the cgroup"), "{banner}");
}

#[tokio::test]
async fn tombstone_gc_collects_more_names_than_fit_the_memory() {
    const KEYS: u64 = 5_000;
    let Some(container) = Container::new(128) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, redis) = container
        .start(directory.path(), "timeout_max_ms = 1000\ndurability = \"interval\"\nreap_interval_ms = 0");
    let mut client = RawClient::select(redis, QUORUM_KEYS).await;
    for number in 0..KEYS {
        let key = format!("{number:030000}");
        client.send(request(&["SET", &key, "v"]) + &request(&["DEL", &key])).await;
        assert_eq!([client.reply().await, client.reply().await], ["OK", "1"]);
    }
    fleet.terminate(0);

    let config = directory.path().join("1.toml");
    let with_gc =
        fs::read_to_string(&config).unwrap().replace("reap_interval_ms = 0", "reap_interval_ms = 100");
    fs::write(config, with_gc).unwrap();
    fleet.start(&[0]);
    let client = fleet.client(ClientConfig::default()).await;
    eventually("a round of tombstone GC", async || {
        assert!(fleet.try_resident_peak_mib(0).is_some(), "the server was killed");
        let (_, reports) = client.health(PATIENCE).await;
        reports[0].status.as_ref().is_ok_and(|status| status.reaped > 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_requests_wait_for_memory_and_work_beyond_it_is_refused() {
    let Some(container) = Container::new(512) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, redis) = container.start(directory.path(), "");
    let value = "v".repeat(8 << 20);
    let write = async |number: usize| {
        let mut client = RawClient::select(redis, [QUORUM_KEYS, 101, 16][number % 3]).await;
        let key = number.to_string();
        client.send(request(&["SET", &key, &value])).await;
        assert_eq!(client.reply().await, "OK");
        assert!(client.ask(&format!("GET {key}")).await == value);
    };
    join_all((0..24).map(write)).await;

    let mut client = RawClient::select(redis, QUORUM_KEYS).await;
    let refusal = client.ask("MGET 0 3 6 9 12").await;
    assert!(refusal.starts_with("ERR") && refusal.contains("16777216"), "{refusal:.100}");
    let hog = "local all = {} for i = 1, 40 do all[i] = redis.call('GET', KEYS[1]) .. i end";
    client.ask("SELECT 101").await;
    client.send(request(&["EVAL", hog, "1", "1"])).await;
    let refusal = client.reply().await;
    assert!(refusal.contains("limit of 64 MiB of memory"), "{refusal}");
    client.send(request(&["EVAL", "return #redis.call('GET', KEYS[1])", "1", "1"])).await;
    assert_eq!(client.reply().await, value.len().to_string());
}

#[tokio::test]
async fn no_command_of_a_pipeline_waits_for_the_memory_of_later_long_values() {
    let Some(container) = Container::new(512) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, redis) = container.start(directory.path(), "");
    let mut client = RawClient::select(redis, QUORUM_KEYS).await;
    let value = "v".repeat(7 << 20);
    let keys = Vec::from_iter((0..24).map(|number| number.to_string()));
    for key in &keys {
        client.send(request(&["SET", key, &value])).await;
        assert_eq!(client.reply().await, "OK");
    }
    let get = ("GET KEY\r\n", &*value);
    for (command, expected) in [get, get, ("EXPIRE KEY 9999\r\n", "1"), ("DEL KEY\r\n", "1")] {
        client.send(String::from_iter(keys.iter().map(|key| command.replace("KEY", key)))).await;
        for key in &keys {
            let reply = client.reply().await;
            assert!(reply == expected, "{command} {key}: {reply:.200}");
        }
    }
}

#[tokio::test]
async fn subscribers_that_read_nothing_are_disconnected_before_they_fill_the_memory() {
    const SUBSCRIBERS: usize = 40;
    let Some(container) = Container::new(256) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, redis) = container.start(directory.path(), "");
    let subscribe = async |channel| {
        let mut client = RawClient::connect(redis).await;
        client.ask(&format!("SUBSCRIBE {channel}")).await;
        client
    };
    let _subscribers = join_all((0..SUBSCRIBERS).map(subscribe)).await;
    let mut publisher = RawClient::connect(redis).await;
    let message = "m".repeat(1 << 20);
    let mut receivers = Vec::new();
    for number in 0..20 * SUBSCRIBERS {
        publisher.send(request(&["PUBLISH", &(number % SUBSCRIBERS).to_string(), &message])).await;
        receivers.push(publisher.reply().await);
    }
    assert!(receivers[0] == "1" && receivers.contains(&"0".into()), "{receivers:?}");
}

#[tokio::test]
async fn a_small_server_delivers_the_events_of_a_large_step_or_disconnects_their_subscribers_everywhere() {
    let (Some(first), Some(second)) = (Container::new(512), Container::new(512)) else { return };
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 2, "");
    let front_ends = fleet.configure_redis();
    fleet.wrap(0, first.wrapper());
    fleet.wrap(1, second.wrapper());
    fleet.start(&fleet.all());
    let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
    client.register(1, "ready").set("yes").await.unwrap();
    fleet.wait_for_votes(&client).await;

    let mut writer = RawClient::connect(front_ends[0]).await;
    writer.check(&[("SELECT 16; CONFIG SET notify-keyspace-events Eg$", "OK")]).await;
    let subscribe = async |front_end: SocketAddr, event: &str| {
        let mut subscriber = RawClient::connect(front_end).await;
        subscriber.ask(&format!("SUBSCRIBE __keyevent@16__:{event}")).await;
        subscriber
    };
    let mut subscribers = [subscribe(front_ends[0], "set").await, subscribe(front_ends[1], "set").await];
    let mut unconcerned = subscribe(front_ends[1], "del").await;
    let key = "k".repeat(1_000);
    let repeat = |count: usize, call: &str| {
        format!("EVAL \"for i = 1, {count} do redis.call({call}) end return 1\" 1 {key}")
    };

    // These are more than a short step or an outbox holds.
    for call in ["'SET', KEYS[1], i", "'PUBLISH', '__keyevent@16__:set', KEYS[1]"] {
        let listen = async |subscriber: &mut RawClient| {
            for _ in 0..7_000 {
                assert!(subscriber.reply().await.contains(&key));
            }
        };
        let script = repeat(7_000, call);
        let (reply, _) = tokio::join!(writer.ask(&script), join_all(subscribers.iter_mut().map(listen)));
        assert_eq!(reply, "1");
    }

    // These are more than a long step holds.
    let listen = async |subscriber: &mut RawClient| while subscriber.line().await.is_some() {};
    let script = repeat(20_000, "'SET', KEYS[1], i");
    let (reply, _) = tokio::join!(writer.ask(&script), join_all(subscribers.iter_mut().map(listen)));
    assert_eq!(reply, "1");
    assert_eq!(unconcerned.ask("PING").await, "[pong, ]");
}
