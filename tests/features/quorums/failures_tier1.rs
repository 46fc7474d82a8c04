//! Failures on real sockets: silent and restarted servers, addresses that change, and firewalls.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Error, Liveness, Peer, QuorumKind, Ring, ServerList};
use dkvs_auth::Keys;
use dkvs_core::ring::servers::ServerEntry;
use dkvs_net::Port;
use dkvs_net::scripted::{Heard, Scripted};
use dkvs_proto::frame::Frame;
use dkvs_proto::message::client::{ClientAnswer, Failure};
use dkvs_proto::message::{Answer, Refusal};
use dkvs_testkit::faults::Faults;
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually, name};
use tokio::net::UdpSocket;
use tokio::time::Instant;

/// A silent server takes a part of the client's time, not all of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_connects_to_the_first_of_several_servers_that_answers() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let up = cluster.address(cluster.servers()[0]);
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap();
    let config = |timeout| ClientConfig { timeout, ..ClientConfig::default() };
    let start = Instant::now();
    let client = Client::connect_with(&format!("{silent}, {silent},{up}"), config(PATIENCE)).await.unwrap();
    assert_eq!(client.ring().id(), cluster.ring().id());
    assert!(start.elapsed() < PATIENCE / 2);

    let nobody = format!("{silent},nowhere.invalid:1");
    let error = Client::connect_with(&nobody, config(Duration::from_millis(100))).await.unwrap_err();
    let Error::Unavailable(report) = &error else { panic!("{error:?}") };
    let mut asked: Vec<_> = report.owners.iter().map(|(server, _)| server.to_string()).collect();
    asked.sort();
    assert_eq!(asked, [&*silent.to_string(), "nowhere.invalid:1"], "{error}");
    for text in ["", "127.0.0.1", "127.0.0.1:1,", "127.0.0.1:1,nowhere"] {
        assert!(matches!(Client::connect(text).await, Err(Error::Usage(_))), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_may_lose_its_address_and_return_under_another() {
    let entry = |number| ServerEntry::new(name(&format!("server-{number}.test"), 1234), 16);
    let mut cluster = Cluster::start(Plan::with((1..=3).map(entry).collect())).await;
    // A request to a missing server takes this long.
    let timeout = Duration::from_secs(1);
    let config = ClientConfig { timeout, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let before = cluster.client_with(config.clone()).await;
    let [moving, steady, restarted] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    before.put("k", "1").w(3).timeout(PATIENCE).await.unwrap();

    cluster.remove(moving);
    // Servers and clients that start now do not find this server.
    cluster.kill(restarted);
    cluster.restart(restarted).await;
    let after = cluster.client_with(config).await;
    let error = after.status(moving).await.unwrap_err().to_string();
    assert!(error.contains("no address for server-") && error.ends_with(".test: nobody knows it"), "{error}");
    for (client, value) in [(&before, "2"), (&after, "3")] {
        client.put("k", value).w(2).timeout(PATIENCE).await.unwrap();
        assert_eq!(client.get("k").r(2).timeout(PATIENCE).await.unwrap().latest().unwrap(), value);
    }

    cluster.restart_elsewhere(moving).await;
    for client in [&before, &after] {
        eventually("the client to find the server", || async { client.status(moving).await.ok() }).await;
    }
    for server in [steady, restarted] {
        eventually("the other servers to find it", || async {
            let peers = after.status(server).await.ok()?.peers;
            peers.iter().all(|peer| peer.liveness == Liveness::Up).then_some(())
        })
        .await;
    }
    after.put("k", "4").w(3).timeout(PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_name_leads_to_another_is_down_until_it_calls() {
    let entry = |number| ServerEntry::new(name(&format!("server-{number}.test"), 1234), 16);
    let mut cluster = Cluster::start(Plan::with((1..=3).map(entry).collect())).await;
    let [moving, steady, other] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(moving);
    cluster.mislead(moving, cluster.address(other));
    let client = cluster.client().await;
    let taken = "another server has taken over its address";
    assert!(client.status(moving).await.unwrap_err().to_string().ends_with(taken));
    assert!(client.explain(moving, "k").await.unwrap_err().to_string().ends_with(taken));
    assert!(client.health(PATIENCE).await.1[moving.as_usize()].health.is_err());
    let seen =
        async || client.status(steady).await.ok()?.peers.into_iter().find(|peer| peer.server == moving);
    eventually("a peer to notice", async || seen().await.filter(|peer| peer.reason.contains(taken))).await;

    cluster.restart_behind_stale_name(moving, cluster.address(other)).await;
    let is_up = |peer: &Peer| peer.liveness == Liveness::Up;
    eventually("a peer to find it", async || seen().await.filter(is_up)).await;
}

#[tokio::test]
async fn with_all_servers_down_a_read_is_unavailable_and_a_write_unknown() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let config = || ClientConfig { timeout: Duration::from_millis(500), ..ClientConfig::default() };
    let client = cluster.client_with(config()).await;
    client.put("k", "before").timeout(PATIENCE).await.unwrap();
    cluster.servers().into_iter().for_each(|server| cluster.kill(server));
    let error = client.get("k").await.unwrap_err();
    assert!(
        matches!(&error, Error::Unavailable(report) if report.kind == QuorumKind::Coordinator),
        "{error}"
    );
    let error = client.put("k", "v").await.unwrap_err();
    assert!(
        !error.nothing_was_written(),
        "a datagram may have reached a server just before it died: {error}"
    );
    let error = cluster.client_with(config()).await.put("k", "v").await.unwrap_err();
    assert!(error.nothing_was_written(), "a client sends nothing before a server has greeted it: {error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_put_survives_the_restart_of_every_server() {
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let client = cluster.client().await;
    for i in 0..50 {
        client.put(format!("k{i}"), format!("v{i}")).await.unwrap();
    }
    client.delete("k7").await.unwrap();
    for server in cluster.servers() {
        cluster.kill(server);
    }
    for server in cluster.servers() {
        cluster.restart(server).await;
    }
    for i in 0..50 {
        let expected = (i != 7).then(|| Bytes::from(format!("v{i}")));
        assert_eq!(client.get(format!("k{i}")).await.unwrap().value().unwrap(), expected.as_ref(), "k{i}");
    }
}

/// A restarted server refuses a repeated put. Its process before the restart may have executed the put. So
/// the outcome is unknown. Another server is asked only if this one is unable, and then the put counts as repeated.
#[tokio::test]
async fn a_put_that_a_restarted_server_refuses_may_have_been_executed_before() {
    for refusal in [Refusal::Storage("a bad sector".into()), Refusal::Invalid("so it seems".into())] {
        let servers =
            [UdpSocket::bind("127.0.0.1:0").await.unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap()];
        let addresses = servers.each_ref().map(|server| server.local_addr().unwrap());
        let entry = |address: &SocketAddr| ServerEntry::new(name("127.0.0.1", address.port()), 16);
        let ring = Ring::new(ServerList::new(addresses.iter().map(entry).collect()).unwrap());
        let owner = ring.owners_of_key(b"k", 1)[0].as_usize();
        let (server, other) = (&servers[owner], &servers[1 - owner]);
        let port = Port::for_calls(&addresses).unwrap();
        let client =
            Client::with_socket(port, ring, addresses.to_vec(), None, ClientConfig::default()).unwrap();
        let put = tokio::spawn(client.put("k", "v").n(1).w(1).into_future());
        // The process before is silent, and the process after it refuses.
        let mut processes = vec![Scripted::new(Keys::open(), 2), Scripted::new(Keys::open(), 1)];
        let mut process = processes.pop().unwrap();
        let error = loop {
            let mut buffer = vec![0; 2_048];
            let (len, from) = server.recv_from(&mut buffer).await.unwrap();
            let messages = match process.hears(from, &buffer[..len]) {
                Heard::Hello(answer) => {
                    server.send_to(&answer, from).await.unwrap();
                    continue;
                }
                Heard::Messages(messages) => messages,
                Heard::Answer | Heard::Nothing => continue,
            };
            let Some(asked) = messages.first() else { continue };
            if let Some(next) = processes.pop() {
                process = next;
                continue;
            }
            let failed = ClientAnswer::Failed(Failure::Refused(refusal.clone()));
            let (kind, body) = Answer::Client(failed).encode();
            let refused = process.says(from, 0, &[Frame::answer(kind, asked.id, &body)]).unwrap();
            server.send_to(&refused, from).await.unwrap();
            break put.await.unwrap().unwrap_err();
        };
        assert!(matches!(error, Error::Unknown(_)), "{error}");
        let is_asked = other.try_recv(&mut [0; 2_048]).is_ok();
        assert_eq!(is_asked, matches!(refusal, Refusal::Storage(_)), "after {refusal:?}");
    }
}

/// Pings and short values still work, so the servers seem healthy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_firewall_that_stops_tcp_is_named_by_errors_and_by_status() {
    let faults = Faults { blocks_streams: true, ..Faults::default() };
    let cluster = Cluster::start(Plan { faults, ..Plan::of(3) }).await;
    let long = vec![0; 2_000];
    let blocked = cluster.client().await;
    blocked.put("k", "short").w(3).await.unwrap();
    let error = blocked.put("k", long.clone()).await.unwrap_err();
    assert!(error.nothing_was_written(), "{error}");
    let port = cluster.address(cluster.owners("k", 1)[0]).port();
    let expected = format!("answers by UDP but not by TCP port {port}: is a firewall in between?");
    assert!(error.to_string().contains(&expected), "{error}");

    // The client reaches all servers, but the servers do not reach each other.
    let addresses: Vec<_> = cluster.servers().into_iter().map(|server| cluster.address(server)).collect();
    let socket = Port::for_calls(&addresses).unwrap();
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = Client::with_socket(socket, (**cluster.ring()).clone(), addresses, None, config).unwrap();
    let error = client.put("k", long).w(3).await.unwrap_err();
    assert!(error.to_string().contains("answers by UDP but not by TCP port "), "{error}");
    // The put fails as soon as one owner cannot take it. The server notices the other one a little later.
    eventually("both other servers to be down, as the firewall stops TCP", async || {
        let status = client.status(cluster.owners("k", 1)[0]).await.unwrap();
        let is_named =
            |peer: &Peer| peer.liveness == Liveness::Down && peer.reason.contains("not by TCP port");
        status.peers.iter().all(is_named).then_some(())
    })
    .await;

    // A short request with a long answer.
    client.put("k", vec![0; 2_000]).n(1).w(1).await.unwrap();
    let error = blocked.get("k").n(1).r(1).await.unwrap_err();
    assert!(error.to_string().contains("answers by UDP but not by TCP port "), "{error}");
}
