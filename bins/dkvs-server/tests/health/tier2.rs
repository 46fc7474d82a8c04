//! `dkvs-server health`, and the keys that a container makes for itself.

use std::fs;

use crate::helpers::server::{command, command_up, ran};

#[test]
fn health_passes_while_the_server_takes_requests() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    ran(&mut command(path, "keygen cluster.key"));
    let with_settings = |arguments, port: u16| {
        let mut command = command(path, arguments);
        command.env("DKVS_LISTEN", format!("127.0.0.1:{port}")).env("DKVS_CLUSTER_KEY", "cluster.key");
        command
    };
    let (server, port) = command_up(|port| with_settings("--memory", port));
    let well = ran(&mut with_settings("health", port));
    assert_eq!((well.status, well.stdout.as_str()), (Some(0), "ok\n"), "{well:?}");
    server.signal("STOP");
    let silent = ran(&mut with_settings("health", port));
    assert!(silent.status == Some(1) && silent.stderr.contains("does not answer"), "{silent:?}");
}

#[test]
fn keygen_can_be_repeated_without_a_shell_and_never_loses_the_key() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let keygen = |arguments: &str| ran(&mut command(path, &format!("keygen cluster.key {arguments}")));
    let read = |name| fs::read_to_string(path.join(name)).unwrap();
    assert_eq!(keygen("--if-missing").status, Some(0));
    let key = read("cluster.key");
    assert_eq!(keygen("--if-missing").status, Some(0));
    fs::write(path.join("copy.key"), &key).unwrap();
    for name in ["./cluster.key", "copy.key"] {
        assert_eq!(keygen(&format!("--client shop --role read --output {name}")).status, Some(1));
        assert_eq!(read(name), key);
    }
    assert_eq!(keygen("--client shop --role read --output shop").status, Some(0));
    assert_eq!(read("shop"), keygen("--client shop --role read").stdout);
}
