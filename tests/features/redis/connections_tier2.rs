//! More Redis connections than the usual limit of open files allows.

use dkvs_tests::free_ports;
use dkvs_tests::processes::Process;
use dkvs_tests::tools::skip;

/// An idle connection has no buffers.
#[cfg(target_os = "linux")]
#[test]
fn ten_thousand_idle_connections_take_less_than_200_mib() {
    use std::io::{Read, Write};

    use rustix::process::{Resource, getrlimit, setrlimit};

    const CONNECTIONS: usize = 10_000;
    const MIB_MAX: u64 = 200;

    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    if setrlimit(Resource::Nofile, files).is_err()
        || files.maximum.is_some_and(|max| max < CONNECTIONS as u64 + 1_024)
    {
        skip("the system allows too few open files (ulimit -Hn)");
        return;
    }
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0].to_string());
    let address = format!("127.0.0.1:{port}");
    let server = ["--memory", "--base-port", "0", "--http", "off", "--redis", &address];
    let server = Process::server(directory.path(), &server);
    let resident = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<u64>().unwrap() / 1024
    };
    let before = resident();
    let mut connections: Vec<_> =
        (0..CONNECTIONS).map(|_| std::net::TcpStream::connect(&address).unwrap()).collect();
    for connection in &mut connections {
        connection.write_all(b"PING\r\n").unwrap();
        connection.read_exact(&mut [0; 7]).unwrap();
    }
    let after = resident();
    assert!(after - before < MIB_MAX, "{before} MiB became {after} MiB");
}
