//! An operator's terminal.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dkvs_tests::PATIENCE;
use dkvs_tests::processes::binary;

/// Runs the client in a directory, and returns its exit status, then all that it prints.
pub(crate) fn client(directory: &Path, server: SocketAddr, line: &str) -> String {
    let mut command = Command::new(binary("dkvs-client"));
    command.args(["--timeout", "10s", "--connect", &server.to_string()]).args(line.split(' '));
    let output = command.current_dir(directory).output().unwrap();
    format!(
        "{}: {}",
        output.status.code().unwrap(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    )
}

#[track_caller]
pub(crate) fn until(expected: &str, look: impl Fn() -> String) {
    let start = Instant::now();
    while let seen = look()
        && !seen.contains(expected)
    {
        assert!(start.elapsed() < 2 * PATIENCE, "no {expected:?} in {seen}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
