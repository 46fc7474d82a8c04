//! `status`, the probes, the metrics and the log of real servers show the same health state.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use dkvs::ClientConfig;
use dkvs_auth::Role;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::binary;
use dkvs_tests::tls::ask_encrypted;
use dkvs_tests::{PATIENCE, SILENCE_MAX, eventually, free_ports};
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::health::helpers::{client, front_end_shows, status_shows, text};

#[tokio::test]
async fn a_server_on_an_older_copy_of_its_disk_is_shown_as_such_everywhere() {
    let directory = tempfile::tempdir().unwrap();
    let settings = "reap_interval_ms = 100\ntimeout_max_ms = 1000";
    let (mut fleet, front_ends) = fleet_with_front_ends(directory.path(), settings);
    let library = fleet
        .client(ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() })
        .await;
    eventually("a put", || async { library.put("k", "v").w(3).await.ok() }).await;
    assert!(fleet.terminate(2).success());
    let backup = directory.path().join("backup");
    assert!(Command::new("cp").arg("-a").args([&fleet.data(2), &backup]).status().unwrap().success());
    fleet.start(&[2]);
    eventually("a delete", || async { library.delete("k").w(3).await.ok() }).await;
    eventually("tombstone GC", || async {
        let statuses = library.statuses(PATIENCE).await.1;
        statuses.iter().all(|status| status.as_ref().is_ok_and(|status| status.reaped > 0)).then_some(())
    })
    .await;
    assert!(fleet.terminate(2).success());
    fs::remove_dir_all(fleet.data(2)).unwrap();
    fs::rename(backup, fleet.data(2)).unwrap();
    fleet.start(&[2]);

    let server = fleet.address(2);
    let remarks = status_shows(&fleet, 2, "older_copy", 3).await;
    assert!(remarks.contains("Start it on the right data directory, or on an empty one"), "{remarks}");
    assert!(remarks.contains(&format!("unhealthy: {server} runs on an older copy of its disk")), "{remarks}");
    front_end_shows(front_ends[2], server, "older_copy", "runs on an older copy of its disk");
    eventually("another front end to show it", || async {
        let status = http(front_ends[0], "GET /v2/status", &[], b"").json();
        (status["servers"][2]["health"] == "older_copy").then_some(())
    })
    .await;
    assert_eq!(http(front_ends[0], "GET /ready", &[], b"").status, 200);
}

#[tokio::test]
async fn a_server_that_has_left_gets_no_traffic_and_no_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "n = 2");
    let remove = format!("cluster remove {}", fleet.owner(2));
    eventually("the command", || async { client(&fleet, "", &remove).status.success().then_some(()) }).await;
    eventually("its log", || async { fleet.log_since(2, 0).contains("health=\"left\"").then_some(()) }).await;
    // With this the front end learns that its server is no member.
    assert_eq!(http(front_ends[2], "GET /v2/status", &[], b"").status, 200);
    front_end_shows(front_ends[2], fleet.address(2), "left", "has left the cluster");
}

/// Writes a certificate that has so many days left, and returns it.
fn write_certificate(directory: &Path, days_left: i32) -> CertificateDer<'static> {
    let day = Duration::from_secs(86_400);
    let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
    let (now, time) = (SystemTime::now(), day * days_left.unsigned_abs());
    params.not_after = if days_left < 0 { now - time } else { now + time }.into();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    fs::write(directory.join("tls.crt"), certificate.pem()).unwrap();
    fs::write(directory.join("tls.key"), key.serialize_pem()).unwrap();
    certificate.der().clone()
}

#[tokio::test]
async fn the_state_follows_the_certificate_and_a_reload_logs_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let front_end = free_ports(1)[0];
    let settings = format!("tls_cert = \"tls.crt\"\ntls_key = \"tls.key\"\nhttp = \"127.0.0.1:{front_end}\"");
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, &settings);
    let probes = |trusted: &CertificateDer<'static>| {
        ["/health", "/ready"].map(|path| {
            let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
            let answer = ask_encrypted(([127, 0, 0, 1], front_end).into(), trusted, &request).unwrap();
            answer.starts_with("HTTP/1.1 200 ")
        })
    };
    let expired = write_certificate(directory.path(), -1);
    fleet.start(&[0]);
    status_shows(&fleet, 0, "cert_expired", 3).await;
    assert_eq!(probes(&expired), [true, false]);
    for (days_left, state) in [(13, "cert_expiring"), (15, "ok")] {
        let valid = write_certificate(directory.path(), days_left);
        fleet.signal(0, "HUP");
        status_shows(&fleet, 0, state, 0).await;
        assert_eq!(probes(&valid), [true, true]);
    }
    let is_reload = |line: &&str| line.contains("was read again") && line.contains("tls.crt expires=\"2");
    let reloads = || fleet.log_since(0, 0).lines().filter(is_reload).count();
    eventually("both reloads in the log", || async { (reloads() == 2).then_some(()) }).await;
    assert!(!fleet.log_since(0, 0).contains("the keys were read again"), "there are none");
}

#[tokio::test]
async fn status_asks_for_the_role_admin_and_a_reload_logs_its_keys() {
    let directory = tempfile::tempdir().unwrap();
    write_key(directory.path(), &secrets());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "cluster_key = \"cluster.key\"");
    fleet.start(&[0]);
    for command in ["status", "status --json", "explain k"] {
        let refused = client(&fleet, &credential(Role::Write), command);
        let said = text(&refused.stdout) + &text(&refused.stderr);
        assert!(said.contains("needs a credential with the role admin") && !said.contains("down"), "{said}");
        assert_eq!(refused.status.code(), Some(4));
    }
    assert!(client(&fleet, &credential(Role::Admin), "status").status.success());

    fleet.configure(0, "revoked = [\"shop\"]");
    fleet.signal(0, "HUP");
    let loaded = "cluster.key secrets=[1] in_use=1 revoked=[\"shop\"]";
    eventually("the log", || async { fleet.log_since(0, 0).contains(loaded).then_some(()) }).await;
}
