//! Counters, sets and hashes over HTTP.

use dkvs_tests::http::{fleet_with_front_ends, http};

use crate::datacenters::helpers::until;

#[test]
fn any_server_takes_a_change_and_a_wrong_request_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    for front_end in &front_ends {
        until("count", || http(*front_end, "DELETE /v2/counters/n?w=3", &[], b"").text());
    }
    let table = [
        ("GET counters/n", "", 200, r#""sum":0"#),
        ("POST counters/n?ttl=600", r#"{"add": 7}"#, 200, r#""sum":7"#),
        ("POST counters/n", r#"{"add": 1.5}"#, 400, "the body must be"),
        ("POST counters/n", r#"{"add": 9223372036854775807}"#, 400, "overflow"),
        ("POST counters/n?sloppy", r#"{"add": 1}"#, 400, "sloppy"),
        ("POST sets/n", r#"{"add": ["a"]}"#, 400, "another type"),
        ("POST counters/n", r#"{"add": -2}"#, 200, r#""sum":5"#),
        ("GET keys/n", "", 200, "5"),
        ("PUT keys/wide?overwrite", "9223372036854775808", 204, ""),
        ("GET counters/wide", "", 200, r#""sum":9223372036854775808"#),
        ("POST sets/s", r#"{"add": ["b", "a", {"base64": "/w=="}]}"#, 200, r#""count":3"#),
        ("POST sets/s", r#"{"remove": ["b", "c"]}"#, 200, r#""count":1"#),
        ("GET sets/s", "", 200, r#"["a",{"base64":"/w=="}]"#),
        ("GET keys/s", "", 400, "holds a set"),
        ("POST hashes/h", r#"{"set": [["a", "1"], ["b", "x"]]}"#, 200, r#""count":2"#),
        ("POST hashes/h", r#"{"add": ["a", 2]}"#, 200, r#""sum":3"#),
        ("POST hashes/h", r#"{"remove": ["b"]}"#, 200, r#""count":1"#),
        ("GET hashes/h", "", 200, r#"[["a","3"]]"#),
        ("DELETE hashes/h", "", 200, r#""count":1"#),
        ("GET hashes/h", "", 200, r#""elements":[]"#),
    ];
    for ((request, body, status, text), front_end) in table.into_iter().zip(front_ends.iter().cycle()) {
        let answer = http(*front_end, &request.replacen(' ', " /v2/", 1), &[], body.as_bytes());
        assert!(
            answer.status == status && answer.text().contains(text),
            "{request} {body}: {}",
            answer.text()
        );
    }
}
