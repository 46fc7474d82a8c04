//! Secrets from a unit's `LoadCredential=`.

use std::fs;

use crate::helpers::server::{command, command_up, ran};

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
