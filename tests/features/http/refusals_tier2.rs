//! A refusal of the HTTP front end arrives, has a `kind`, and costs little.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::tls::{ask_encrypted, write_certificate};
use dkvs_tests::{PATIENCE, free_ports};

/// More than the buffers of two sockets hold, and than a value may have.
const LONG_LEN: usize = 20_000_000;

fn server(directory: &Path, settings: &str) -> (Fleet, SocketAddr) {
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 1, settings);
    let address = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    fleet.configure(0, &format!("http = \"{address}\""));
    fleet.start(&[0]);
    (fleet, address)
}

fn put(path: &str, value: &str) -> String {
    let headers = format!("host: localhost\r\ndkvs-timeout: 60\r\ncontent-length: {}", value.len());
    format!("PUT {path} HTTP/1.1\r\n{headers}\r\n\r\n{value}")
}

fn send(to: SocketAddr, bytes: &str) -> TcpStream {
    let mut stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(bytes.as_bytes()).unwrap();
    stream
}

fn rest_of(stream: TcpStream) -> String {
    std::io::read_to_string(stream).unwrap()
}

#[track_caller]
fn assert_last_response(answer: &str, status: u16, kind: &str) {
    let (head, body) = answer.split_once("\r\n\r\n").expect(answer);
    assert!(
        head.starts_with(&format!("HTTP/1.1 {status}")) && head.contains("connection: close"),
        "{answer}"
    );
    assert_eq!(serde_json::from_str::<serde_json::Value>(body).expect(answer)["kind"], kind);
}

#[test]
fn a_refusal_reaches_a_client_that_is_still_sending_and_has_a_kind() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, to) = server(directory.path(), "");
    let long = "x".repeat(LONG_LEN);
    for (path, status, kind) in [
        ("/v2/keys/k?overwrite", 413, "too_long"),
        ("/v2/keys/k", 428, "usage"),
        ("/nowhere", 404, "not_found"),
        ("/health", 405, "usage"),
        ("/two words", 400, "usage"),
        (&format!("/{}", &long[..70_000]), 414, "too_long"),
        (&format!("/{}", &long[..1 << 20]), 431, "too_long"),
    ] {
        assert_last_response(&rest_of(send(to, &put(path, &long))), status, kind);
    }

    // A body that was read keeps its connection, and a value may look like a refusal.
    let value = "HTTP/1.1 400 Bad".repeat(20_000);
    let get = "GET /v2/keys/k HTTP/1.1\r\nhost: localhost\r\ndkvs-timeout: 60\r\n\r\n";
    let answers = rest_of(send(to, &(put("/v2/keys/k?overwrite", &value) + get + "no request\r\n\r\n")));
    assert_last_response(answers.split_once(&value).unwrap().1, 400, "usage");

    for timeout in ["", "soon", "-1", "NaN"] {
        assert_eq!(http(to, "GET /v2/keys/k", &[("dkvs-timeout", timeout)], b"").status, 400, "{timeout}");
    }
}

#[test]
fn a_port_with_tls_delivers_its_refusals_also_to_a_client_without() {
    let directory = tempfile::tempdir().unwrap();
    let trusted = write_certificate(directory.path());
    let settings = format!("tls_cert = '{0}/tls.crt'\ntls_key = '{0}/tls.key'", directory.path().display());
    let (_fleet, to) = server(directory.path(), &settings);
    let request = put("/v2/keys/k?overwrite", &"x".repeat(LONG_LEN));
    assert_last_response(&ask_encrypted(to, &trusted, &request).unwrap(), 413, "too_long");
    assert_last_response(&ask_encrypted(to, &trusted, "no request\r\n\r\n").unwrap(), 400, "usage");
    assert_last_response(&rest_of(send(to, &request)), 400, "usage");
}

#[test]
fn a_body_takes_no_memory_before_it_arrives() {
    const CONTINUE: &str = "HTTP/1.1 100 Continue\r\n\r\n";
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, to) = server(directory.path(), "");
    let begin = |framing: &str| {
        let headers = "host: localhost\r\ndkvs-timeout: 60\r\nconnection: close\r\nexpect: 100-continue";
        let mut stream =
            send(to, &format!("PUT /v2/keys/k?overwrite HTTP/1.1\r\n{headers}\r\n{framing}\r\n\r\n"));
        let mut answer = [0; CONTINUE.len()];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(String::from_utf8_lossy(&answer), CONTINUE);
        stream
    };
    let _announced = ["content-length: 8000000"; 12].map(begin);
    for mut stream in ["transfer-encoding: chunked"; 12].map(begin) {
        stream.write_all(b"5\r\nhello\r\n0\r\n\r\n").unwrap();
        assert!(rest_of(stream).starts_with("HTTP/1.1 204"));
    }
}

#[test]
fn a_wrong_body_costs_little_memory_and_gets_a_short_message() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, to) = server(directory.path(), "");
    let before = fleet.try_resident_peak_mib(0);
    let text = format!("\"{}\"", "\x7f".repeat(10_000));
    let list = format!("[{}0]", "[0],".repeat(1_000_000));
    for (path, form, wrong) in [
        ("items/p?overwrite", r#"{"items": [{"sort": "s", "value": WRONG}]}"#, &list),
        ("items/p?overwrite", r#"{"items": [WRONG]}"#, &text),
        ("items/p?overwrite", "{WRONG: 1}", &text),
        ("counters/c", r#"{"add": WRONG}"#, &text),
        ("sets/s", "WRONG", &text),
        ("sets/s", r#"{"add": ["a"], "remove": [WRONG]}"#, &text),
        ("hashes/h", r#"{"set": [["field", "value", WRONG]]}"#, &text),
    ] {
        let answer = http(to, &format!("POST /v2/{path}"), &[], form.replace("WRONG", wrong).as_bytes());
        assert!(answer.status == 400 && answer.body.len() < 400, "{form}: {:.400}", answer.text());
    }
    if let (Some(before), Some(after)) = (before, fleet.try_resident_peak_mib(0)) {
        assert!(after < before + 64, "the peak has risen from {before} to {after} MiB");
    }
}
