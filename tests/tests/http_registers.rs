//! Registers over HTTP, on real servers: entity tags, counters, listing, and changes that are repeated.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use dkvs::ClientConfig;
use dkvs::register::{Collection, RegisterError};
use dkvs_tests::PATIENCE;
use dkvs_tests::http::{HttpAnswer, fleet_with_front_ends, http};
use serde_json::{Value, json};

/// Sends a request such as `GET 1/key` as docs/reference/http-api.md says: again after a 503, and with its id after a
/// 202.
fn ask(front_end: SocketAddr, request: &str, headers: &[(&str, &str)], body: &[u8]) -> HttpAnswer {
    let (request, start) = (request.replacen(' ', " /v1/registers/", 1), Instant::now());
    let mut id = None::<String>;
    loop {
        let mut headers = headers.to_vec();
        headers.extend(id.as_deref().map(|id| ("dkvs-operation", id)));
        let answer = http(front_end, &request, &headers, body);
        match answer.status {
            202 => id = Some(answer.header("dkvs-operation").into()),
            503 => {}
            _ => return answer,
        }
        assert!(start.elapsed() < PATIENCE, "{request}: {}", answer.text());
    }
}

/// The version in an answer with this status.
#[track_caller]
fn version(answer: &HttpAnswer, status: u16) -> u64 {
    assert_eq!(answer.status, status, "{}", answer.text());
    answer.header("etag").trim_matches('"').parse().unwrap()
}

/// Asks until the JSON at `path` passes the test.
fn wait_for(front_end: SocketAddr, path: &str, passes: impl Fn(&Value) -> bool) -> Value {
    let start = Instant::now();
    loop {
        let json = http(front_end, &format!("GET {path}"), &[], b"").json();
        if passes(&json) {
            return json;
        }
        assert!(start.elapsed() < PATIENCE, "{path}: {json}");
    }
}

#[test]
fn a_change_is_made_only_if_its_precondition_holds() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let [a, b, c] = front_ends[..] else { panic!("three front ends") };
    for tags in ["*", "\"1\"", "\"0\"", "\"1\", \"2\""] {
        let absent = ask(a, "PUT 1/k", &[("if-match", tags)], b"x");
        assert_eq!((absent.status, absent.header("etag")), (412, ""), "{tags}");
    }
    let first = version(&ask(a, "PUT 1/k", &[("if-none-match", "*")], b"\xFFone"), 204);
    assert_eq!(version(&ask(b, "PUT 1/k", &[("if-none-match", "*")], b"x"), 412), first);
    let got = ask(c, "GET 1/k", &[], b"");
    assert_eq!((version(&got, 200), &*got.body), (first, &b"\xFFone"[..]));
    let head = ask(c, "HEAD 1/k", &[], b"");
    assert_eq!((version(&head, 200), head.header("content-length"), head.body.len()), (first, "4", 0));
    assert_eq!(ask(c, "GET 2/k", &[], b"").status, 404, "each database has its own keys");
    assert_eq!(http(c, "GET /v1/keys/k", &[], b"").status, 404);

    let (tag, weak, list) =
        (got.header("etag"), format!("W/\"{first}\""), format!("\"1\", \"{first}\", \"x\""));
    for (header, status) in [
        (("if-none-match", tag), 304),
        (("if-none-match", &weak), 304),
        (("if-none-match", "\"1\""), 200),
        (("if-match", &list), 200),
        (("if-match", &weak), 412),
    ] {
        assert_eq!(version(&ask(b, "GET 1/k", &[header], b""), status), first, "{header:?}");
    }
    assert_eq!(version(&ask(a, "PUT 1/k", &[("if-match", &weak)], b"x"), 412), first);
    let second = version(&ask(a, "PUT 1/k", &[("if-match", &list)], b"two"), 204);
    for (request, tags) in
        [("PUT 1/k", tag), ("PUT 1/k", &list), ("DELETE 1/k", tag), ("POST 1/k?add=1", tag)]
    {
        assert_eq!(version(&ask(b, request, &[("if-match", tags)], b""), 412), second, "{request} {tags}");
    }
    let third = version(&ask(c, "PUT 1/k", &[("if-match", "*")], b"three"), 204);
    assert_eq!(ask(a, "DELETE 1/k", &[("if-match", &format!("\"{third}\""))], b"").status, 204);
    assert_eq!(ask(a, "DELETE 1/k", &[], b"").status, 404);
    let fourth = version(&ask(b, "PUT 1/k?ttl=0.05", &[("if-none-match", "*")], b"lock"), 204);
    assert!(first < second && second < third && third < fourth, "versions grow across a deletion");
    let start = Instant::now();
    while ask(c, "PUT 1/k", &[("if-none-match", "*")], b"next").status == 412 {
        assert!(start.elapsed() < PATIENCE, "the lock does not expire");
    }
    assert_eq!(ask(a, "GET 1/k", &[], b"").body, b"next");

    for (request, header, status, kind, reason) in [
        ("PUT 32/k", None, 400, "usage", "from 0 to 15"),
        ("PUT 16/16", None, 400, "usage", "redis-cli -n 16"),
        ("GET one", None, 400, "usage", "from 0 to 15"),
        ("GET 1?from=10000", None, 400, "usage", "next of the previous page"),
        ("GET 1/k?r=1", None, 400, "usage", "no parameter `r`"),
        ("PUT 1/k?ttl=0", None, 400, "usage", "1 ms"),
        ("DELETE 1/k?ttl=1", None, 400, "usage", "no parameter `ttl`"),
        ("POST 1/k", None, 400, "usage", "`add` is missing"),
        ("POST 1/k?add=1", None, 409, "rejected", "integer"),
        ("PUT 1/k", Some(("if-match", "7")), 400, "usage", "double quotes"),
        ("PUT 1/k", Some(("if-none-match", tag)), 400, "usage", "must be *"),
        ("PUT 1/k", Some(("if-unmodified-since", "x")), 400, "usage", "Use If-Match"),
        ("PUT 1/k", Some(("range", "bytes=1-1")), 400, "usage", "whole value"),
        ("PUT 1/k", Some(("dkvs-operation", "zz")), 400, "usage", "no operation id"),
        ("POST 1/k?add=1", Some(("origin", "http://evil.example")), 403, "forbidden", "evil.example"),
    ] {
        let answer = ask(a, request, header.as_slice(), b"");
        let json = answer.json();
        assert_eq!((answer.status, json["kind"].as_str()), (status, Some(kind)), "{request}: {json}");
        assert!(json["error"].as_str().unwrap().contains(reason), "{request}: {json}");
    }
    assert_eq!(ask(a, "POST 1/n?add=1", &[], b"5").status, 400, "a body is not ignored");
    assert_eq!(ask(a, "PUT 1/k", &[], &vec![0; (1 << 20) + 1]).status, 413);
    assert_eq!(ask(a, "GET 1/k", &[], b"").body, b"next");
    let longest = vec![7; 1 << 20];
    assert_eq!(ask(a, "PUT 1/k", &[], &longest).status, 204);
    assert!(ask(b, "GET 1/k", &[], b"").body == longest);
}

#[test]
fn each_increment_counts_once_even_if_it_is_repeated_at_another_front_end() {
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let [a, b, _] = front_ends[..] else { panic!("three front ends") };
    let sums: BTreeSet<u32> = std::thread::scope(|scope| {
        let add = |to| (0..10).map(|_| ask(to, "POST 1/n?add=1", &[], b"").text().parse().unwrap()).collect();
        let adders: Vec<_> =
            front_ends.iter().map(|&to| scope.spawn(move || -> Vec<u32> { add(to) })).collect();
        adders.into_iter().flat_map(|adder| adder.join().unwrap()).collect()
    });
    assert_eq!(sums, (1..=30).collect());
    let overflow = ask(a, &format!("POST 1/n?add={}", i64::MAX), &[], b"");
    assert_eq!((overflow.status, &overflow.json()["kind"]), (422, &json!("rejected")));
    let taken = ask(a, "POST 1/n?add=-10&ttl=3600", &[], b"");
    assert_eq!(taken.body, b"20");

    let explained = wait_for(a, "/v1/explain/n?db=1", |explained| explained["agree"] == true);
    let accepted = &explained["acceptors"][2]["accepted"];
    assert_eq!(
        (&accepted["version"], &accepted["type"]),
        (&json!(version(&taken, 200).to_string()), &json!("string"))
    );
    assert!(accepted["expires_ms"].is_u64(), "{explained}");
    let registers = |status: &Value, field: &str| -> Vec<Value> {
        status["servers"]
            .as_array()
            .unwrap()
            .iter()
            .map(|server| server["registers"][field].clone())
            .collect()
    };
    let status = wait_for(b, "/v1/status", |status| {
        registers(status, "voting") == ["yes"; 3] && registers(status, "registers") == [1; 3]
    });
    assert!(registers(&status, "done").iter().filter_map(Value::as_u64).sum::<u64>() >= 31, "{status}");
    assert_eq!(status["redis_db0"], "quorum");

    for request in ["PUT 1/a/b%20c", "PUT 1/%FF", "PUT 2/other", "PUT 1/gone", "DELETE 1/gone"] {
        assert_eq!(ask(a, request, &[], b"").status, 204, "{request}");
    }
    let (mut keys, mut from) = (Vec::new(), Some(String::new()));
    while let Some(query) = from {
        let page = ask(b, &format!("GET 1{query}"), &[], b"").json();
        keys.extend(page["keys"].as_array().unwrap().iter().map(Value::to_string));
        from = page["next"].as_str().map(|next| format!("?from={next}"));
    }
    keys.sort();
    assert_eq!(keys, [r#"{"key":"a/b c"}"#, r#"{"key":"n"}"#, r#"{"key_base64":"/w=="}"#]);

    // Frozen servers take the request and never answer, so nobody can say that nothing was done.
    fleet.pause(1);
    fleet.pause(2);
    let unknown = http(a, "POST /v1/registers/1/n?add=5", &[], b"");
    let id = [("dkvs-operation", unknown.header("dkvs-operation"))];
    assert_eq!((unknown.status, &unknown.json()["id"]), (202, &json!(id[0].1)), "{}", unknown.text());
    fleet.signal(1, "CONT");
    fleet.kill(&[2]);
    let answers = [b, a, b].map(|front_end| ask(front_end, "POST 1/n?add=5", &id, b""));
    for answer in &answers {
        assert_eq!((answer.text(), version(answer, 200)), ("25".into(), version(&answers[0], 200)));
    }
    assert_eq!(ask(a, "GET 1/n", &[], b"").body, b"25");
}

#[tokio::test]
async fn a_collection_is_read_as_json_and_is_no_counter() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let client = fleet.client(ClientConfig { timeout: PATIENCE, ..ClientConfig::default() }).await;
    let register = client.register(1, "cart");
    let cart = Collection::Hash(vec![("apples".into(), "3".into()), ("photo".into(), vec![0xff, 1].into())]);
    let stored = register.set_collection(&cart).await.unwrap();
    assert_eq!(register.get().await.unwrap().unwrap().collection(), Some(cart));
    let empty = register.set_collection(&Collection::List(Vec::new())).await;
    assert!(matches!(empty, Err(RegisterError::Rejected(_))), "{empty:?}");

    let got = ask(front_ends[0], "GET 1/cart", &[], b"");
    assert_eq!((version(&got, 200), got.header("content-type")), (stored.version, "application/json"));
    let elements = json!([["apples", "3"], ["photo", {"base64": "/wE="}]]);
    assert_eq!(got.json(), json!({"ok": true, "type": "hash", "elements": elements}));
    assert_eq!(ask(front_ends[0], "POST 1/cart?add=1", &[], b"").status, 409);
}
