//! Keys and siblings at the HTTP front end of real servers.

use dkvs_tests::http::{fleet_with_front_ends, http};

use crate::http::helpers::{get, put};

#[test]
fn keys_and_values_of_any_bytes_go_in_and_come_out_at_every_front_end() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "value_len_max = 100000");
    let every_byte: Vec<u8> = (0..=255).collect();
    for key in ["color", "a/b", "a%2Fb?x", "%00%FF%25", "%C3%A4%20%2E", "%2F", "?", "//"] {
        let path = format!("/v2/keys/{}", key.replace('?', "%3F"));
        assert_eq!(get(front_ends[0], &path).status, 404, "{key}");
        let written = put(front_ends[0], &format!("{path}?overwrite"), &every_byte);
        assert_eq!((written.status, &*written.body), (204, &b""[..]), "{written:?}");
        for front_end in &front_ends {
            let got = get(*front_end, &path);
            assert_eq!((got.status, &got.body), (200, &every_byte), "{key}");
            assert_eq!(got.header("dkvs-context"), written.header("dkvs-context"));
            assert_eq!(got.header("content-type"), "application/octet-stream");
        }
        assert_eq!(http(front_ends[1], &format!("DELETE {path}?overwrite"), &[], b"").status, 204);
        let gone = get(front_ends[2], &path);
        assert_eq!((gone.status, gone.json()["kind"].as_str()), (404, Some("not_found")), "{gone:?}");
        assert!(!gone.header("dkvs-context").is_empty(), "a deletion can be replaced by its context");
    }
    // A slash is the same key, escaped or not.
    assert_eq!(put(front_ends[0], "/v2/keys/x/y?overwrite", b"1").status, 204);
    assert_eq!(get(front_ends[0], "/v2/keys/x%2Fy").body, b"1");
    // A tilde escapes only on request, and only once.
    assert_eq!(get(front_ends[0], "/v2/keys/x~2Fy").status, 404);
    for (tildes, plain) in [
        ("keys/~2E~2E~2f~FF?overwrite&", "keys/..%2F%FF"),
        ("keys/~7E41~2541%7E20?overwrite&", "keys/~41%2541%20"),
        ("items/p~2Fq/s~2F?overwrite&", "items/p%2Fq/s/"),
        ("registers/1/a~20b?", "registers/1/a%20b"),
    ] {
        assert_eq!(put(front_ends[0], &format!("/v2/{tildes}escape=tilde"), b"2").status, 204, "{tildes}");
        assert_eq!(get(front_ends[0], &format!("/v2/{plain}")).body, b"2", "{plain}");
    }

    let long = vec![b'v'; 100_000];
    assert_eq!(put(front_ends[0], "/v2/keys/long?overwrite", &long).status, 204);
    assert_eq!(get(front_ends[1], "/v2/keys/long").body, long);
    let refused = put(front_ends[0], "/v2/keys/long?overwrite", &vec![b'v'; 100_001]);
    assert_eq!((refused.status, refused.json()["kind"].as_str()), (413, Some("too_long")), "{refused:?}");

    let too_long = [&b"186a1\r\n"[..], &long, b"v\r\n0\r\n\r\n"].concat();
    for (path, query) in [("/v2/keys/chunks", "?overwrite"), ("/v2/registers/1/chunks", "")] {
        let good = b"2\r\nab\r\n1\r\nc\r\n0\r\n\r\n";
        for (chunks, status) in [(&good[..], 204), (b"1\r\nx\r\nzz\r\n", 400), (&too_long, 413)] {
            let answer = http(
                front_ends[0],
                &format!("PUT {path}{query}"),
                &[("transfer-encoding", "chunked")],
                chunks,
            );
            assert_eq!(answer.status, status, "{path}: {answer:?}");
        }
        assert_eq!(get(front_ends[0], path).body, b"abc");
    }
}

#[test]
fn values_written_side_by_side_are_siblings_until_a_context_replaces_them() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let (front_end, path) = (front_ends[0], "/v2/keys/tags");
    let never_written = get(front_end, path);
    assert_eq!((never_written.status, never_written.header("dkvs-context")), (404, "none"));
    for value in [&b"red"[..], b"\xFF\x00"] {
        // Both clients have seen no value.
        assert_eq!(http(front_end, "PUT /v2/keys/tags", &[("dkvs-context", "none")], value).status, 204);
    }
    let got = get(front_end, path);
    assert_eq!(got.status, 409, "{got:?}");
    let json = got.json();
    assert_eq!((&json["siblings"], &json["values"][1]["value"]), (&2.into(), &"red".into()), "{json}");
    assert_eq!(json["values"][0]["value"]["base64"], "/wA=");
    assert_eq!(json["context"], got.header("dkvs-context"));
    let latest = get(front_end, "/v2/keys/tags?latest");
    assert_eq!((latest.status, &*latest.body), (200, &b"\xFF\x00"[..]));

    let context = [("dkvs-context", got.header("dkvs-context"))];
    let elsewhere = http(front_end, "PUT /v2/keys/other", &context, b"x");
    assert_eq!(elsewhere.status, 400, "the context belongs to another key: {elsewhere:?}");
    assert_eq!(http(front_end, "PUT /v2/keys/tags", &context, b"red,blue").status, 204);
    assert_eq!(get(front_end, path).body, b"red,blue");
    // The same context again: it has not seen the merged value.
    assert_eq!(http(front_end, "PUT /v2/keys/tags", &context, b"old").status, 204);
    assert_eq!(get(front_end, path).status, 409);
}
