//! The JSON of each kind of key below `/v2/browse`. The stories of the cluster test its pages and limits.

use std::net::SocketAddr;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{eventually, free_ports};
use serde_json::json;

#[tokio::test]
async fn each_kind_opens_and_wrong_requests_say_what_to_change() {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "");
    let redis = fleet.configure_redis()[0];
    let front_end = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    fleet.configure(1, &format!("http = \"{front_end}\""));
    fleet.start(&fleet.all());
    let has_bundles =
        async || (RawClient::connect(redis).await.last("SELECT 16; DEL s").await == "0").then_some(());
    eventually("bundles", has_bundles).await;

    let commands = "SELECT 16; XADD s 1-1 f v; XADD s 2-1 f w; XGROUP CREATE s lag 0; \
                    XREADGROUP GROUP lag c COUNT 1 STREAMS s >; ZADD z inf m; SET \"\" empty PXAT 4102444800000";
    RawClient::connect(redis).await.last(commands).await;
    let long = "€".repeat(30_000);
    for (request, body) in [
        ("PUT keys/~2E~2E?escape=tilde", &b"one"[..]),
        ("PUT keys/~2E~2E?escape=tilde&ttl=600", b"\xff"),
        ("PUT keys/long", long.as_bytes()),
        ("PUT items/%FF/a", b"v"),
        ("POST counters/n", br#"{"add": 7}"#),
        ("POST sets/s", br#"{"add": ["tea"]}"#),
        ("PUT locks/1/job?holder=ada+l&ttl=600", b""),
        ("PUT locks/1/job?holder=bob&wait=0.5", b""),
    ] {
        let headers = [("DKVS-Timeout", "30"), ("DKVS-Context", "none")];
        let headers = if request.starts_with("PUT") { &headers } else { &headers[..1] };
        let answer = http(front_end, &request.replacen(' ', " /v2/", 1), headers, body);
        assert!(answer.status < 300 || request.contains("bob"), "{request}: {}", answer.text());
    }

    let get = |path: &str| http(front_end, &format!("GET /v2/{path}"), &[], b"");
    let group = json!({ "name": "lag", "consumers": 1, "pending": 1, "last_delivered": "1-1", "lag": 1 });
    let siblings = json!({ "key": "..", "kind": "string", "bytes": 4, "count": 2, "has_more": false, "expires_ms": null });
    for (path, field, expected) in [
        ("browse", "/databases", json!([{ "db": 1, "keys": 1 }, { "db": 16, "keys": 3 }])),
        ("browse/keys?prefix=.", "/keys", json!([siblings])),
        ("browse/keys/value?key=..", "/values/0/value", json!({ "base64": "/w==" })),
        ("browse/keys/value?key=..", "/values/1/value", json!("one")),
        (
            "browse/keys/value?key=long",
            "/values/0/value",
            json!({ "start": long[..65_535], "bytes": 90_000 }),
        ),
        ("browse/keys/value?key=n", "/kind", json!("counter")),
        ("browse/keys/value?key=s", "/elements", json!([["tea"]])),
        ("browse/items", "/keys/0/key", json!({ "base64": "/w==" })),
        ("browse/items/value?key=%FF", "/items/0/values/0/value", json!("v")),
        ("browse/1/value?key=job", "/contenders/0/label", json!("ada l")),
        ("browse/1/value?key=job", "/contenders/1/label", json!("bob")),
        ("browse/16/value?key=", "/expires_ms", json!(4_102_444_800_000_u64)),
        ("browse/16/value?key=z", "/elements", json!([["m", "inf"]])),
        ("browse/16/value?key=s&limit=1", "/next", json!("2-1")),
        ("browse/16/value?key=s&cursor=2-1", "/entries/0/fields", json!([["f", "w"]])),
        ("browse/16/value?key=s", "/groups", json!([group])),
        ("browse/17", "/keys", json!([])),
        ("browse/2/value?key=job", "/kind", json!("not_found")),
        ("explain?key=s&db=16", "/agree", json!(true)),
    ] {
        eventually(path, async || (get(path).json().pointer(field) == Some(&expected)).then_some(())).await;
    }
    for (path, advice) in [
        ("browse/32", "from 0 to 31"),
        ("browse/keys?limit=201", "from 1 to 200"),
        ("browse/keys?cursor=!", "`next` of the page before"),
        ("browse/keys?key=k", "add /value"),
        ("browse/keys/value", "`key` is missing"),
        ("browse/keys/value?key=", "the key is empty"),
        ("explain?key=", "the key is empty"),
    ] {
        let answer = get(path);
        assert!(answer.status == 400 && answer.text().contains(advice), "{path}: {}", answer.text());
    }
}
