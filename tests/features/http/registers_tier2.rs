//! Registers over HTTP, on real servers: counters, collections, and changes that are repeated.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use dkvs::ClientConfig;
use dkvs::register::{Collection, RegisterError};
use dkvs_tests::PATIENCE;
use dkvs_tests::http::{fleet_with_front_ends, http};
use serde_json::{Value, json};

use crate::http::registers_helpers::{ask, version};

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

    let explained = wait_for(a, "/v2/explain/n?db=101", |explained| explained["agree"] == true);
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
    let status = wait_for(b, "/v2/status", |status| {
        registers(status, "voting") == ["yes"; 3] && registers(status, "registers") == [1; 3]
    });
    assert!(registers(&status, "done").iter().filter_map(Value::as_u64).sum::<u64>() >= 31, "{status}");
    assert_eq!(status["redis_db0"], "own");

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
    assert_eq!(keys, [r#""a/b c""#, r#""n""#, r#"{"base64":"/w=="}"#]);

    // Frozen servers take the request and never answer, so nobody can say that nothing was done.
    fleet.pause(1);
    fleet.pause(2);
    let unknown = http(a, "POST /v2/registers/1/n?add=5", &[], b"");
    let id = [("dkvs-operation", unknown.header("dkvs-operation"))];
    assert_eq!((unknown.status, &unknown.json()["id"]), (504, &json!(id[0].1)), "{}", unknown.text());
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
