//! The front ends behind a load balancer.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::helpers::server::up;

/// Fewer than a listener's backlog.
const CHECKS: usize = 50;

/// Sends a request, and returns the first line of the answer and the open connection.
fn ask(to: SocketAddr, request: &str) -> (String, TcpStream) {
    let (mut stream, mut line) = (TcpStream::connect(to).unwrap(), String::new());
    stream.write_all(request.as_bytes()).unwrap();
    BufReader::new(&stream).read_line(&mut line).unwrap();
    (line, stream)
}

/// Whether the kernel runs a keepalive timer for the server's end of a connection.
fn has_keepalive(stream: &TcpStream) -> bool {
    let ports = [stream.peer_addr(), stream.local_addr()].map(|end| format!(":{:04X}", end.unwrap().port()));
    std::fs::read_to_string("/proc/net/tcp").unwrap().lines().any(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields[1].ends_with(&ports[0]) && fields[2].ends_with(&ports[1]) && fields[5].starts_with("02:")
    })
}

#[tokio::test]
async fn checks_that_reset_their_connections_are_no_failures_and_clients_get_keepalive() {
    let directory = tempfile::tempdir().unwrap();
    let server = up(directory.path(), &["--servers", "1", "--base-port", "0"]);
    let front_ends = [
        (" -p ", "PING\r\n", "+PONG"),
        ("http://127.0.0.1:", "GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n", "HTTP/1.1 200"),
    ];
    for (before_port, request, expected) in front_ends {
        let port = server.banner.split_once(before_port).unwrap().1.split_whitespace().next().unwrap();
        let address: SocketAddr = format!("127.0.0.1:{port}").parse().unwrap();
        // So each reset arrives before the server accepts the connection.
        server.signal("STOP");
        for _ in 0..CHECKS {
            tokio::net::TcpStream::connect(address).await.unwrap().set_zero_linger().unwrap();
        }
        server.signal("CONT");
        let (answer, stream) = ask(address, request);
        assert!(answer.starts_with(expected), "{answer}");
        // The retransmission timer shows until the answer is acknowledged.
        let deadline = Instant::now() + Duration::from_secs(20);
        while !has_keepalive(&stream) {
            assert!(Instant::now() < deadline, "no keepalive after {request:?}");
        }
    }
    let log = server.end_with("TERM").stderr;
    assert!(!log.contains("cannot accept"), "{log}");
}
