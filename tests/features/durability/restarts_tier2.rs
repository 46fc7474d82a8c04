//! What becomes of the requests that cross the orderly stop of a real server.

use dkvs_tests::eventually;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::fleet_with_front_ends;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::datacenters::helpers::until;
use crate::durability::restarts_helpers::{HttpClient, HttpConnection};

#[tokio::test]
async fn a_request_that_crosses_the_close_of_its_connection_learns_that_nothing_was_written() {
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, http) = fleet_with_front_ends(directory.path(), "");
    let get = || dkvs_tests::http::http(http[1], "GET /v2/keys/k", &[], b"").status.to_string();
    until("404", get);
    let mut connection = HttpConnection::open(http[0]).await.unwrap();
    assert!(!connection.ask("GET /health", "").await.is_last);

    assert!(fleet.terminate(0).success());
    let response = connection.ask("PUT /v2/keys/k?overwrite", "v").await;
    assert!(response.says_stopping() && response.is_last, "{response:?}");
    assert_eq!(get(), "404");
}

#[tokio::test]
async fn a_stop_refuses_new_connections_and_finishes_a_request_that_has_begun() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, http) = fleet_with_front_ends(directory.path(), "");
    until("404", || dkvs_tests::http::http(http[0], "GET /v2/keys/k", &[], b"").status.to_string());
    let HttpConnection(mut stream) = HttpConnection::open(http[0]).await.unwrap();
    let head = "PUT /v2/keys/k?overwrite HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n\
                content-length: 1\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_line(&mut answer).await.unwrap();

    fleet.signal(0, "TERM");
    eventually("the port to close", async || TcpStream::connect(http[0]).await.err()).await;
    stream.write_all(b"v").await.unwrap();
    stream.read_to_string(&mut answer).await.unwrap();
    let statuses: Vec<_> =
        answer.lines().filter_map(|line| line.strip_prefix("HTTP/1.1 ")?.get(..1)).collect();
    assert!(statuses == ["1", "2"] && answer.contains("connection: close"), "{answer}");
}

#[tokio::test]
async fn a_write_waits_as_long_as_it_has_asked_and_a_stop_still_answers_it() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, http) = fleet_with_front_ends(directory.path(), "");
    HttpClient::new(&http[..1], 0).ask("PUT /v2/registers/1/k", "old").await;
    fleet.pause(1);
    fleet.pause(2);
    let mut streams = Vec::new();
    for path in ["keys/k?overwrite", "registers/1/k"] {
        let HttpConnection(mut stream) = HttpConnection::open(http[0]).await.unwrap();
        let headers = "host: localhost\r\ndkvs-timeout: 1e9\r\nexpect: 100-continue\r\ncontent-length: 1";
        stream.write_all(format!("PUT /v2/{path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
        stream.read_line(&mut String::new()).await.unwrap();
        stream.write_all(b"v").await.unwrap();
        streams.push((path, stream));
    }

    fleet.signal(0, "TERM");
    for (path, mut stream) in streams {
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains("HTTP/1.1 504") && answer.contains("the server is stopping"), "{answer}");
        assert_eq!(answer.contains("dkvs-operation: "), path.starts_with("registers"), "{answer}");
    }
}

#[tokio::test]
async fn a_consumer_that_goes_on_asking_gets_all_jobs_that_were_popped_before_the_stop() {
    const JOBS: usize = 20;
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
    let redis = fleet.configure_redis()[0];
    fleet.start(&[0]);
    let mut producer = RawClient::select(redis, 101).await;
    let mut consumer = RawClient::select(redis, 101).await;
    let job = "x".repeat(50_000);
    for _ in 0..JOBS {
        producer.ask(&format!("RPUSH jobs {job}")).await;
    }
    consumer.send("LPOP jobs\r\n".repeat(JOBS)).await;
    // The first reply shows that the pipeline has arrived.
    assert_eq!(consumer.reply().await.len(), job.len());

    fleet.signal(0, "TERM");
    assert_eq!(producer.line().await, None);
    for _ in 1..JOBS {
        consumer.send("PING\r\n").await;
        assert_eq!(consumer.reply().await.len(), job.len());
    }
}
