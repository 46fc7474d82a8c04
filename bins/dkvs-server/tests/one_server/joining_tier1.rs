//! Servers that share their settings, and start in any order.

use std::fs;
use std::process::Stdio;

use crate::helpers::server::{Process, command, free_port, occupied_port, ran, refused};

#[test]
fn a_server_that_the_ring_file_lacks_waits_for_the_founder_and_joins() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (held, founder) = occupied_port();
    fs::write(path.join("founders.txt"), format!("127.0.0.1 {founder} 8\n")).unwrap();
    let settings =
        format!("ring_file = 'founders.txt'\njoin = '127.0.0.1:{founder}'\njoin_wait_ms = 120000\n");
    fs::write(path.join("dkvs.toml"), settings).unwrap();
    let spawn = |port| {
        Process::spawn(&mut command(path, &format!("--config dkvs.toml 127.0.0.1 {port}")), Stdio::piped())
    };

    let port = free_port();
    let waiting = spawn(port);
    waiting.wait_for_log("waiting for the cluster");
    let health = ran(&mut command(path, &format!("health 127.0.0.1:{port}")));
    assert!(health.status == Some(1) && health.stderr.contains("has not joined"), "{health:?}");
    // Its directory is no longer new, and it must still join.
    waiting.kill();
    let mut joining = spawn(port);
    drop(held);
    let mut first = spawn(founder);
    assert!(first.wait_ready() && first.banner.contains("the only one of founders.txt"), "{}", first.banner);
    assert!(joining.wait_ready() && joining.banner.contains("has joined"), "{}", joining.banner);
}

#[test]
fn a_malformed_seed_is_refused_without_waiting() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("dkvs.toml"), "join = 'no-port'\njoin_wait_ms = 86400000\n").unwrap();
    let (status, error) = refused(directory.path(), &["--config", "dkvs.toml", "127.0.0.1", "1234"]);
    assert!(status == Some(1) && error.contains("cannot join the cluster of no-port"), "{error}");
}
