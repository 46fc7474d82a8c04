//! Connections never take the descriptors that storage needs.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use crate::helpers::server::up_with_files;

const FILES_MAX: usize = 400;

/// Connections to each port. Together they are more than the server may have open.
const IDLE: usize = 200;

/// The address in the banner after `before`.
fn address(banner: &str, before: &str) -> String {
    let (_, rest) = banner.split_once(before).unwrap();
    format!("127.0.0.1:{}", rest.split_whitespace().next().unwrap())
}

fn first_line(stream: &mut TcpStream) -> String {
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line
}

#[test]
fn idle_connections_of_all_protocols_leave_descriptors_for_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["--servers", "1", "--base-port", "0"];
    let server = up_with_files(directory.path(), &arguments, FILES_MAX);
    let (redis, http) = (address(&server.banner, " -p "), address(&server.banner, "http://127.0.0.1:"));
    let mut writer = TcpStream::connect(&redis).unwrap();
    writer.write_all(b"SELECT 100\r\n").unwrap();
    assert_eq!(first_line(&mut writer), "+OK\r\n");
    let connect = |to: &str| -> Vec<_> { (0..IDLE).map(|_| TcpStream::connect(to).unwrap()).collect() };
    let mut own = connect(&format!("127.0.0.1:{}", server.base_port()));
    let (mut redis, mut http) = (connect(&redis), connect(&http));
    assert!(first_line(&mut redis[IDLE - 1]).starts_with("-ERR max number of clients"));
    assert!(first_line(&mut http[IDLE - 1]).starts_with("HTTP/1.1 503"));
    assert_eq!(first_line(&mut own[0]), "", "it has given way");

    // A long value needs a connection from the front end to the server.
    writer.write_all(format!("SET key {}\r\n", "v".repeat(10_000)).as_bytes()).unwrap();
    assert_eq!(first_line(&mut writer), "+OK\r\n");
    assert!(server.open_files() <= FILES_MAX - 160, "{} files are open", server.open_files());
    let log = server.end_with("TERM").stderr;
    assert_eq!(log.matches("fewer connections are accepted").count(), 1, "{log}");
}
