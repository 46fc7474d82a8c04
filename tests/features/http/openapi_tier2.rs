//! Schemathesis makes requests from the description of the HTTP front end, and checks the answers against it.

use std::process::Command;

use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::tools::has_tool;

#[test]
fn generated_requests_get_the_answers_of_the_description() {
    if !has_tool("schemathesis", &["--version"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    // A generated timeout may be too short for any answer, so all requests get the same. Schemathesis takes that header
    // for a string, and would expect its refusal if the description called it a number.
    let mut description = http(front_ends[0], "GET /openapi.json", &[], b"").json();
    description["components"]["parameters"]["timeout"]["schema"] = serde_json::json!({ "type": "string" });
    std::fs::write(directory.path().join("openapi.json"), description.to_string()).unwrap();
    // A schema cannot say that w must not exceed n, so the last check would fail.
    let tested = Command::new("schemathesis")
        .args(["run", "openapi.json", "--url", &format!("http://{}", front_ends[0])])
        .args(["--max-examples", "20", "--generation-deterministic", "--continue-on-failure"])
        .args(["--exclude-checks", "positive_data_acceptance"])
        .args(["--header", "DKVS-Timeout: 30"])
        .current_dir(directory.path())
        .output()
        .unwrap();
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stdout));
}
