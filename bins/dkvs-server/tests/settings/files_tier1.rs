//! Files and paths as people save and type them.

use std::fs;

use crate::helpers::server::{refused, up_on_free_port};

#[test]
fn other_encodings_and_a_tilde_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let utf16: Vec<u8> = "\u{feff}127.0.0.1 1234 8".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(path.join("list.txt"), utf16).unwrap();
    for (flag, part) in [
        ("--ring=list.txt", "list.txt: it is saved as UTF-16"),
        ("--data-dir=~/dkvs", "only a shell expands ~"),
    ] {
        let (status, error) = refused(path, &["127.0.0.1", "1234", flag]);
        assert!(status == Some(1) && error.contains(part), "{error}");
    }
    assert!(!path.join("~").exists());
}

#[test]
fn zones_that_differ_only_by_case_get_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (_other, other_port) = crate::helpers::server::occupied_port();
    let (server, _) = up_on_free_port(path, |port| {
        let list = format!("127.0.0.1:{port} 8 Rack-1\n127.0.0.1:{other_port} 8 rack-1\n");
        fs::write(path.join("servers.txt"), list).unwrap();
        vec!["127.0.0.1".to_owned(), port.to_string()]
    });
    server.wait_for_log("the zones Rack-1 and rack-1 differ only by case");
}
