//! Redis clients that read their replies late, or never.

use std::sync::Arc;

use dkvs::ClientConfig;
use dkvs_metrics::{Source, Value};
use dkvs_redis::{Config, Metrics};
use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

const MIB: usize = 1 << 20;

async fn open(cluster: &Cluster, reply_bytes_max: usize) -> (RedisFrontEnd, Arc<Metrics>) {
    let client = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let config = Config { reply_bytes_max, ..Config::default() };
    let metrics = config.metrics.clone();
    (RedisFrontEnd::open_with(cluster, client, config).await, metrics)
}

/// A connection whose buffers in the kernel do not grow.
async fn connect(front_end: &RedisFrontEnd) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(128 << 10).unwrap();
    socket.set_send_buffer_size(128 << 10).unwrap();
    socket.connect(front_end.address()).await.unwrap()
}

fn metric(metrics: &Metrics, name: &str) -> f64 {
    let value = metrics.metrics().into_iter().find(|metric| metric.name == name).unwrap().value;
    let (Value::Gauge(number) | Value::Counter(number)) = value else { panic!("{name} is no number") };
    number
}

/// Requests of about 48 MB, which is more than sockets hold, and their replies.
fn long_pipeline() -> (String, String) {
    let values = (0..6_000).map(|number| format!("$8000\r\n{}{number:04}\r\n", "v".repeat(7_996)));
    values.map(|value| (format!("*2\r\n$4\r\nECHO\r\n{value}"), value)).unzip()
}

#[tokio::test]
async fn a_client_may_send_a_whole_pipeline_before_it_reads() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let (front_end, metrics) = open(&cluster, 512 * MIB).await;
    let (mut client, (requests, expected)) = (connect(&front_end).await, long_pipeline());
    timeout(PATIENCE, client.write_all(requests.as_bytes())).await.expect("the server reads on").unwrap();
    client.shutdown().await.unwrap();
    let mut replies = String::new();
    client.read_to_string(&mut replies).await.unwrap();
    assert!(replies == expected, "{} of {} bytes have come", replies.len(), expected.len());
    assert_eq!(metric(&metrics, "redis_reply_bytes"), 0.0);
}

#[tokio::test]
async fn a_pipeline_beyond_the_budget_works_for_a_client_that_reads() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let (front_end, _) = open(&cluster, 2 * MIB).await;
    let (mut client, (requests, expected)) = (connect(&front_end).await, long_pipeline());
    let ((mut reader, mut writer), mut replies) = (client.split(), vec![0; expected.len()]);
    tokio::try_join!(writer.write_all(requests.as_bytes()), reader.read_exact(&mut replies)).unwrap();
    assert!(replies == expected.as_bytes());
}

#[tokio::test]
async fn clients_that_do_not_read_give_way_to_those_that_do() {
    tokio::join!(give_way(100), give_way(101));
}

async fn give_way(db: u8) {
    let cluster = Cluster::start(Plan::of(1)).await;
    let (front_end, metrics) = open(&cluster, 24 * MIB).await;
    let (mut reader, value) = (front_end.connect().await, "v".repeat(MIB));
    reader
        .send(format!("SELECT {db}\r\nSET short v\r\n*3\r\n$3\r\nSET\r\n$4\r\nlong\r\n${MIB}\r\n{value}\r\n"))
        .await;
    for _ in 0..3 {
        assert_eq!(reader.reply().await, "OK");
    }
    let mut stalled = Vec::new();
    for _ in 0..4 {
        let mut client = connect(&front_end).await;
        client.write_all(format!("SELECT {db}\r\nMGET{}\r\n", " long".repeat(20)).as_bytes()).await.unwrap();
        stalled.push(client);
    }
    assert_eq!(reader.ask("GET short").await, "v");
    let is_evicted = || metric(&metrics, "redis_evicted_clients") >= 3.0;
    eventually("three evictions", || async { is_evicted().then_some(()) }).await;
    assert!(reader.ask("GET long").await == value);
    drop(stalled);
    let is_free = || metric(&metrics, "redis_reply_bytes") == 0.0;
    eventually("a free budget", || async { is_free().then_some(()) }).await;
}
