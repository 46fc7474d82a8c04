//! Where `/v2` differs from `/v1`, and what both read by the specifications.

use serde_json::json;

use dkvs_tests::http::{fleet_with_front_ends, http};

#[test]
fn a_write_says_what_it_replaces() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let ask = |request: &str, context: &[&str], body: &[u8]| {
        let headers = Vec::from_iter(context.iter().map(|context| ("dkvs-context", *context)));
        http(front_ends[0], &request.replacen(' ', " /v2/keys/", 1), &headers, body)
    };
    let absent = ask("GET k", &[], b"");
    assert_eq!((absent.status, absent.header("dkvs-context")), (404, "none"));
    for value in [&b"milk"[..], b"\xff\x01"] {
        assert_eq!(ask("PUT k?durability=fsync", &["none"], value).status, 204);
    }
    for (request, context, status, reason) in [
        ("PUT k", &[][..], 428, "?overwrite"),
        ("DELETE k", &[], 428, "?overwrite"),
        ("PUT k?overwrite=false", &[], 428, "?overwrite"),
        ("PUT k", &[""], 400, "is empty"),
        ("PUT k", &["null"], 400, "get the key again"),
        ("PUT k", &["none", "none"], 400, "get the key again"),
        ("PUT k?overwrite", &["none"], 400, "not both"),
        ("PUT k?overwrite=maybe", &[], 400, "neither true nor false"),
        ("PUT k?overwrite&durability=disk", &[], 400, "`fsync`"),
        ("GET k?after=", &[], 400, "is empty"),
    ] {
        let answer = ask(request, context, b"lost");
        assert!(answer.status == status && answer.text().contains(reason), "{request}: {}", answer.text());
    }

    let both = ask("GET k?r=3&latest=false", &[], b"");
    let json = both.json();
    assert_eq!(both.status, 300);
    assert_eq!(
        [&json["values"][0]["value"], &json["values"][1]["value"]],
        [&json!({"base64": "/wE="}), &json!("milk")]
    );
    assert_eq!(ask("PUT k", &[both.header("dkvs-context")], b"merged").status, 204);
    assert_eq!(ask("GET k", &[], b"").text(), "merged");
    assert_eq!(ask("DELETE k?overwrite", &[], b"").status, 204);
    assert_eq!(ask("GET k", &[], b"").status, 404);
}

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
    for (request, status) in [("PUT /v2/keys/other?overwrite", 504), ("PUT /v1/keys/other", 202)] {
        let unknown = ask(request, &[]);
        assert_eq!((unknown.status, &unknown.json()["kind"]), (status, &json!("unknown")));
    }
    // A repetition may follow a copy that was done, so its outcome is unknown whatever the owners say.
    let id = "8".repeat(32) + &"0".repeat(16);
    let unknown = ask("POST /v2/registers/1/n?add=1", &[("dkvs-operation", &id)]);
    assert_eq!((unknown.status, unknown.header("dkvs-operation")), (504, &*id));
}

#[test]
fn both_versions_read_weak_tags_and_weights() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    assert_eq!(http(front_ends[0], "PUT /v2/keys/k?overwrite", &[], b"v").status, 204);
    for request in ["GET /v1/keys/k", "GET /v2/keys/k"] {
        let got = http(front_ends[0], request, &[("accept", "*/*, text/event-stream;q=0")], b"");
        assert_eq!(got.body, b"v");
        let weak = format!("W/{}", got.header("etag"));
        assert_eq!(http(front_ends[0], request, &[("if-match", &weak)], b"").status, 412);
        let lines = [("if-none-match", "\"other\""), ("if-none-match", &weak)];
        assert_eq!(http(front_ends[0], request, &lines, b"").status, 304);
    }
}
