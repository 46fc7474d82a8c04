//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::path::Path;

use dkvs::Client;

use crate::helpers::server::{Process, start};

/// Restarts a cluster on the same ports.
pub(crate) fn restart(directory: &Path, base_port: u16) -> Process {
    up_when_free(directory, &["--base-port", &base_port.to_string(), "--log", "info"])
}

pub(crate) fn up_when_free(directory: &Path, arguments: &[&str]) -> Process {
    // A socket of another test may have borrowed one of the free ports for a moment.
    for _ in 0..20 {
        match start(directory, arguments) {
            Ok(process) => return process,
            Err(ended) => assert!(ended.stderr.contains("is in use"), "{ended:?}"),
        }
    }
    panic!("a port of {arguments:?} stays in use");
}

pub(crate) async fn client(process: &Process) -> Client {
    Client::connect(&format!("127.0.0.1:{}", process.base_port())).await.unwrap()
}
