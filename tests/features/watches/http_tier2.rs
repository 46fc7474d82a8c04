//! Server-sent events on a real server, and how waiters of all kinds end.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use dkvs_auth::Role;
use dkvs_tests::keys::{credential, secrets};
use dkvs_tests::redis::RawClient;
use tokio::task::spawn_blocking;

use crate::security::credentials_helpers::{client, reload};
use crate::watches::http_helpers::{KEY, REGISTER, Server, get};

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
    redis.check(&[(&*format!("AUTH {}; SELECT 101", credential(Role::Write)), "OK")]).await;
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
    let _sleepers = [(); 7].map(|()| begin("GET /v2/keys/long HTTP/1.1\r\naccept: text/event-stream".into()));
    server.until_gauge("dkvs_waiters", 7.0).await;
    let mut stalled =
        [(); 70].map(|()| begin(format!("PUT {KEY}?overwrite HTTP/1.1\r\ncontent-length: {LEN}")));
    let most = vec![0; LEN - 1];
    for stream in &mut stalled {
        stream.write_all(&most).unwrap();
    }

    let mut awake = server.events("/v2/keys/long", "");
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
