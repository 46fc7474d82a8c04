//! `dkvs-server health`.

use crate::helpers::server::{command, command_up, ran};

#[test]
fn health_passes_with_a_full_disk() {
    let directory = tempfile::tempdir().unwrap();
    let (server, port) = command_up(|port| {
        let mut server = command(directory.path(), &format!("127.0.0.1 {port}"));
        server.env("DKVS_DISK_FREE_BYTES_MIN", (1_u64 << 60).to_string());
        server
    });
    server.wait_for_log("disk_full");
    let full = ran(&mut command(directory.path(), &format!("health 127.0.0.1:{port}")));
    assert!(full.status == Some(0) && full.stdout.contains("disk"), "{full:?}");
}
