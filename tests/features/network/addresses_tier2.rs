//! Real servers on machines with several addresses, or with a small MTU. Each test has a network of its own, so
//! ports are free, and no other machine reaches a server that listens on all addresses.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Ring, ServerList, ServerName};
use dkvs_core::ring::servers::ServerEntry;
use dkvs_net::{EndpointConfig, Port};
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::skip;
use dkvs_tests::{PATIENCE, eventually};
use futures::future::try_join_all;

/// Longest time of a whole test on a slow machine.
const TIME_MAX: Duration = Duration::from_secs(300);

/// Runs a test in a network that has only loopback.
fn in_own_network(test: &'static str, inside: impl AsyncFnOnce(&Path)) {
    if let Some(directory) = Sandbox::inside() {
        ip("link set lo up");
        return tokio::runtime::Runtime::new().unwrap().block_on(inside(&directory));
    }
    let tools = &[("unshare", "util-linux"), ("mount", "mount"), ("ip", "iproute2")];
    let sandbox = Sandbox { test, has_network: true, tools };
    let namespaces = match sandbox.namespaces() {
        Ok(namespaces) => namespaces,
        Err(reason) => return skip(reason),
    };
    // The programs may have to be built, and that may need the network.
    binary("dkvs-server");
    let directory = RunDirectory::new("networks", rand::random());
    let status = sandbox.run(&namespaces, directory.path(), &[], TIME_MAX).unwrap();
    assert!(status.success(), "inside: {status}");
}

fn ip(arguments: &str) {
    assert!(Command::new("ip").args(arguments.split(' ')).status().unwrap().success(), "ip {arguments}");
}

/// A client that waits for the first server that it asks.
fn config() -> ClientConfig {
    ClientConfig { timeout: PATIENCE, silence_max: PATIENCE, ..ClientConfig::default() }
}

/// Writes and reads values of these lengths at the same time, each with all three servers.
async fn write_and_read(
    client: &Client,
    lengths: impl IntoIterator<Item = usize>,
) -> Result<(), dkvs::Error> {
    let one = async |len: usize| {
        let (key, value) = (format!("key {len}"), Bytes::from(vec![b'v'; len]));
        client.put(key.clone(), value.clone()).w(3).await?;
        assert_eq!(client.get(key).r(3).await?.latest(), Some(&value));
        Ok(())
    };
    try_join_all(lengths.into_iter().map(one)).await.map(drop)
}

/// Three servers listen on `wildcard`, and are named by `hosts`. The client has the first of these addresses, so the
/// kernel would send all answers from that one.
async fn wildcard_servers_answer(directory: &Path, wildcard: &str, hosts: [&str; 3]) {
    let address = |(host, port): (&str, u16)| SocketAddr::new(host.parse::<IpAddr>().unwrap(), port);
    let addresses: Vec<SocketAddr> = hosts.into_iter().zip(7_001..).map(address).collect();
    let lines: Vec<String> = addresses.iter().map(|it| format!("{} {} 16\n", it.ip(), it.port())).collect();
    std::fs::write(directory.join("servers.txt"), lines.concat()).unwrap();
    let start = |address: &SocketAddr| {
        let port = address.port();
        let settings = format!(
            "listen = \"{wildcard}:{port}\"\nadvertise = \"{address}\"\n\
             ring_file = \"servers.txt\"\ndata_dir = \"{port}\"\n"
        );
        let file = format!("{port}.toml");
        std::fs::write(directory.join(&file), settings).unwrap();
        Process::server(directory, &["--config", &file, "--insecure"])
    };
    let _servers: Vec<Process> = addresses.iter().map(start).collect();

    let entry =
        |it: &SocketAddr| ServerEntry::new(ServerName::new(&it.ip().to_string(), it.port()).unwrap(), 16);
    let ring = Ring::new(ServerList::new(addresses.iter().map(entry).collect()).unwrap());
    let port = Port::bind(SocketAddr::new(addresses[0].ip(), 0)).unwrap();
    let client = Client::with_socket(port, ring, addresses, None, config()).unwrap();
    for server in client.ring().servers().indices() {
        client.status(server).await.unwrap();
    }
    // The answer to a put waits for the disk and for other servers, so it leaves in a later tick.
    write_and_read(&client, (0..20).chain([5_000, 100_000])).await.unwrap();
}

const IPV4_HOSTS: [&str; 3] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];

#[test]
fn ipv4_servers_answer_from_the_address_that_was_asked() {
    in_own_network(
        "network::addresses_tier2::ipv4_servers_answer_from_the_address_that_was_asked",
        async |directory| {
            wildcard_servers_answer(directory, "0.0.0.0", IPV4_HOSTS).await;
        },
    );
}

#[test]
fn dual_stack_servers_answer_from_the_address_that_was_asked() {
    in_own_network(
        "network::addresses_tier2::dual_stack_servers_answer_from_the_address_that_was_asked",
        async |directory| {
            wildcard_servers_answer(directory, "[::]", IPV4_HOSTS).await;
        },
    );
}

#[test]
fn ipv6_servers_answer_from_the_address_that_was_asked() {
    in_own_network(
        "network::addresses_tier2::ipv6_servers_answer_from_the_address_that_was_asked",
        async |directory| {
            let hosts = ["fd00::1", "fd00::2", "fd00::3"];
            hosts.iter().for_each(|host| ip(&format!("address add {host}/128 dev lo nodad")));
            wildcard_servers_answer(directory, "[::]", hosts).await;
        },
    );
}

#[test]
fn datagrams_above_the_mtu_lose_no_message() {
    in_own_network("network::addresses_tier2::datagrams_above_the_mtu_lose_no_message", async |directory| {
        ip("link set lo mtu 1400");
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 3, "datagram_len_max = 65507");
        fleet.start(&fleet.all());
        let endpoint = EndpointConfig { datagram_len_max: 65_507, ..EndpointConfig::default() };
        let client = fleet.client(ClientConfig { endpoint, ..config() }).await;
        // The second MTU is too small for the default length, too.
        for mtu in [1_400, 600] {
            ip(&format!("link set lo mtu {mtu}"));
            // Short messages share datagrams, so they meet the limit as well.
            write_and_read(&client, (100..150).chain([1_000, 2_000, 20_000, 60_000])).await.unwrap();
        }
        for server in fleet.all() {
            let warnings = || fleet.log_since(server, 0).matches("exceeds the path MTU").count();
            eventually("the warning", async || (warnings() > 0).then_some(())).await;
            assert_eq!(warnings(), 1);
        }
    });
}

/// The ends of established TCP connections to these ports or from them: whether each has a keepalive timer.
fn keepalive_timers(ports: &[u16]) -> Vec<bool> {
    let is_ours = |end: &str| ports.iter().any(|port| end.ends_with(&format!(":{port:04X}")));
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let established = rows.filter(|row| row[3] == "01" && (is_ours(row[1]) || is_ours(row[2])));
    established.map(|row| row[5].starts_with("02:")).collect()
}

#[test]
fn both_ends_of_a_connection_have_keepalive() {
    in_own_network("network::addresses_tier2::both_ends_of_a_connection_have_keepalive", async |directory| {
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 3, "");
        fleet.start(&fleet.all());
        let client = fleet.client(config()).await;
        write_and_read(&client, [5_000]).await.unwrap();
        let ports: Vec<u16> = fleet.all().into_iter().map(|server| fleet.address(server).port()).collect();
        // The retransmission timer shows until all bytes are acknowledged.
        let all_have_it = async || {
            let timers = keepalive_timers(&ports);
            (timers.len() >= 6 && !timers.contains(&false)).then_some(())
        };
        eventually("keepalive timers", all_have_it).await;
    });
}
