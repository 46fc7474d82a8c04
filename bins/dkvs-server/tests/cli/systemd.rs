//! What a unit needs: notifications, and secrets from `LoadCredential=`.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use super::support::{command, command_up, ran};

#[test]
fn systemd_hears_of_the_start_a_reload_and_the_stop() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let mut messages = std::iter::repeat_with(|| {
        let mut message = [0; 100];
        let len = systemd.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..len]).into_owned()
    });
    let (server, _) = command_up(|port| {
        let mut server = command(directory.path(), &format!("--memory 127.0.0.1 {port}"));
        server.env("NOTIFY_SOCKET", &socket);
        server
    });
    assert_eq!(messages.next().unwrap(), "EXTEND_TIMEOUT_USEC=60000000");
    let mut next = || messages.find(|message| !message.starts_with("EXTEND")).unwrap();
    assert_eq!(next(), "READY=1");
    server.signal("HUP");
    assert_eq!([next(), next()], ["RELOADING=1", "READY=1"]);
    assert_eq!(server.end_with("TERM").status, Some(0));
    assert_eq!(next(), "STOPPING=1");
}

#[test]
fn a_credential_stands_in_for_a_key_that_cannot_be_opened() {
    let directory = tempfile::tempdir().unwrap();
    let (path, credentials) = (directory.path(), directory.path().join("credentials"));
    fs::create_dir(&credentials).unwrap();
    fs::write(path.join("dkvs.toml"), "cluster_key = 'cluster.key'\nmemory = true\n").unwrap();
    let unit = |port: u16| {
        let mut server = command(path, &format!("--config dkvs.toml 127.0.0.1 {port}"));
        server.env("CREDENTIALS_DIRECTORY", &credentials);
        server
    };
    let reload_log = || {
        let (server, _) = command_up(unit);
        server.signal("HUP");
        server.wait_for_log("the keys were read again").concat()
    };

    fs::write(credentials.join("cluster.key"), "\n").unwrap();
    let missing = ran(&mut unit(1234));
    assert!(missing.status == Some(1) && !missing.stderr.contains("credentials/"), "{missing:?}");

    fs::remove_file(credentials.join("cluster.key")).unwrap();
    ran(&mut command(&credentials, "keygen cluster.key"));
    assert!(reload_log().contains("a change to the original needs a restart"));

    ran(&mut command(path, "keygen cluster.key"));
    assert!(!reload_log().contains("credentials/"), "the original is preferred");
}
