//! In a cluster with a key, the front ends ask for credentials, and each role may do its part.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use dkvs_auth::{Role, Secrets};
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::Process;
use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::tls::{ask_encrypted, write_certificate};
use dkvs_tests::{Cluster, PATIENCE, Plan, free_ports};

#[tokio::test]
async fn a_redis_client_shows_its_credential_in_any_of_the_usual_ways() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let (line, revoked) = (credential(Role::Write), secrets().credential(Role::Write, "eve"));
    for command in ["AUTH", "AUTH default", "AUTH write", "HELLO 2 AUTH write", "HELLO 2 AUTH default"] {
        let mut client = front_end.connect().await;
        let reply = client.ask(&format!("{command} {line}")).await;
        assert!(reply == "OK" || reply.starts_with("[server, redis"), "{command}: {reply}");
        assert_eq!(client.ask("ACL WHOAMI").await, "write");
        assert_eq!(client.ask("SET a 1").await, "OK");
        assert_eq!(client.ask("RESET").await, "RESET");
        assert_eq!(client.ask("GET a").await, "NOAUTH Authentication required.");
    }
    let other_role = line.replace("write.write", "admin.write");
    let stranger = Secrets::new([8; 32]).credential(Role::Write, "write").line().to_string();
    for wrong in [&revoked.line(), "secret", "", &line[..line.len() - 1], &other_role, &stranger] {
        let reply = front_end.connect().await.ask(&format!("AUTH \"{wrong}\"")).await;
        assert_eq!(reply, "WRONGPASS invalid username-password pair or user is disabled.", "{wrong}");
    }
    let reply = front_end.connect().await.ask(&format!("AUTH read {line}")).await;
    assert!(reply.starts_with("WRONGPASS"), "another client's name: {reply}");

    for command in ["AUTH", "HELLO 3 AUTH default"] {
        let mut monitor = front_end.connect().await;
        let reply = monitor.ask(&format!("{command} {}", credential(Role::Monitor))).await;
        assert!(reply.starts_with("NOPERM the role monitor only fetches /metrics"), "{reply}");
        assert_eq!(monitor.ask("GET a").await, "NOAUTH Authentication required.");
    }

    let mut admin = front_end.connect().await;
    assert_eq!(admin.ask(&format!("AUTH {}", credential(Role::Admin))).await, "OK");
    let mut writer = front_end.connect().await;
    assert_eq!(writer.ask(&format!("AUTH {line}")).await, "OK");
    let list = admin.ask("CLIENT LIST").await;
    assert!(list.contains(" user=admin ") && list.contains(" user=write "), "{list}");
    assert_eq!(admin.ask("CLIENT KILL USER write").await, "1");
    assert_eq!(writer.line().await, None);
    assert_eq!(admin.ask("CLIENT KILL USER nobody").await, "0");
}

/// The header with a credential.
fn bearer(line: &str) -> String {
    format!("Bearer {line}")
}

#[test]
fn each_role_may_use_its_part_of_the_http_front_end() {
    let directory = tempfile::tempdir().unwrap();
    write_key(directory.path(), &secrets());
    let (_fleet, front_ends) =
        fleet_with_front_ends(directory.path(), "cluster_key = \"cluster.key\"\nrevoked = [\"eve\"]");
    let front_end = front_ends[0];
    for (request, needed, done) in [
        ("PUT /v2/keys/k?overwrite", Role::Write, 204),
        ("GET /v2/keys/k", Role::Read, 200),
        ("DELETE /v2/keys/k?overwrite", Role::Write, 204),
        ("GET /v2/ring", Role::Read, 200),
        ("GET /v2/browse", Role::Read, 200),
        ("GET /v2/activity", Role::Admin, 200),
        ("GET /v2/status", Role::Admin, 200),
        ("GET /v2/explain/k", Role::Admin, 200),
    ] {
        for role in [Role::Monitor, Role::Read, Role::Write, Role::Admin] {
            let answer = http(front_end, request, &[("authorization", &bearer(&credential(role)))], b"v");
            let expected = if role < needed { 403 } else { done };
            assert_eq!(answer.status, expected, "{request} as {role}: {answer:?}");
        }
        let revoked = bearer(&secrets().credential(Role::Admin, "eve").line());
        let stranger = bearer(&Secrets::new([8; 32]).credential(Role::Admin, "admin").line());
        let basic = format!("Basic {}", credential(Role::Admin));
        for wrong in ["", "Bearer", "Bearer x", &revoked, &stranger, &basic] {
            let answer = http(front_end, request, &[("authorization", wrong)], b"v");
            assert_eq!((answer.status, answer.header("www-authenticate")), (401, "Bearer"), "{wrong}");
            assert_eq!(answer.json()["kind"], "unauthorized");
        }
    }
    for open in ["/health", "/ready", "/metrics", "/openapi.json", "/"] {
        assert_eq!(http(front_end, &format!("GET {open}"), &[], b"").status, 200, "{open}");
    }
    // A proxy calls from this machine, but for anybody.
    let proxy = ("x-forwarded-for", "192.0.2.1");
    assert_eq!(http(front_end, "GET /metrics", &[proxy], b"").status, 401);
    let monitor = bearer(&credential(Role::Monitor));
    let metrics = http(front_end, "GET /metrics", &[proxy, ("authorization", &monitor)], b"");
    assert_eq!(metrics.status, 200);
    assert!(!metrics.text().contains("key=\""), "no label is for the name of a key");
}

#[test]
fn without_a_key_the_http_front_end_serves_no_proxy() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let front_end = front_ends[0];
    for header in ["x-forwarded-for", "forwarded", "via"] {
        let answer = http(front_end, "DELETE /v2/keys/k?overwrite", &[(header, "192.0.2.1")], b"");
        assert!(answer.status == 403 && answer.text().contains("--cluster-key"), "{header}: {answer:?}");
        assert_eq!(http(front_end, "GET /health", &[(header, "192.0.2.1")], b"").status, 200);
    }
    // The first is what nginx sends with only `proxy_pass`, and the second what `curl --http1.0` sends.
    for (connection, status) in [("Connection: close\r\n", "403"), ("", "200")] {
        let mut stream = TcpStream::connect(front_end).unwrap();
        write!(stream, "GET /v2/browse HTTP/1.0\r\nHost: {front_end}\r\n{connection}\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert_eq!(answer.split(' ').nth(1), Some(status), "{answer}");
    }
}

#[test]
fn front_ends_with_a_certificate_encrypt_everything() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    write_key(path, &secrets());
    let trusted = write_certificate(path);
    let [redis, web] = free_ports(2)[..] else { panic!("two ports") };
    let [redis, web] = [redis, web].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let flags =
        "--memory --servers 1 --base-port 0 --cluster-key cluster.key --tls-cert tls.crt --tls-key tls.key";
    let (redis_flag, web_flag) = (format!("--redis={redis}"), format!("--http={web}"));
    let flags: Vec<&str> = flags.split(' ').chain([&*redis_flag, &web_flag]).collect();
    let server = Process::server(path, &flags);

    let line = credential(Role::Write);
    let long = "x".repeat(1_000_000);
    let request = format!(
        "AUTH {line}\r\nSELECT 100\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1000000\r\n{long}\r\nGET a\r\nQUIT\r\n"
    );
    let answer = ask_encrypted(redis, &trusted, &request).unwrap();
    assert!(
        answer == format!("+OK\r\n+OK\r\n+OK\r\n$1000000\r\n{long}\r\n+OK\r\n"),
        "{} bytes",
        answer.len()
    );
    let request = format!(
        "GET /v2/keys/a HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nauthorization: Bearer {line}\r\n\r\n"
    );
    let answer = ask_encrypted(web, &trusted, &request).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with(&long), "{} bytes", answer.len());

    // A new certificate needs no restart.
    let newer = write_certificate(path);
    let request = "PING\r\nQUIT\r\n";
    assert!(ask_encrypted(redis, &newer, request).is_err(), "the server has not read it yet");
    server.signal("HUP");
    let start = Instant::now();
    while ask_encrypted(redis, &newer, request).is_err() {
        assert!(start.elapsed() < PATIENCE, "the server does not read its new certificate");
    }

    // Clients without encryption are not served.
    for (front_end, request) in
        [(redis, "PING\r\n"), (web, "GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n")]
    {
        let mut stream = TcpStream::connect(front_end).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        assert!(!answer.starts_with(b"+") && !answer.starts_with(b"HTTP/1.1 2"), "{}", answer.escape_ascii());
    }
}
