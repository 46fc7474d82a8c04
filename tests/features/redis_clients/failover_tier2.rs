//! Real Redis clients go on when their server is killed, frozen, cut off or removed, through Sentinel or through
//! `configs/haproxy.cfg`.
//!
//! The programs `clients/failover.*` take a mode, a key, a credential and addresses, and increment the key. They log
//! `uses ADDRESS` once they are under way, and `moves to ADDRESS` later. At SIGTERM they print JSON: the acknowledged
//! `sums`, the `errors` that their library let through, and the longest time between two sums, `gap_ms`. The tests show
//! that time but put no tight limit on it, since it depends on the machine's load.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use dkvs::{Client, ClientConfig, EndpointConfig};
use dkvs_auth::{Keys, Role};
use dkvs_core::numbering;
use dkvs_core::register::bundle::bundle_key;
use dkvs_core::register::{name_of, partition_of};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::redis::RawClient;
use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::{has_tool, say, skip};
use dkvs_tests::{PATIENCE, eventually, free_ports};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use crate::redis_clients::applications_tier2::client_program;

/// Each client's mode, its program, and the module that this needs. The manual's lines set timeouts.
const CLIENTS: [(&str, &str, &str); 5] = [
    ("redis-py", "failover.py", "redis"),
    ("ioredis", "failover.js", "ioredis"),
    ("node-redis", "failover.js", "redis"),
    ("Predis", "failover.php", "Predis/Autoloader.php"),
    ("redis-rb", "failover.rb", "redis"),
];

/// Each test runs a dozen clients with short timeouts. Two such tests at once starve a small machine.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// The database of the manual's connection lines.
const BUNDLE: u8 = 0;

/// The group of the server that is cut off.
const GROUP: u32 = 4_242;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Killed,
    Frozen,
    CutOff,
    Removed,
}

/// Servers with a cluster key. Faults hit the first.
struct Servers {
    fleet: Fleet,
    front_ends: Vec<SocketAddr>,
    client: Client,
    directory: TempDir,
}

/// A client program that counts.
struct Counter {
    mode: String,
    key: String,
    process: Process,
}

impl Servers {
    async fn start(fault: Fault) -> Self {
        Self::start_with(fault, "").await
    }

    async fn start_with(fault: Fault, settings: &str) -> Self {
        let settings = format!("cluster_key = \"cluster.key\"\n{settings}");
        let directory = tempfile::tempdir().unwrap();
        write_key(directory.path(), &secrets());
        let count = if fault == Fault::Removed { 4 } else { 3 };
        // The worst case: clients begin at the first server, which also is the proposer of their bundle.
        let stored = numbering::keyspace(BUNDLE).unwrap().db();
        let partition = partition_of(&name_of(stored, &bundle_key(stored)));
        // The ring follows from the ports, so this takes a few tries.
        let mut fleet = loop {
            let fleet = Fleet::new(&binary("dkvs-server"), directory.path(), count, &settings);
            if fleet.ring().group(partition).owners[0].as_usize() == 0 {
                break fleet;
            }
        };
        let front_ends = fleet.configure_redis();
        if fault == Fault::CutOff {
            fleet.mark(0, GROUP);
        }
        fleet.start(&fleet.all());
        let keys = Keys::client(secrets().credential(Role::Admin, "test"));
        let endpoint = EndpointConfig { keys, ..EndpointConfig::default() };
        let config = ClientConfig { timeout: PATIENCE, endpoint, ..ClientConfig::default() };
        let client = Client::connect_with(&fleet.address(0).to_string(), config).await.unwrap();
        client.register(1, "ready").set("yes").await.unwrap();
        fleet.wait_for_votes(&client).await;
        Self { fleet, front_ends, client, directory }
    }

    /// Runs `configs/haproxy.cfg` with other ports. Returns its address too.
    async fn haproxy(&self) -> (Process, SocketAddr) {
        let address = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        let mut config = include_str!("../../../configs/haproxy.cfg").to_owned();
        for (port, new) in [6379, 6381, 6382, 6383].into_iter().zip([address].iter().chain(&self.front_ends))
        {
            let old = format!(" 127.0.0.1:{port}");
            assert!(config.contains(&old), "the file has no {old}");
            config = config.replace(&old, &format!(" {new}"));
        }
        let path = self.directory.path().join("haproxy.cfg");
        fs::write(&path, config).unwrap();
        let process = Process::spawn(Command::new("haproxy").arg("-f").arg(path), Stdio::piped());
        eventually("HAProxy to listen", async || TcpStream::connect(address).await.ok()).await;
        (process, address)
    }

    /// Starts the clients that this machine has. Without timeouts, none would leave a frozen server.
    fn counters(&self, fault: Fault, proxy: Option<SocketAddr>) -> Vec<Counter> {
        let mut keys = (0..).map(|number| format!("counter:{number}"));
        let mut start = |mode: String, program, module, addresses: &[SocketAddr]| {
            let (mut program, key) = (client_program(program, &[module])?, keys.next()?);
            program
                .args([&mode, &key, &credential(Role::Write)])
                .args(addresses.iter().map(ToString::to_string));
            Some(Counter { mode, key, process: Process::spawn(&mut program, Stdio::piped()) })
        };
        let mut counters = Vec::new();
        for (mode, program, module) in CLIENTS {
            counters.extend(start(mode.into(), program, module, &self.front_ends));
            if fault != Fault::Frozen {
                counters.extend(start(format!("{mode} at defaults"), program, module, &self.front_ends));
            }
        }
        if let Some(proxy) = proxy {
            counters.extend(start("HAProxy".into(), "failover.py", "redis", &[proxy]));
        }
        counters
    }

    fn strike(&mut self, fault: Fault) {
        let [first, second, third] = [0, 1, 2].map(|server| self.fleet.address(server));
        match fault {
            Fault::Killed => self.fleet.kill(&[0]),
            Fault::Frozen => self.fleet.pause(0),
            Fault::CutOff => {
                let rules = format!(
                    "add table inet cut; add chain inet cut out {{ type filter hook output priority 0; }}; \
                     add rule inet cut out meta skgid {GROUP} th dport {{ {}, {} }} drop; \
                     add rule inet cut out meta skgid != {GROUP} th dport {} drop",
                    second.port(),
                    third.port(),
                    first.port()
                );
                assert!(Command::new("nft").arg(rules).status().unwrap().success());
            }
            Fault::Removed => {
                let mut remove = Command::new(binary("dkvs-client"));
                remove.args(["--credential-file", "cluster.key", "--timeout", "60s", "cluster", "remove"]);
                let removed = remove.arg(first.to_string()).current_dir(&self.directory).output().unwrap();
                assert!(removed.status.success(), "{removed:?}");
            }
        }
    }

    /// Ends a client that has moved, and checks that none of its increments is lost.
    async fn judge(&self, fault: Fault, Counter { mode, key, process }: Counter) {
        let ended = process.end_with("TERM");
        assert_eq!(ended.status, Some(0), "{mode}: {ended:?}");
        let report: Value = serde_json::from_str(&ended.stdout).unwrap();
        let sums: Vec<u64> = serde_json::from_value(report["sums"].clone()).unwrap();
        let count = async || {
            let mut client = RawClient::connect(self.front_ends[1]).await;
            client.last(&format!("AUTH {}; SELECT {BUNDLE}", credential(Role::Read))).await;
            client.send(format!("GET {key}\r\n")).await;
            // In an outage, a bundle closes the connection in place of a reply.
            let reply = String::from_utf8(client.reply_bytes().await).ok()?;
            reply.lines().nth(1)?.parse::<u64>().ok()
        };
        let end = eventually("the counter", count).await;
        let is_whole = sums.is_sorted_by(|one, next| one < next) && *sums.last().unwrap() <= end;
        assert!(is_whole, "{mode} has lost an increment: {end}, {report}");
        let (gap, extra) = (&report["gap_ms"], end - sums.len() as u64);
        let errors = report["errors"].as_array().unwrap().len();
        say(format_args!(
            "{mode}, {fault:?}: longest gap {gap} ms, {extra} unacknowledged increments, {errors} errors"
        ));
    }
}

async fn clients_move_away(fault: Fault) {
    let _guard = ONE_AT_A_TIME.lock().await;
    let mut servers = Servers::start(fault).await;
    let proxy = if has_tool("haproxy", &["-v"]) { Some(servers.haproxy().await) } else { None };
    let counters = servers.counters(fault, proxy.as_ref().map(|(_, address)| *address));
    // On a busy machine, a short timeout may have sent a client to another server already.
    let is_at_first = |counter: &&Counter| {
        let line = counter.process.wait_for_log("uses 127.0.0.1:").pop().unwrap();
        line == format!("uses {}", servers.front_ends[0])
    };
    let hit: Vec<_> = counters.iter().filter(is_at_first).collect();
    assert!(!hit.is_empty() || counters.is_empty(), "no client uses the first server");
    servers.strike(fault);
    for counter in hit {
        counter.process.wait_for_log("moves to 127.0.0.1:");
    }
    for counter in counters {
        servers.judge(fault, counter).await;
    }
}

#[tokio::test]
async fn clients_leave_a_server_that_is_killed() {
    clients_move_away(Fault::Killed).await;
}

#[tokio::test]
async fn clients_leave_a_server_that_is_frozen() {
    clients_move_away(Fault::Frozen).await;
}

#[tokio::test]
async fn cluster_clients_leave_a_master_that_is_killed_or_frozen() {
    let _guard = ONE_AT_A_TIME.lock().await;
    for fault in [Fault::Killed, Fault::Frozen] {
        let mut servers = Servers::start_with(fault, "redis_cluster = true").await;
        for front_end in &servers.front_ends {
            let names_master = async || {
                let mut client = RawClient::connect(*front_end).await;
                let slots = client.last(&format!("AUTH {}; CLUSTER SLOTS", credential(Role::Read))).await;
                let master = format!("[[0, 16383, [127.0.0.1, {}, ", servers.front_ends[0].port());
                (slots.starts_with(&master) && slots.matches("127.0.0.1").count() == 3).then_some(())
            };
            eventually("the first owner to be the master of two replicas", names_master).await;
        }
        let mut subscriber = RawClient::connect(servers.front_ends[1]).await;
        subscriber.last(&format!("AUTH {}; SUBSCRIBE news", credential(Role::Read))).await;
        let mut counter = RawClient::connect(servers.front_ends[2]).await;
        let count = counter.last(&format!("AUTH {}; PUBSUB NUMSUB news", credential(Role::Read))).await;
        assert_eq!(count, "[news, 0]", "cluster clients add up the counts of all servers");

        let start = |(mode, program, module): (&str, _, _)| {
            let mut program = client_program(program, &[module])?;
            program
                .args([mode, module, &credential(Role::Write)])
                .args(servers.front_ends.iter().map(ToString::to_string));
            Some(Counter {
                mode: mode.into(),
                key: module.into(),
                process: Process::spawn(&mut program, Stdio::piped()),
            })
        };
        let clients =
            [("redis-py cluster", "failover.py", "redis"), ("ioredis cluster", "failover.js", "ioredis")];
        let counters = Vec::from_iter(clients.into_iter().filter_map(start));
        let first = format!("uses {}", servers.front_ends[0]);
        let is_at_first =
            |counter: &&Counter| counter.process.wait_for_log("uses 127.0.0.1:").contains(&first);
        let hit = Vec::from_iter(counters.iter().filter(is_at_first));
        servers.strike(fault);
        for counter in hit {
            counter.process.wait_for_log("moves to 127.0.0.1:");
        }
        for counter in counters {
            servers.judge(fault, counter).await;
        }
    }
}

#[tokio::test]
async fn clients_leave_a_server_that_is_removed() {
    clients_move_away(Fault::Removed).await;
}

#[tokio::test]
async fn clients_leave_a_server_that_is_cut_off() {
    if Sandbox::inside().is_some() {
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        return clients_move_away(Fault::CutOff).await;
    }
    let directory = tempfile::tempdir().unwrap();
    if directory.path().metadata().unwrap().uid() != 0 {
        return skip("only root can start a server in another group");
    }
    let tools = &[("unshare", "util-linux"), ("mount", "mount"), ("ip", "iproute2"), ("nft", "nftables")];
    let test = "redis_clients::failover_tier2::clients_leave_a_server_that_is_cut_off";
    let sandbox = Sandbox { test, has_network: true, tools };
    let namespaces = match sandbox.namespaces() {
        Ok(namespaces) => namespaces,
        Err(reason) => return skip(reason),
    };
    // The program may have to be built, and that may need the network.
    binary("dkvs-server");
    let _guard = ONE_AT_A_TIME.lock().await;
    let status = sandbox.run(&namespaces, directory.path(), &[], Duration::from_secs(600)).unwrap();
    assert!(status.success(), "inside: {status}");
}

#[tokio::test]
async fn haproxy_keeps_all_clients_on_one_server_and_moves_them_only_when_that_fails() {
    if !has_tool("haproxy", &["-v"]) {
        return;
    }
    let mut servers = Servers::start(Fault::Killed).await;
    let (haproxy, proxy) = servers.haproxy().await;
    let clients: Mutex<[Option<RawClient>; 6]> = Mutex::default();
    // Each client keeps its connection until that is closed.
    let all_reach = async |server: SocketAddr| {
        let mut are_there = true;
        for slot in clients.lock().await.iter_mut() {
            let mut client = match slot.take() {
                Some(client) => client,
                None => RawClient::connect(proxy).await,
            };
            let request = format!("AUTH {}\r\nCLIENT INFO\r\n", credential(Role::Read));
            let is_open = client.try_send(request).await.is_ok() && client.reply_bytes().await == b"+OK\r\n";
            let info = if is_open { client.reply_bytes().await } else { Vec::new() };
            are_there &= String::from_utf8_lossy(&info).contains(&format!(" laddr={server} "));
            *slot = (!info.is_empty()).then_some(client);
        }
        are_there.then_some(())
    };
    let [first, second] = [servers.front_ends[0], servers.front_ends[1]];
    eventually("all clients at the first server", || all_reach(first)).await;
    servers.fleet.kill(&[0]);
    eventually("all clients at the second server", || all_reach(second)).await;
    servers.fleet.start(&[0]);
    haproxy.wait_for_log("Server dkvs/dkvs1 is UP");
    // One client connects anew.
    clients.lock().await[0] = None;
    assert!(all_reach(second).await.is_some(), "a client has moved");
}

#[tokio::test]
async fn haproxy_keeps_the_last_server_though_that_takes_itself_for_cut_off() {
    if !has_tool("haproxy", &["-v"]) {
        return;
    }
    let servers = Servers::start(Fault::Frozen).await;
    servers.client.put("color", "green").w(3).await.unwrap();
    let (haproxy, address) = servers.haproxy().await;
    servers.fleet.pause(1);
    servers.fleet.pause(2);
    haproxy.wait_for_log("Server dkvs/dkvs1 is DOWN");
    let read = async || {
        let mut client = RawClient::connect(address).await;
        let commands = "PING\r\nSELECT 100\r\nDKVS.QUORUM 3 1 2\r\nGET color\r\n";
        client.send(format!("AUTH {}\r\n{commands}", credential(Role::Read))).await;
        let mut replies = Vec::new();
        for _ in 0..5 {
            replies.push(String::from_utf8(client.reply_bytes().await).unwrap());
        }
        (replies[1].starts_with("-MASTERDOWN") && replies[4].contains("green")).then_some(())
    };
    eventually("a read with R = 1", read).await;
}

#[test]
fn the_clients_connect_with_the_lines_of_the_manual() {
    let page = include_str!("../../../docs/guides/redis-failover.md");
    for (client, program, _) in CLIENTS {
        let program =
            fs::read_to_string(format!("{}/clients/{program}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let (_, section) = page.split_once(&format!("\n### {client}\n")).unwrap();
        let block = section.split("```").nth(1).unwrap();
        let lines: Vec<&str> = block.lines().skip(1).map(str::trim).collect();
        let program: Vec<&str> = program.lines().map(str::trim).collect();
        assert!(program.windows(lines.len()).any(|window| window == lines), "{client} lacks:\n{block}");
    }
}
