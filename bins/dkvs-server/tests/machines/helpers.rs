//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use dkvs_tests::redis::RawClient;

use crate::helpers::server::command;

/// No other test uses these addresses, so all their ports below those of outgoing connections are free.
pub(crate) fn host(machine: u8) -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.{}.{low}.{machine}", high | 128)
}

pub(crate) fn machine(directory: &Path, machine: u8, count: u8) -> Command {
    let host = host(machine);
    let mut server = command(directory, &format!("{host} 7001 --data-dir {machine} --redis {host}:7000"));
    server.env("DKVS_SERVERS_PER_MACHINE", count.to_string()).env("DKVS_FRONT_END_THREADS", "3");
    server
}

/// Connects to the quorum keys.
pub(crate) async fn connect(machine: u8) -> RawClient {
    RawClient::select(SocketAddr::new(host(machine).parse().unwrap(), 7000), 100).await
}
