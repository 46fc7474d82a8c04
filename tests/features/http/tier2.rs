//! The HTTP front end of real servers: wrong requests, conditions, probes, and its own description.

use dkvs_tests::http::{fleet_with_front_ends, http};

use crate::http::helpers::{get, put};

#[test]
fn a_wrong_request_is_told_what_is_wrong_and_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let front_end = front_ends[0];
    let cases = [
        ("GET /v2/keys/", 404, "not_found", "/openapi.json"),
        ("POST /v2/keys/k", 405, "usage", "/openapi.json"),
        ("PUT /v2/keys/k?ttl=soon", 400, "usage", "ttl must be a number of seconds"),
        ("PUT /v2/keys/k?overwrite&ttl=0", 400, "usage", "1 ms to 100 years"),
        ("PUT /v2/keys/k?r=2", 400, "usage", "no parameter `r` here; this request takes `n`, `w`"),
        ("PUT /v2/keys/k?w=-1", 400, "usage", "w must be a positive"),
        ("PUT /v2/keys/k?w=1&w=1", 400, "usage", "`w` is given twice"),
        ("PUT /v2/keys/k?escape=percent", 400, "usage", "escape must be tilde"),
        ("PUT /v2/keys/k~2?escape=tilde", 400, "usage", "two hexadecimal digits"),
        (
            "PUT /v2/keys/k?overwrite&w=4",
            400,
            "usage",
            "w is 4; it must be at most 3, the number of copies (n)",
        ),
        ("DELETE /v2/keys/k?ttl=5", 400, "usage", "a deletion does not expire"),
        ("GET /v2/keys/k?n=9", 400, "usage", "n is 9; it must be at most 3, the number of servers"),
        ("PUT /v2/keys/k", 428, "usage", "?overwrite"),
        ("GET /v2", 404, "not_found", "/openapi.json"),
    ];
    for (request, status, kind, reason) in cases {
        let answer = http(front_end, request, &[], b"v");
        let json = answer.json();
        assert_eq!((answer.status, json["kind"].as_str()), (status, Some(kind)), "{request}: {json}");
        assert!(json["error"].as_str().unwrap().contains(reason), "{request}: {json}");
    }
    for header in
        [("origin", "http://evil.example"), ("host", "evil.example"), ("sec-fetch-site", "cross-site")]
    {
        let answer = http(front_end, "PUT /v2/keys/k?overwrite", &[header], b"v");
        assert_eq!((answer.status, answer.json()["kind"].as_str()), (403, Some("forbidden")), "{header:?}");
    }
    assert_eq!(http(front_end, "OPTIONS /v2/keys/k", &[], b"").header("access-control-allow-origin"), "");
    let long = "x".repeat(1 << 20);
    assert_eq!(http(front_end, "GET /v2/keys/k", &[("x", &long)], b"").status, 431);
    assert_eq!(get(front_end, "/v2/keys/k").status, 404);
}

#[test]
fn a_condition_or_a_range_is_honoured_or_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let front_end = front_ends[0];
    assert_eq!(put(front_end, "/v2/keys/k?overwrite", b"kept").status, 204);
    let cases = [
        (("If-Match", "\"tag\""), 412),
        (("If-Match", "*"), 200),
        (("If-None-Match", "\"tag\""), 200),
        (("If-None-Match", "*"), 304),
        (("If-Unmodified-Since", "Sat, 01 Jan 2000 00:00:00 GMT"), 200),
        (("Content-Range", "bytes 1-1/4"), 200),
        (("Range", "bytes=1-1"), 200),
    ];
    for (header, status_of_get) in cases {
        for (request, body) in [("PUT /v2/keys/k?overwrite", &b"x"[..]), ("DELETE /v2/keys/k?overwrite", b"")]
        {
            let answer = http(front_end, request, &[header], body);
            assert_eq!(answer.status, 400, "{request} with {header:?}");
            assert!(answer.json()["error"].as_str().unwrap().starts_with(header.0), "{answer:?}");
        }
        assert_eq!(http(front_end, "GET /v2/keys/k", &[header], b"").status, status_of_get, "{header:?}");
        assert_eq!(http(front_end, "GET /v2/keys/none", &[header], b"").status, 404, "{header:?}");
    }
    assert_eq!(get(front_end, "/v2/keys/k").body, b"kept");
}

#[test]
fn a_front_end_behind_a_proxy_accepts_the_names_that_it_is_told() {
    let directory = tempfile::tempdir().unwrap();
    let settings = "http_hosts = [\"kv.example.org\"]\ninsecure = true";
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), settings);
    for (host, origin, status) in [
        ("kv.example.org", "https://kv.example.org", 204),
        ("kv.example.org", "https://evil.example", 403),
        ("evil.example", "https://evil.example", 403),
    ] {
        let answer =
            http(front_ends[0], "PUT /v2/keys/k?overwrite", &[("host", host), ("origin", origin)], b"v");
        assert_eq!(answer.status, status, "{host} {origin}: {answer:?}");
    }
}

#[test]
fn probes_tell_of_this_server_and_status_codes_of_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) = fleet_with_front_ends(directory.path(), "ping_interval_ms = 50");
    let front_end = front_ends[0];
    assert_eq!(put(front_end, "/v2/keys/k?overwrite", b"v").status, 204);
    for path in ["/health", "/ready", "/ready?quorum", "/ready?filled"] {
        assert_eq!(get(front_end, path).status, 200, "{path}");
    }
    fleet.kill(&[1, 2]);
    let read = get(front_end, "/v2/keys/k");
    assert_eq!((read.status, read.header("retry-after")), (503, "1"), "{read:?}");
    assert_eq!(get(front_end, "/v2/keys/k?r=1").body, b"v");
    let written = put(front_end, "/v2/keys/k?overwrite", b"w");
    assert_eq!((written.status, written.json()["kind"].as_str()), (504, Some("unknown")), "{written:?}");
    let status = get(front_end, "/v2/status").json();
    let states: Vec<_> =
        status["servers"].as_array().unwrap().iter().map(|server| &server["state"]).collect();
    assert_eq!(states, ["up", "down", "down"]);

    for path in ["/health", "/ready"] {
        assert_eq!(get(front_end, path).status, 200, "{path} ignores other servers");
    }
    // The server needs some pings to notice it.
    while get(front_end, "/ready?quorum").status == 200 {}
    let reason = get(front_end, "/ready?quorum").json();
    assert!(reason["error"].as_str().unwrap().starts_with("2 of 3 servers are down"), "{reason}");
}

#[test]
fn the_description_fits_the_running_front_end() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let description = get(front_ends[0], "/openapi.json").json();
    for (path, methods) in description["paths"].as_object().unwrap() {
        let path = path.replace("{key}", "k").replace("{db}", "1");
        for method in ["get", "put", "post", "delete"] {
            let request = format!("{} {path}", method.to_uppercase());
            let is_known = !matches!(http(front_ends[0], &request, &[], b"").status, 405);
            assert_eq!(is_known, methods.get(method).is_some(), "{request}");
        }
    }
}
