//! Redis clients go on when their server is killed or frozen, through Sentinel or through `configs/haproxy.cfg`.
//!
//! `clients/failover.py` and `failover.js` take a mode, a key, a credential and addresses, and increment the key. They
//! log `uses ADDRESS` once they are under way. At SIGTERM they print JSON: the acknowledged `sums`, the `errors` that
//! their library let through, and the longest time between two sums, `gap_ms`. The tests show that time but put no
//! tight limit on it, since it depends on the machine's load.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use dkvs::{Client, ClientConfig, EndpointConfig};
use dkvs_auth::{Keys, Role};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::many::key;
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::tools::{has_tool, say};
use dkvs_tests::{PATIENCE, eventually, eventually_within, free_ports};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::redis_applications::client_program;

/// A client has gone on if it adds so much after the fault.
const INCREMENTS: u64 = 30;

const LOOK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Frozen,
}

/// Three servers with a cluster key.
struct Servers {
    fleet: Fleet,
    front_ends: Vec<SocketAddr>,
    client: Client,
    directory: TempDir,
}

impl Servers {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        write_key(directory.path(), &secrets());
        let mut fleet =
            Fleet::new(&binary("dkvs-server"), directory.path(), 3, "cluster_key = \"cluster.key\"");
        let front_ends = fleet.configure_redis();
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
        let mut config = include_str!("../../configs/haproxy.cfg").to_owned();
        for (port, new) in [6379, 6381, 6382, 6383].into_iter().zip([address].iter().chain(&self.front_ends))
        {
            let old = format!("127.0.0.1:{port}\n");
            assert!(config.contains(&old), "the file has no {old}");
            config = config.replace(&old, &format!("{new}\n"));
        }
        let path = self.directory.path().join("haproxy.cfg");
        fs::write(&path, config).unwrap();
        let process = Process::spawn(Command::new("haproxy").arg("-f").arg(path), Stdio::null());
        eventually("HAProxy to listen", async || TcpStream::connect(address).await.ok()).await;
        (process, address)
    }

    /// Lets a program count, and takes its server away.
    async fn survives(mut self, fault: Fault, name: &str, mut program: Command, addresses: &[SocketAddr]) {
        // The worst case: clients begin at the first server, which also is the proposer of this key.
        let is_at_first = |key: &String| self.client.register_owners(key.as_bytes())[0].as_usize() == 0;
        let counter = (0..).map(key).find(is_at_first).unwrap();
        program.args([&counter, &credential(Role::Write)]).args(addresses.iter().map(ToString::to_string));
        let program = Process::spawn(&mut program, Stdio::piped());
        let line = program.wait_for_log("uses 127.0.0.1:").pop().unwrap();
        let server = self.front_ends.iter().position(|address| line == format!("uses {address}")).unwrap();
        match fault {
            Fault::Killed => self.fleet.kill(&[server]),
            Fault::Frozen => self.fleet.pause(server),
        }

        let count = async || {
            let found = self.client.register(1, counter.clone()).get().await.ok()??;
            str::from_utf8(&found.value).ok()?.parse::<u64>().ok()
        };
        // Reads of the test would compete with the client, so it asks only now and then.
        let has_reached = async |goal| {
            tokio::time::sleep(LOOK_INTERVAL).await;
            count().await.filter(|&count| count >= goal)
        };
        let at_fault = eventually("the counter", || has_reached(1)).await;
        eventually_within(2 * PATIENCE, "the client to go on", || has_reached(at_fault + INCREMENTS)).await;
        let ended = program.end_with("TERM");
        assert_eq!(ended.status, Some(0), "{ended:?}");

        let report: Value = serde_json::from_str(&ended.stdout).unwrap();
        let sums: Vec<u64> = serde_json::from_value(report["sums"].clone()).unwrap();
        let (last, end) = (*sums.last().unwrap(), eventually("the counter", count).await);
        assert!(last > at_fault, "nothing was acknowledged after {at_fault}: {report}");
        assert!(
            sums.is_sorted_by(|one, next| one < next) && last <= end,
            "an increment is lost: {end}, {report}"
        );
        let (gap, errors, extra) = (&report["gap_ms"], &report["errors"], end - sums.len() as u64);
        say(format_args!(
            "{name}, {fault:?}: longest gap {gap} ms, {extra} unacknowledged increments, errors {errors}"
        ));
    }
}

async fn survives_through_sentinel(fault: Fault, name: &str, program: &str, module: &str) {
    let Some(mut program) = client_program(program, &[module]) else { return };
    program.arg(name);
    let servers = Servers::start().await;
    let sentinels = servers.front_ends.clone();
    servers.survives(fault, name, program, &sentinels).await;
}

#[tokio::test]
async fn redis_py_survives_the_loss_of_its_server() {
    for fault in [Fault::Killed, Fault::Frozen] {
        survives_through_sentinel(fault, "redis-py", "failover.py", "redis").await;
    }
}

#[tokio::test]
async fn ioredis_survives_the_loss_of_its_server() {
    for fault in [Fault::Killed, Fault::Frozen] {
        survives_through_sentinel(fault, "ioredis", "failover.js", "ioredis").await;
    }
}

#[tokio::test]
async fn node_redis_survives_the_loss_of_its_server() {
    for fault in [Fault::Killed, Fault::Frozen] {
        survives_through_sentinel(fault, "node-redis", "failover.js", "redis").await;
    }
}

#[tokio::test]
async fn a_plain_client_behind_haproxy_survives_the_loss_of_its_server() {
    if !has_tool("haproxy", &["-v"]) {
        return;
    }
    for fault in [Fault::Killed, Fault::Frozen] {
        let Some(mut program) = client_program("failover.py", &["redis"]) else { return };
        program.arg("haproxy");
        let servers = Servers::start().await;
        let (_haproxy, address) = servers.haproxy().await;
        servers.survives(fault, "HAProxy", program, &[address]).await;
    }
}

#[test]
fn the_clients_connect_with_the_lines_of_the_manual() {
    let page = include_str!("../../docs/redis-failover.md");
    let (python, node) = (include_str!("../clients/failover.py"), include_str!("../clients/failover.js"));
    for (client, program) in [("redis-py", python), ("ioredis", node), ("node-redis", node)] {
        let (_, section) = page.split_once(&format!("\n### {client}\n")).unwrap();
        let block = section.split("```").nth(1).unwrap();
        let lines: Vec<&str> = block.lines().skip(1).map(str::trim).collect();
        let program: Vec<&str> = program.lines().map(str::trim).collect();
        assert!(program.windows(lines.len()).any(|window| window == lines), "{client} lacks:\n{block}");
    }
}
