//! `status`, the probes, the metrics and the log of real servers show the same health state.

use dkvs::HealthState;
use dkvs_testkit::eventually;
use dkvs_tests::http::{fleet_with_front_ends, http};

use crate::health::helpers::{metrics_show, status_shows};

#[tokio::test]
async fn a_server_with_a_full_disk_takes_no_writes_and_keeps_its_clients() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, front_ends) =
        fleet_with_front_ends(directory.path(), "disk_free_bytes_min = 1000000000000000000");
    status_shows(&fleet, 0, "disk_full", 3).await;
    metrics_show(front_ends[0], fleet.address(0), "disk_full");
    for probe in ["GET /health", "GET /ready", "GET /ready?filled"] {
        eventually(probe, async || (http(front_ends[0], probe, &[], b"").status == 200).then_some(())).await;
    }
}

#[test]
fn each_state_has_a_row_in_the_manual_and_each_that_needs_an_operator_an_alert() {
    let (manual, alerts) =
        (include_str!("../../../docs/reference/health.md"), include_str!("../../../configs/alerts.yml"));
    for state in HealthState::REPORTED {
        let name = state.name();
        let row = manual.lines().find(|line| line.starts_with(&format!("| `{name}` |"))).expect(name);
        let code = |passes| if passes { 200 } else { 503 };
        let (exit, health) = (if state.is_fault() { 3 } else { 0 }, code(!state.needs_restart()));
        let exit = if *state == HealthState::Left { "-".into() } else { exit.to_string() };
        assert!(row.ends_with(&format!("| {exit} | {health} | {} |", code(state.is_ready()))), "{row}");
        assert!(state.advice().is_none() || alerts.contains(name), "no alert names {name}");
    }
}
