//! One of three real servers freezes while requests are under way. Their values are long, so they travel by TCP.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Once};

use bytes::Bytes;
use dkvs::{Client, ClientConfig};
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_core::ring::position::Partition;
use dkvs_net::{Port, Socket};
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, SILENCE_MAX};
use futures::future::try_join_all;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

/// More than a client has connections to one server, so some requests wait for one.
const AT_ONCE: usize = 12;

/// A client's port that freezes the first server to which it connects. That server has just answered by datagram.
struct FreezingPort {
    port: Port,
    fleet: Arc<Mutex<Fleet>>,
    frozen: Arc<Once>,
}

impl Socket for FreezingPort {
    type Stream = TcpStream;

    fn local_addr(&self) -> SocketAddr {
        self.port.local_addr()
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        self.port.send(to, bytes, segment_len)
    }

    async fn readable(&self) -> io::Result<()> {
        self.port.readable().await
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        self.port.try_recv(each)
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        self.frozen.call_once(|| {
            let fleet = self.fleet.lock().unwrap();
            fleet.pause(fleet.all().into_iter().find(|&server| fleet.address(server) == to).unwrap());
        });
        self.port.connect(to).await
    }

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.port.accept().await
    }
}

fn long_value() -> Bytes {
    vec![b'v'; 20_000].into()
}

/// Gives these keys a long value on all servers. Then runs `requests` with a client that freezes a server.
async fn freezing(keys: &[&str], requests: impl AsyncFnOnce(Client)) {
    let directory = RunDirectory::new("frozen", rand::random());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "durability = \"memory\"");
    fleet.start(&fleet.all());
    let config = ClientConfig { timeout: PATIENCE, silence_max: PATIENCE, ..ClientConfig::default() };
    let writer = fleet.client(config.clone()).await;
    for key in keys {
        writer.put(key.to_string(), long_value()).w(3).await.unwrap();
    }
    let addresses: Vec<SocketAddr> = fleet.all().into_iter().map(|server| fleet.address(server)).collect();
    let (ring, frozen, fleet) = (fleet.ring(), Arc::new(Once::new()), Arc::new(Mutex::new(fleet)));
    let port = Port::for_calls(&addresses).unwrap();
    let port = FreezingPort { port, fleet: fleet.clone(), frozen: frozen.clone() };
    let config = ClientConfig { silence_max: 2 * SILENCE_MAX, ..config };
    requests(Client::with_socket(port, ring, addresses, None, config).unwrap()).await;
    assert!(frozen.is_completed(), "no request took TCP");
    fleet.lock().unwrap().kill(&[0, 1, 2]);
}

#[tokio::test]
async fn long_gets_ask_another_owner() {
    freezing(&["k"], async |client| {
        let got = try_join_all((0..AT_ONCE).map(|_| client.get("k").into_future())).await.unwrap();
        assert!(got.iter().all(|got| got.latest() == Some(&long_value())));
    })
    .await;
}

/// A sloppy get always has a coordinator.
#[tokio::test]
async fn long_gets_ask_another_coordinator() {
    freezing(&["k"], async |client| {
        assert!(client.get("k").sloppy(true).await.unwrap().latest() == Some(&long_value()));
    })
    .await;
}

#[tokio::test]
async fn long_listings_ask_another_owner() {
    let key = "k".repeat(2_000);
    freezing(&[&key], async |client| {
        assert_eq!(client.keys(Partition::new(0), 1_000).await.unwrap().keys, [key.as_str()]);
    })
    .await;
}

#[tokio::test]
async fn redis_reads_of_long_values_ask_another_owner() {
    freezing(&["a", "b", "c"], async |client| {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
        tokio::spawn(dkvs_redis::serve(listener, client, dkvs_redis::Config::default(), stop.clone()));
        let _stop = stop.drop_guard();
        let mut redis = RawClient::select(address, QUORUM_KEYS).await;
        redis.send("GET a\r\nMGET a b c\r\n").await;
        for values in [1, 3] {
            let reply = redis.reply_bytes().await;
            assert!(reply.len() > values * long_value().len(), "{}", String::from_utf8_lossy(&reply));
        }
    })
    .await;
}

#[tokio::test]
async fn long_puts_that_were_not_sent_go_to_another_owner() {
    freezing(&[], async |client| {
        try_join_all((0..AT_ONCE).map(|_| client.put("k", long_value()).into_future())).await.unwrap();
    })
    .await;
}
