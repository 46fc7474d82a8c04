//! The JSON of each kind of key below `/v2/browse`. The stories of the cluster test its pages and limits.

use std::net::SocketAddr;
use std::path::Path;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{eventually, free_ports};
use serde_json::{Value, json};

/// Three servers, and the addresses of a Redis and an HTTP front end.
async fn start(directory: &Path) -> (Fleet, SocketAddr, SocketAddr) {
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 3, "");
    let redis = fleet.configure_redis()[0];
    let front_end = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    fleet.configure(1, &format!("http = \"{front_end}\""));
    fleet.start(&fleet.all());
    let has_bundles =
        async || (RawClient::connect(redis).await.last("SELECT 16; DEL s").await == "0").then_some(());
    eventually("bundles", has_bundles).await;
    (fleet, redis, front_end)
}

#[tokio::test]
async fn each_kind_opens_and_wrong_requests_say_what_to_change() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, redis, front_end) = start(directory.path()).await;
    let commands = "SELECT 16; XADD s 1-1 f v; XADD s 2-1 f w; XGROUP CREATE s lag 0; \
                    XREADGROUP GROUP lag c COUNT 1 STREAMS s >; ZADD z inf m; SET \"\" empty PXAT 4102444800000";
    RawClient::connect(redis).await.last(commands).await;
    RawClient::connect(redis).await.last("SELECT 2; SET low v").await;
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
        (
            "browse",
            "/databases",
            json!([{ "db": 2, "keys": 1 }, { "db": 16, "keys": 3 }, { "db": 101, "keys": 1 }]),
        ),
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
        ("browse/keys/value?key=s&element=tea", "/elements", json!([["tea"]])),
        ("browse/keys/value?key=s&element=te", "/elements", json!([])),
        ("browse/items", "/keys/0/key", json!({ "base64": "/w==" })),
        ("browse/items/value?key=%FF", "/items/0/values/0/value", json!("v")),
        ("browse/101/value?key=job", "/contenders/0/label", json!("ada l")),
        ("browse/101/value?key=job", "/contenders/1/label", json!("bob")),
        ("browse/16/value?key=", "/expires_ms", json!(4_102_444_800_000_u64)),
        ("browse/16/value?key=z", "/elements", json!([["m", "inf"]])),
        ("browse/16/value?key=s&limit=1", "/next", json!("2-1")),
        ("browse/16/value?key=s&cursor=2-1", "/entries/0/fields", json!([["f", "w"]])),
        ("browse/16/value?key=s", "/groups", json!([group])),
        ("browse/17", "/keys", json!([])),
        ("browse", "/redis_db0", json!("own")),
        ("browse/2", "/keys/0/key", json!("low")),
        ("browse/100/value?key=n", "/kind", json!("counter")),
        ("explain?key=low&db=2", "/acceptors/0/accepted/type", json!("bundle")),
        ("explain?key=n&db=100", "/owners/0/state", json!("up")),
        ("status", "/bundles/0/db", json!(2)),
        ("browse/1/value?key=job", "/kind", json!("not_found")),
        ("explain?key=s&db=16", "/agree", json!(true)),
    ] {
        eventually(path, async || (get(path).json().pointer(field) == Some(&expected)).then_some(())).await;
    }
    for (path, advice) in [
        ("browse/32", "from 0 to 31"),
        ("explain?key=k&db=34", "from 100 to 116"),
        ("registers/101/k", "give the namespace 1"),
        ("browse/keys?limit=201", "from 1 to 200"),
        ("browse/keys?cursor=!", "`next` of the page before"),
        ("browse/keys?key=k", "add /value"),
        ("browse/keys/value", "`key` is missing"),
        ("browse/keys/value?key=", "the key is empty"),
        ("browse/keys?reverse", "add /value"),
        ("browse/keys?prefix=a&pattern=b", "either prefix or pattern"),
        (&format!("browse/keys?pattern={}", "*".repeat(257)), "at most 256 bytes"),
        ("browse/keys/value?key=s&pattern=*", "are for lists"),
        ("browse/keys/value?key=s&reverse=maybe", "neither true nor false"),
        ("browse/keys/value?key=n&element=f", "a counter has no named elements"),
        ("browse/101/value?key=job&element=f", "a lock has no named elements"),
        ("browse/16/value?key=s&element=%FF", "by its id"),
        ("explain?key=", "the key is empty"),
    ] {
        let answer = get(path);
        assert!(answer.status == 400 && answer.text().contains(advice), "{path}: {}", answer.text());
    }
}

/// Follows the cursors two rows at a time. Returns the text at `pointer` in each row of the array `rows`.
async fn all_pages(front_end: SocketAddr, path: &str, rows: &str, pointer: &str) -> Vec<String> {
    let mut texts = Vec::new();
    let mut cursor = String::new();
    loop {
        let request = format!("GET /v2/browse/{path}&limit=2{cursor}");
        let answered =
            async || Some(http(front_end, &request, &[], b"")).filter(|answer| answer.status < 500);
        let page = eventually(&request, answered).await.json();
        let text = |row: &Value| row.pointer(pointer).and_then(Value::as_str).unwrap().to_owned();
        texts.extend(page[rows].as_array().unwrap_or_else(|| panic!("{request}: {page}")).iter().map(text));
        let Some(next) = page["next"].as_str() else { return texts };
        cursor = format!("&cursor={next}");
    }
}

#[tokio::test]
async fn patterns_find_keys_and_keys_open_in_reverse_or_at_one_element() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, redis, front_end) = start(directory.path()).await;
    let mut redis = RawClient::connect(redis).await;
    for db in [100, 101, 0] {
        let commands = "SET u:1:s v; SET u:2:s v; SET u:3:s v; SET u:10:s v; SET u:1:c v; SET u* v";
        redis.last(&format!("SELECT {db}; {commands}")).await;
    }
    for space in ["keys", "101", "0"] {
        for (pattern, expected) in [
            ("u:*:s", "u:10:s u:1:s u:2:s u:3:s"),
            ("u:%3F:[^s]", "u:1:c"),
            ("*[2-3]*", "u:2:s u:3:s"),
            ("u%5C*", "u*"),
            ("u:1:s", "u:1:s"),
            ("u:1", ""),
        ] {
            let mut keys = all_pages(front_end, &format!("{space}?pattern={pattern}"), "keys", "/key").await;
            keys.sort();
            assert_eq!(keys.join(" "), expected, "{pattern} in {space}");
        }
    }

    for db in [101, 16] {
        let commands = "RPUSH l a b c d e; ZADD z 1 a 2 b 3 c 4 d 5.5 e; HSET h f v g w; SADD m a b; \
                        XADD x 1-0 f v; XADD x 2-0 f v; XADD x 2-1 f v; XADD x 2-2 f v; XADD x 3-0 f v";
        redis.last(&format!("SELECT {db}; {commands}")).await;
        for (query, rows, pointer, expected) in [
            ("l&reverse", "elements", "/0", "4 3 2 1 0"),
            ("l&reverse", "elements", "/1", "e d c b a"),
            ("l&reverse=false", "elements", "/1", "a b c d e"),
            ("l&reverse&cursor=9", "elements", "/1", ""),
            ("z&reverse", "elements", "/0", "e d c b a"),
            ("x&reverse", "entries", "/id", "3-0 2-2 2-1 2-0 1-0"),
            ("x&element=2-1", "entries", "/id", "2-1"),
            ("x&element=2", "entries", "/id", "2-0 2-1 2-2"),
            ("x&element=2&reverse", "entries", "/id", "2-2 2-1 2-0"),
            ("x&element=9-9", "entries", "/id", ""),
            ("z&element=e", "elements", "/1", "5.5"),
            ("z&element=f", "elements", "/1", ""),
            ("h&element=g&reverse", "elements", "/1", "w"),
            ("h&element=", "elements", "/1", ""),
            ("m&element=b", "elements", "/0", "b"),
            ("m&element=c", "elements", "/0", ""),
        ] {
            let found = all_pages(front_end, &format!("{db}/value?key={query}"), rows, pointer).await;
            assert_eq!(found.join(" "), expected, "{query} in {db}");
        }
    }

    for sort_key in ["a", "b1", "b2", "b3", "c"] {
        let put = http(
            front_end,
            &format!("PUT /v2/items/p/{sort_key}?overwrite"),
            &[("DKVS-Timeout", "30")],
            b"v",
        );
        assert!(put.status < 300, "{}", put.text());
    }
    for (query, expected) in
        [("reverse", "c b3 b2 b1 a"), ("element=b", "b1 b2 b3"), ("element=b&reverse", "b3 b2 b1")]
    {
        let found = all_pages(front_end, &format!("items/value?key=p&{query}"), "items", "/sort").await;
        assert_eq!(found.join(" "), expected, "{query}");
    }
    assert_eq!(all_pages(front_end, "items?pattern=[o-q]", "keys", "/key").await, ["p"]);
}
