//! Orderly restarts of real servers, as their clients see them.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use dkvs::ClientConfig;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::fleet_with_front_ends;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, SILENCE_MAX, eventually, free_ports};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;

use crate::common::datacenters::{client, until};
use crate::load::{Load, Step};

/// A connection that is kept alive. It never looks whether the server has closed it, so it meets every race.
struct HttpConnection(BufReader<TcpStream>);

#[derive(Debug)]
struct Response {
    status: u16,
    is_last: bool,
    body: String,
}

/// Fails over as the clients for Python and JavaScript do: only if nothing was written.
struct HttpClient {
    /// The one in use comes first.
    servers: Vec<SocketAddr>,
    connection: Option<HttpConnection>,
}

impl HttpConnection {
    async fn open(to: SocketAddr) -> io::Result<Self> {
        Ok(Self(BufReader::new(TcpStream::connect(to).await?)))
    }

    async fn ask(&mut self, request: &str, body: &str) -> Response {
        let text = format!(
            "{request} HTTP/1.1\r\nhost: localhost\r\ndkvs-timeout: {}\r\ncontent-length: {}\r\n\r\n{body}",
            PATIENCE.as_secs(),
            body.len()
        );
        self.0.write_all(text.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let read = self.0.read_line(&mut head).await;
            assert!(matches!(read, Ok(1..)), "the outcome of {request} is unknown: {read:?}");
        }
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; len.map_or(0, |len| len.parse().unwrap())];
        self.0.read_exact(&mut body).await.unwrap();
        Response {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            is_last: head.contains("connection: close"),
            body: String::from_utf8(body).unwrap(),
        }
    }
}

impl Response {
    /// A busy machine causes such answers too.
    fn says_nothing_was_written(&self) -> bool {
        self.status == 503 && self.body.contains(r#""kind":"#)
    }

    fn says_stopping(&self) -> bool {
        self.status == 503 && self.body.contains(r#""kind":"refused""#) && self.body.contains("stopping")
    }
}

impl HttpClient {
    fn new(servers: &[SocketAddr], first: usize) -> Self {
        Self { servers: [&servers[first..], &servers[..first]].concat(), connection: None }
    }

    /// The body of a successful response.
    async fn ask(&mut self, request: &str, body: &str) -> String {
        let start = Instant::now();
        let mut refusal = None;
        while start.elapsed() < PATIENCE {
            if self.connection.is_none() {
                self.connection = HttpConnection::open(self.servers[0]).await.ok();
            }
            if let Some(connection) = &mut self.connection {
                let response = connection.ask(request, body).await;
                self.connection.take_if(|_| response.is_last);
                if !response.says_nothing_was_written() {
                    assert!((200..300).contains(&response.status), "{request}: {response:?}");
                    return response.body;
                }
                refusal = Some(response);
            }
            self.connection = None;
            self.servers.rotate_left(1);
        }
        panic!("no server takes {request}: {refusal:?}");
    }
}

/// Adds clients that begin at the server `first`.
fn add_http(load: &mut Load<'_>, servers: &[SocketAddr], first: usize) {
    let mut http = HttpClient::new(servers, first);
    load.add(format!("{first}-http-quorum"), async move |Step { key, visit }| {
        for path in [format!("/v2/keys/{key}"), format!("/v2/items/{key}/item")] {
            http.ask(&format!("PUT {path}?overwrite"), &visit.to_string()).await;
            assert_eq!(http.ask(&format!("GET {path}"), "").await, visit.to_string());
        }
    });
    let mut http = HttpClient::new(servers, first);
    load.add(format!("{first}-http-merging"), async move |Step { key, visit }| {
        let answer = http.ask(&format!("POST /v2/counters/{key}"), r#"{"add": 1}"#).await;
        assert_eq!(serde_json::from_str::<serde_json::Value>(&answer).unwrap()["sum"], visit);
    });
    let mut http = HttpClient::new(servers, first);
    load.add(format!("{first}-http-register"), async move |Step { key, visit }| {
        assert_eq!(http.ask(&format!("POST /v2/registers/1/{key}?add=1"), "").await, visit.to_string());
        let lock = format!("/v2/locks/2/{key}?holder=holder-{visit:016}");
        http.ask(&format!("PUT {lock}&wait=20"), "").await;
        http.ask(&format!("DELETE {lock}"), "").await;
    });
}

async fn add_redis(load: &mut Load<'_>, name: &str, server: SocketAddr) {
    let long = "x".repeat(3_000);
    let table = [
        ("plain", "SET {key} {visit}; GET {key}"),
        ("merges", "INCR {key}"),
        ("register", "SELECT 1; INCR {key}"),
        ("pages", &format!("SELECT 1; RPUSH {{key}} {long}")),
        ("script", r#"SELECT 1; EVAL "return redis.call('INCR', KEYS[1])" 1 {key}"#),
    ];
    for (kind, commands) in table {
        let mut redis = RawClient::connect(server).await;
        let commands = commands.to_owned();
        let mut undecided_key = None;
        load.add(format!("{kind}:{name}"), async move |Step { key, visit }| {
            if undecided_key.as_ref() == Some(&key) {
                return;
            }
            let commands = commands.replace("{key}", &key).replace("{visit}", &visit.to_string());
            let reply = redis.last(&commands).await;
            // A Redis client cannot ask for a longer timeout. If even its own server is silent, the machine has
            // stalled.
            let are_all_silent = reply.matches("did not answer").count() == 3;
            if are_all_silent && undecided_key.is_none() {
                undecided_key = Some(key);
                return;
            }
            assert_eq!(reply, visit.to_string(), "{key}");
        });
    }
}

#[tokio::test]
async fn a_rolling_restart_fails_no_request_on_any_kind_of_key_through_any_interface() {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet =
        Fleet::new(&binary("dkvs-server"), directory.path(), 3, r#"redis_merge_keys = ["merges:*"]"#);
    let redis = fleet.configure_redis();
    let http: Vec<_> =
        free_ports(3).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
    for (server, address) in http.iter().enumerate() {
        fleet.configure(server, &format!("http = \"{address}\""));
    }
    fleet.start(&fleet.all());
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let library = fleet.client(config).await;
    fleet.wait_for_votes(&library).await;

    for server in fleet.all() {
        let mut load = Load::default();
        load.add_library(&server.to_string(), &library);
        add_http(&mut load, &http, server);
        for other in fleet.all().into_iter().filter(|other| *other != server) {
            add_redis(&mut load, &format!("{server}-{other}"), redis[other]).await;
        }
        let restart = move || {
            assert!(fleet.terminate(server).success());
            fleet.start(&[server]);
            let status = client(&fleet.disk(server), fleet.address(server), "status --wait");
            assert!(status.starts_with("0: "), "{status}");
            fleet
        };
        fleet = load.during(async { spawn_blocking(restart).await.unwrap() }).await;
    }
}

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
    let (mut producer, mut consumer) = (RawClient::connect(redis).await, RawClient::connect(redis).await);
    for client in [&mut producer, &mut consumer] {
        client.ask("SELECT 1").await;
    }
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
