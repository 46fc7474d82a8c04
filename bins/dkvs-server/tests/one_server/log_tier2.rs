//! A log that nobody reads holds up nothing.

use std::io::{PipeReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use crate::helpers::server::{Process, start_with_log};

/// Sends a request, and reads until the server closes the connection.
fn ask(server: &Process, before_port: &str, request: &str) -> String {
    let port = server.banner.split_once(before_port).unwrap().1.split_whitespace().next().unwrap();
    let (mut stream, mut answer) = (TcpStream::connect(format!("127.0.0.1:{port}")).unwrap(), String::new());
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Starts a server, and has it log until it drops lines.
fn with_full_log(directory: &Path) -> (Process, PipeReader) {
    let (reader, log) = std::io::pipe().unwrap();
    let server = start_with_log(directory, &["--servers", "1", "--base-port", "0"], log.into()).unwrap();
    loop {
        for _ in 0..500 {
            // The Redis front end warns of each client that speaks HTTP.
            ask(&server, " -p ", "POST\r\n");
        }
        let metrics = ask(&server, "http://127.0.0.1:", "GET /metrics HTTP/1.0\r\nhost: localhost\r\n\r\n");
        let dropped = metrics.lines().find_map(|line| line.strip_prefix("dkvs_log_lines_dropped_total "));
        if dropped.unwrap().parse::<f64>().unwrap() > 0.0 {
            return (server, reader);
        }
    }
}

#[test]
fn a_server_with_a_full_log_serves_and_stops() {
    let directory = tempfile::tempdir().unwrap();
    let (server, _unread) = with_full_log(directory.path());
    assert_eq!(ask(&server, " -p ", "SELECT 100\r\nSET a 1\r\nQUIT\r\n"), "+OK\r\n".repeat(3));
    assert_eq!(server.end_with("TERM").status, Some(0));
}

#[test]
fn a_reader_that_returns_gets_the_queued_lines_and_the_number_of_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let (server, mut reader) = with_full_log(directory.path());
    // More than a pipe holds, so the server has noticed that the reader is back.
    reader.read_exact(&mut vec![0; 256 << 10]).unwrap();
    server.signal("TERM");
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert!(log.contains("log lines were dropped"), "{:?}", log.lines().last());
    assert_eq!(server.wait().status, Some(0));
}
