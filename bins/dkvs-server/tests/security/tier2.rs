//! How a cluster's key is made and changed, and when a server needs one.

use std::fs;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use crate::helpers::server::{refused, up_on_free_port};
use crate::security::helpers::{keygen, make_key};

#[test]
fn a_key_file_is_private_and_its_secrets_can_be_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    make_key(path);
    let file = path.join("cluster.key");
    let mode = || fs::metadata(&file).unwrap().permissions().mode() & 0o777;
    let credential = || keygen(path, &["--client", "shop", "--role", "read"]).unwrap();
    assert_eq!(mode(), 0o600);
    assert!(credential().starts_with("dkvs1.read.shop.1."));
    assert!(keygen(path, &["--add"]).unwrap().starts_with("cluster.key has secret 2 now"));
    assert!(credential().starts_with("dkvs1.read.shop.1."));
    keygen(path, &["--use", "2"]).unwrap();
    assert!(credential().starts_with("dkvs1.read.shop.2."));
    let error = keygen(path, &["--drop", "2", "cluster.key"]).unwrap_err();
    assert!(error.contains("cluster.key has no secret 2, or uses it: --use another one first"), "{error}");
    let done = keygen(path, &["--drop", "1", "cluster.key"]).unwrap();
    assert!(done.contains("Look at dkvs-client status first: if it still shows secret 1,"), "{done}");
    assert_eq!((mode(), fs::read_to_string(&file).unwrap().lines().count()), (0o600, 3));
    let error = keygen(path, &["--client", "the shop", "--role", "read"]).unwrap_err();
    assert!(error.contains("the name of a client must have 1 to 32 letters"), "{error}");
    let error = keygen(path, &["--client", "shop", "--role", "server"]).unwrap_err();
    assert!(error.contains("the role of a client must be monitor, read, write or admin"), "{error}");

    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    let (status, error) = refused(path, &["127.0.0.1", "1234", "--cluster-key", "cluster.key"]);
    assert_eq!(status, Some(1));
    assert!(error.contains("(its mode is 644): chmod 600 cluster.key"), "{error}");
}

#[test]
fn a_front_end_that_other_machines_reach_needs_a_key_and_encryption() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    make_key(path);
    fs::write(path.join("tls.crt"), "no certificate").unwrap();
    for (flags, reason) in [
        ("--redis 0.0.0.0:6379", "without a key anybody on the network could read and write all data"),
        (
            "--http [::]:8080 --cluster-key cluster.key",
            "encrypt this front end with --tls-cert FILE --tls-key FILE (or add --tls off, if a proxy",
        ),
        ("--tls-cert tls.crt --tls-key tls.key", "cannot read the private key in tls.key: "),
        ("--config tls.toml", "a certificate needs its private key: set both tls_cert and tls_key"),
    ] {
        fs::write(path.join("tls.toml"), "tls_cert = \"tls.crt\"").unwrap();
        let flags: Vec<&str> = ["127.0.0.1", "1234"].into_iter().chain(flags.split(' ')).collect();
        let (status, error) = refused(path, &flags);
        assert!(status == Some(1) && error.contains(reason), "{flags:?}: {error}");
    }

    let flags = "--memory --servers 1 --base-port 0 --http off --cluster-key cluster.key --tls off --redis";
    let (server, _) = up_on_free_port(path, |port| {
        let front_end = format!("0.0.0.0:{port}");
        flags.split(' ').map(str::to_owned).chain([front_end]).collect()
    });
    server.wait_for_log("this front end has no encryption");
    for hint in [" -a CREDENTIAL\n", "clients need a credential: dkvs-server keygen "] {
        assert!(server.banner.contains(hint), "{}", server.banner);
    }
}

#[test]
fn keygen_writes_the_file_that_it_is_given_and_never_overwrites_one() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let file = path.join("new.key");
    assert_eq!(keygen(path, &["new.key"]).unwrap(), "");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let credential = || keygen(path, &["--client", "shop", "--role", "read", "new.key"]).unwrap();
    let first = credential();
    assert!(keygen(path, &["new.key"]).unwrap_err().contains("new.key exists, and was left as it is"));
    assert_eq!(credential(), first);

    std::os::unix::fs::symlink("new.key", path.join("link.key")).unwrap();
    keygen(path, &["--add", "link.key"]).unwrap();
    assert!(path.join("link.key").is_symlink());
    assert!(fs::read_to_string(&file).unwrap().contains("\n2 "));
}
