//! Values that are too long for a datagram travel by TCP, between real servers and clients. TCP may deliver a
//! request long after it was sent.

use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ClientConfig};
use dkvs_tests::eventually;
use dkvs_tests::fleet::RunDirectory;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::long_values::helpers::{config, first_owner, servers};

async fn read_all(client: &Client, key: &'static str, r: usize) -> Vec<Option<Bytes>> {
    let read = || async { client.get(key).n(3).r(r).await.ok() };
    eventually("all owners to answer", read).await.siblings().to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_put_that_a_stopped_server_finds_later_replaces_nothing() {
    let directory = RunDirectory::new("late_put", rand::random());
    let fleet = servers(&directory, "");
    let client = fleet.client(config()).await;
    let (old, new) = (Bytes::from(vec![b'1'; 2_000]), Bytes::from(vec![b'2'; 2_000]));
    for round in 0..3 {
        let key = ["first", "second", "third"][round];
        let stopped = first_owner(&fleet, key);
        // Like other clients at work, this one has a connection and a channel.
        client.put(key, "before").await.unwrap();
        client.put(key, vec![b'0'; 2_000]).await.unwrap();
        fleet.pause(stopped);
        let given_up = fleet.client(ClientConfig { timeout: Duration::from_secs(1), ..config() }).await;
        let _ = given_up.put(key, old.clone()).await;
        client.put(key, old.clone()).await.expect("two owners are enough for a long put");
        client.put(key, new.clone()).await.unwrap();
        fleet.signal(stopped, "CONT");
        let alone = fleet.client_of(stopped, config()).await;
        // After this put, the server has received all data that waited for it.
        alone.put("fence", vec![0; 2_000]).await.unwrap();
        for r in [3, 1] {
            assert_eq!(read_all(&alone, key, r).await, [Some(new.clone())], "round {round}, r = {r}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_who_announce_long_requests_or_say_nothing_do_not_keep_others_out() {
    use dkvs_auth::Keys;
    use dkvs_net::scripted::Scripted;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;

    let directory = RunDirectory::new("silent_strangers", rand::random());
    let fleet = servers(&directory, "streams_max = 16");
    let client = fleet.client(config()).await;
    let (mut strangers, mut busy_strangers) = (Vec::new(), Vec::new());
    for server in fleet.all() {
        for _ in 0..20 {
            strangers.push(TcpStream::connect(fleet.address(server)).await.unwrap());
        }
        for session in 1..=6_u64 {
            // A server with too many connections may close one that has not said anything yet.
            let mut stranger = loop {
                let stranger = TcpStream::connect(fleet.address(server)).await.unwrap();
                if let Ok(stranger) = Scripted::new(Keys::open(), session).connect(stranger).await {
                    break stranger;
                }
            };
            // Announces a client's request of 200 MB, and then sends almost nothing.
            let mut bytes = vec![dkvs_proto::frame::Kind::ClientRequest as u8];
            bytes.extend(session.to_be_bytes());
            bytes.extend(200_000_000_u32.to_be_bytes());
            bytes.extend([0; 100]);
            // It may also close this one now, to free a slot for others.
            let _ = stranger.write_all(&bytes).await;
            let _ = stranger.flush().await;
            busy_strangers.push(stranger);
        }
    }
    // A server closes a silent connection after 30 s. This must take far less.
    let patient = Duration::from_secs(10);
    let puts: FuturesUnordered<_> = (0..10)
        .map(|i| client.put(format!("key {i}"), vec![0; 100_000]).w(3).timeout(patient).into_future())
        .collect();
    let results: Vec<_> = puts.collect().await;
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}
