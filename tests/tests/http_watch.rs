//! Long polls and server-sent events on real servers, and how waiters of all kinds end.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use dkvs::Client;
use dkvs_auth::Role;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{HttpAnswer, http};
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, eventually, free_ports};
use tokio::task::spawn_blocking;

use crate::credentials::{client, reload};

const KEY: &str = "/v1/keys/k";
const REGISTER: &str = "/v1/registers/1/k";

struct Server {
    fleet: Fleet,
    http: SocketAddr,
    redis: SocketAddr,
    client: Client,
}

/// A get with the credential `read`.
fn get(to: SocketAddr, path: &str, header: (&str, &str)) -> HttpAnswer {
    http(
        to,
        &format!("GET {path}"),
        &[("authorization", &format!("Bearer {}", credential(Role::Read))), header],
        b"",
    )
}

impl Server {
    async fn start(directory: &Path) -> Self {
        write_key(directory, &secrets());
        let mut fleet =
            Fleet::new(&binary("dkvs-server"), directory, 1, "cluster_key = \"cluster.key\"\nlog = \"info\"");
        let (http, redis) =
            (SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0])), fleet.configure_redis()[0]);
        fleet.configure(0, &format!("http = \"{http}\""));
        fleet.start(&[0]);
        let client = client(&fleet, &secrets(), "test").await;
        fleet.wait_for_votes(&client).await;
        Self { fleet, http, redis, client }
    }

    async fn write(&self, value: &'static str) {
        self.client.put("k", value).await.unwrap();
        self.client.register(1, "k").set(value).await.unwrap();
    }

    /// The id and the data of each event.
    fn events(&self, path: &str, headers: &str) -> impl Iterator<Item = (String, String)> + use<> {
        let mut stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!(
            "host: localhost\r\naccept: text/event-stream\r\nauthorization: Bearer {}",
            credential(Role::Read)
        );
        write!(stream, "GET {path} HTTP/1.1\r\n{head}\r\nconnection: close\r\n{headers}\r\n").unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "HTTP/1.0 200 OK");
        std::iter::from_fn(move || {
            Some((lines.find_map(|line| Some(line.strip_prefix("id: ")?.to_owned()))?, lines.next()?))
        })
    }

    async fn until_gauge(&self, name: &str, sum: f64) {
        eventually(name, async || {
            let metrics = http(self.http, "GET /metrics", &[], b"").text();
            let values = metrics
                .lines()
                .filter(|line| line.starts_with(name))
                .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            (values.sum::<f64>() == sum).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_long_poll_returns_the_next_state_or_304() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    let to = server.http;
    let poll = move |path, wait, tag: &str| get(to, &format!("{path}?wait={wait}"), ("if-none-match", tag));
    let mut answers =
        [KEY, REGISTER].map(|path| (path, get(to, &format!("{path}?wait=60"), ("accept", "*/*"))));
    for value in ["one", "two"] {
        let mut polls = Vec::new();
        for (path, answer) in &answers {
            let (path, tag) = (*path, answer.header("etag").to_owned());
            assert_eq!(poll(path, "0.1", &tag).status, 304, "{path}");
            polls.push(spawn_blocking(move || poll(path, "60", &tag)));
        }
        server.until_gauge("dkvs_waiters", 2.0).await;
        server.write(value).await;
        for (poll, (_, answer)) in polls.into_iter().zip(&mut answers) {
            *answer = poll.await.unwrap();
            assert_eq!((answer.status, &*answer.text()), (200, value));
        }
    }
    let (tag, context) = (answers[0].1.header("etag"), answers[0].1.header("dkvs-context"));
    assert_eq!(get(to, &format!("{KEY}?after={context}"), ("accept", "*/*")).text(), "two");
    for (path, wait, tag, reason) in [
        (KEY, "-1", tag, "from 0 to 600"),
        (KEY, "60", "*", "one ETag of this key"),
        ("/v1/keys/other", "60", tag, "get the key again"),
        (REGISTER, "60", "\"9000000000000000\"", "has never had"),
    ] {
        let answer = poll(path, wait, tag);
        assert!(answer.status == 400 && answer.text().contains(reason), "{reason}: {}", answer.text());
    }
}

#[tokio::test]
async fn a_stream_of_events_resumes_and_ends_with_its_client_or_its_server() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = Server::start(directory.path()).await;
    for path in [KEY, REGISTER] {
        server.write("old").await;
        let (id, data) = server.events(path, "").next().unwrap();
        assert!(data.contains(r#""old""#), "{data}");
        let mut resumed = server.events(path, &format!("last-event-id: {id}\r\n"));
        server.write("\n\nid: 1").await;
        let (_, data) = resumed.next().unwrap();
        assert!(data.contains(r#""\n\nid: 1""#), "{data}");
        server.until_gauge("dkvs_watched_keys", 1.0).await;
    }
    server.until_gauge("dkvs_waiters", 0.0).await;
    server.until_gauge("dkvs_watched_keys", 0.0).await;
    let mut events = server.events(KEY, "");
    assert!(events.next().is_some());
    assert!(server.fleet.terminate(0).success());
    assert_eq!(events.next(), None);
}

#[tokio::test]
async fn a_revocation_ends_waiters_of_all_kinds() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    let (mut events, to) = (server.events(KEY, ""), server.http);
    let tag = format!("\"{}\"", events.next().unwrap().0);
    let poll = spawn_blocking(move || get(to, &format!("{KEY}?wait=600"), ("if-none-match", &tag)));
    let mut redis = RawClient::connect(server.redis).await;
    redis.check(&[(&*format!("AUTH {}; SELECT 1", credential(Role::Write)), "OK")]).await;
    redis.send("BLPOP jobs 0\r\n").await;
    let mut native = client(&server.fleet, &secrets(), "eve").await.get("k").watch();
    native.next().await.unwrap().unwrap();
    server.until_gauge("dkvs_waiters", 3.0).await;

    server.fleet.configure(0, r#"revoked = ["read", "write", "eve"]"#);
    reload(&server.fleet).await;
    server.write("secret").await;
    assert_eq!((events.next(), poll.await.unwrap().status, redis.line().await), (None, 401, None));
    tokio::select! {
        biased;
        Some(Ok(got)) = native.next() => panic!("{got:?}"),
        () = server.until_gauge("dkvs_watched_keys", 0.0) => {}
    }
}

#[tokio::test]
async fn clients_that_stop_reading_or_sending_cost_only_themselves() {
    const LEN: usize = 1_000_000;
    // Two such events fill a socket, and the budget of events takes only five. The value is plain text, because an
    // unoptimized server is slow to escape bytes, and the awake client's event comes last.
    const EVENT_LEN: usize = 6_000_000;
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(directory.path()).await;
    server.write("short").await;
    let begin = |head: String| {
        let mut stream = TcpStream::connect(server.http).unwrap();
        let authorization = format!("authorization: Bearer {}", credential(Role::Write));
        write!(stream, "{head}\r\nhost: localhost\r\n{authorization}\r\n\r\n").unwrap();
        stream
    };
    let _sleepers = [(); 7].map(|()| begin("GET /v1/keys/long HTTP/1.1\r\naccept: text/event-stream".into()));
    server.until_gauge("dkvs_waiters", 7.0).await;
    let mut stalled = [(); 70].map(|()| begin(format!("PUT {KEY} HTTP/1.1\r\ncontent-length: {LEN}")));
    let most = vec![0; LEN - 1];
    for stream in &mut stalled {
        stream.write_all(&most).unwrap();
    }

    let mut awake = server.events("/v1/keys/long", "");
    awake.next();
    // It must also read while the requests below take their time. Otherwise the server takes it for a sleeper.
    let (sender, events) = std::sync::mpsc::channel();
    std::thread::spawn(move || awake.take(2).try_for_each(|event| sender.send(event)));
    for _ in 0..2 {
        server.client.put("long", vec![b'x'; EVENT_LEN]).await.unwrap();
        assert_eq!(get(server.http, KEY, ("dkvs-timeout", "60")).text(), "short");
        assert!(events.recv().is_ok_and(|(_, data)| data.len() > EVENT_LEN));
    }
    let mut answer = String::new();
    BufReader::new(&mut stalled[0]).read_line(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
}
