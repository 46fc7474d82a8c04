//! Settings from environment variables, and the file that the server prints.

use std::fs;

use crate::helpers::server::{command, command_up, ran};

#[test]
fn variables_override_the_printed_settings_and_flags_override_both() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    fs::create_dir(path.join("etc")).unwrap();
    let printed = ran(&mut command(path, "settings")).stdout;
    fs::write(path.join("etc/dkvs.toml"), printed.replace("memory = false", "memory = true")).unwrap();
    let (server, port) = command_up(|port| {
        let mut server = command(path, "--durability interval");
        server.env("DKVS_LISTEN", format!("127.0.0.1:{port}")).envs([
            ("DKVS_CONFIG", "etc/dkvs.toml"),
            ("DKVS_DATA_DIR", "data"),
            ("DKVS_DURABILITY", "memory"),
            ("DKVS_LOG", "info"),
            ("DKVS_N", ""),
            ("DKVS_PORT", "tcp://10.0.0.1:1234"),
        ]);
        server
    });
    assert!(server.banner.contains(&format!("server 127.0.0.1:{port}")), "{}", server.banner);
    assert!(server.banner.contains("a power cut loses the last moment"), "{}", server.banner);
    assert!(path.join("data/store").is_dir(), "a variable's path starts at the working directory");
    server.wait_for_log("serving");
}

#[test]
fn a_bad_variable_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let ended = ran(command(directory.path(), "--base-port 0").env("DKVS_CACHE_BYTES_MAX", "1G"));
    assert_eq!(ended.status, Some(1));
    assert_eq!(ended.stderr, "error: DKVS_CACHE_BYTES_MAX is \"1G\": expected a whole number\n");
}

#[test]
fn a_slip_in_the_variable_for_the_data_starts_no_empty_store() {
    let directory = tempfile::tempdir().unwrap();
    let table = [
        ("DKVS_DATADIR", "data", "did you mean DKVS_DATA_DIR?"),
        ("DKVS_DATA_DIR", "\"data\"", "it is in quotes"),
        ("DKVS_DATA_DIR", "data\r", "it ends in CR"),
        ("DKVS_REVOKED", "'shop'", "it is in quotes"),
        ("DKVS_CONFIG", "/dev/zero", "is it the right file?"),
    ];
    for (name, value, reason) in table {
        let ended = ran(command(directory.path(), "127.0.0.1 1").env(name, value));
        assert!(ended.status == Some(1) && ended.stderr.contains(reason), "{name}={value:?}: {ended:?}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
