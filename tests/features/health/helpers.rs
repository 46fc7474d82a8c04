//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::net::SocketAddr;
use std::process::{Command, Output};

use dkvs_tests::eventually;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use serde_json::Value;

/// Runs `dkvs-client` through the first server.
pub(crate) fn client(fleet: &Fleet, credential: &str, arguments: &str) -> Output {
    let mut client = Command::new(binary("dkvs-client"));
    client.args(["--timeout", "20s", "--connect", &fleet.address(0).to_string()]);
    client.args(arguments.split(' ')).env("DKVS_CREDENTIAL", credential).output().unwrap()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Waits until the log and `status` show this state of a server. Returns the remarks of `status`.
pub(crate) async fn status_shows(fleet: &Fleet, server: usize, state: &str, exit: i32) -> String {
    let is_logged = || fleet.log_since(server, 0).contains(&format!("health=\"{state}\""));
    eventually(&format!("the log to show {state}"), || async { is_logged().then_some(()) }).await;
    eventually(&format!("status to show {state}"), || async {
        let json: Value = serde_json::from_slice(&client(fleet, "", "status --json").stdout).ok()?;
        (json["servers"][server]["health"] == state && json["ok"] == (exit == 0)).then_some(())
    })
    .await;
    let status = client(fleet, "", "status");
    let word = if state == "ok" { "up".into() } else { state.replace('_', " ") };
    let row = text(&status.stdout).lines().nth(1 + server).unwrap().to_owned();
    assert!(row.contains(&format!("  {word}  ")), "{status:?}");
    assert_eq!(status.status.code(), Some(exit), "{status:?}");
    text(&status.stderr)
}

/// Checks the front end of a server that takes no writes, and needs no restart.
pub(crate) fn front_end_shows(front_end: SocketAddr, server: SocketAddr, state: &str, summary: &str) {
    let get = |path: &str| http(front_end, &format!("GET {path}"), &[], b"");
    let (health, ready) = (get("/health"), get("/ready"));
    assert_eq!((health.status, ready.status), (200, 503), "{health:?} {ready:?}");
    assert!(ready.text().contains(&format!("{server} {summary}")), "{}", ready.text());
    metrics_show(front_end, server, state);
}

/// Checks the metrics of a server that takes no writes.
pub(crate) fn metrics_show(front_end: SocketAddr, server: SocketAddr, state: &str) {
    let metrics = http(front_end, "GET /metrics", &[], b"").text();
    let set = metrics.lines().filter(|line| line.starts_with("dkvs_health{") && line.ends_with(" 1.0"));
    assert_eq!(
        set.collect::<Vec<_>>(),
        [format!("dkvs_health{{state=\"{state}\",server=\"{server}\"}} 1.0")]
    );
    assert!(metrics.contains(&format!("dkvs_takes_writes{{server=\"{server}\"}} 0.0\n")), "{metrics}");
}
