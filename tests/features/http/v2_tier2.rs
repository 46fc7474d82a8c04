//! The statuses of failures, and the headers that the front end reads by their specifications.

use dkvs_tests::http::{fleet_with_front_ends, http};
use serde_json::json;

#[test]
fn no_failure_looks_like_success_or_like_an_unchanged_key() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let ask = |request: &str, headers: &[(&str, &str)]| http(front_ends[0], request, headers, b"");
    while ask("PUT /v2/registers/1/%FF", &[]).status != 204 {}
    assert_eq!(ask("GET /v2/registers/1", &[]).json()["keys"], json!([{"base64": "/w=="}]));
    let polls = ["keys/k", "registers/1/%FF"].map(|path| {
        let request = format!("GET /v2/{path}?wait=0.1");
        let tag = ask(&request, &[]).header("etag").to_owned();
        assert_eq!(ask(&request, &[("if-none-match", &tag)]).status, 304);
        (request, tag)
    });

    fleet.pause(1);
    fleet.pause(2);
    for (request, tag) in polls {
        assert_eq!(ask(&request, &[("if-none-match", &tag)]).status, 503, "{request}");
    }
    let unknown = ask("PUT /v2/keys/other?overwrite", &[]);
    assert_eq!((unknown.status, &unknown.json()["kind"]), (504, &json!("unknown")));
    // A repetition may follow a copy that was done, so its outcome is unknown whatever the owners say.
    let id = "8".repeat(32) + &"0".repeat(16);
    let unknown = ask("POST /v2/registers/1/n?add=1", &[("dkvs-operation", &id)]);
    assert_eq!((unknown.status, unknown.header("dkvs-operation")), (504, &*id));
}

#[test]
fn a_get_reads_weak_tags_and_weights() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    assert_eq!(http(front_ends[0], "PUT /v2/keys/k?overwrite", &[], b"v").status, 204);
    let request = "GET /v2/keys/k";
    let got = http(front_ends[0], request, &[("accept", "*/*, text/event-stream;q=0")], b"");
    assert_eq!(got.body, b"v");
    let weak = format!("W/{}", got.header("etag"));
    assert_eq!(http(front_ends[0], request, &[("if-match", &weak)], b"").status, 412);
    let lines = [("if-none-match", "\"other\""), ("if-none-match", &weak)];
    assert_eq!(http(front_ends[0], request, &lines, b"").status, 304);
}
