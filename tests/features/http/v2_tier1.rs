//! Writes and locks in `/v2`.

use dkvs_tests::http::{fleet_with_front_ends, http};
use serde_json::json;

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
        ("GET k?after=header", &[], 400, "in the header DKVS-Context"),
        ("GET k?after=header", &["null"], 400, "get the key again"),
    ] {
        let answer = ask(request, context, b"lost");
        assert!(answer.status == status && answer.text().contains(reason), "{request}: {}", answer.text());
    }

    let both = ask("GET k?r=3&latest=false", &[], b"");
    let json = both.json();
    assert_eq!((both.status, &json["ok"], &json["kind"]), (409, &json!(false), &json!("siblings")));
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
fn a_put_can_keep_the_expiry_that_a_get_has_found() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let ask = |request: &str| loop {
        let answer = http(front_ends[0], request, &[("dkvs-context", "none")], b"");
        if answer.status < 500 {
            break answer;
        }
    };
    for path in ["/v2/keys/k", "/v2/items/p/s", "/v2/registers/1/k"] {
        assert_eq!(ask(&format!("PUT {path}?ttl=60&expires_ms=4000000000000")).status, 400);
        assert_eq!(ask(&format!("PUT {path}?expires_ms=4000000000")).status, 400);
        assert_eq!(ask(&format!("PUT {path}?expires_ms=4000000000000")).status, 204);
        assert_eq!(ask(&format!("GET {path}")).header("dkvs-expires-ms"), "4000000000000");
    }
    assert_eq!(ask("PUT /v2/keys/k?ttl=60").status, 204);
    let both = ask("GET /v2/keys/k");
    assert_eq!((both.status, both.header("dkvs-expires-ms")), (409, "4000000000000"), "the longer life");
}

#[tokio::test]
async fn a_lock_over_http_shares_its_queue_with_the_library() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let config = dkvs::ClientConfig { timeout: dkvs_tests::PATIENCE, ..dkvs::ClientConfig::default() };
    let register = fleet.client(config).await.register(1, "job");
    let ask = |server: usize, method: &str, query: &str| loop {
        let answer = http(front_ends[server], &format!("{method} /v2/locks/1/job?holder={query}"), &[], b"");
        if answer.status < 500 {
            break answer;
        }
    };
    let guard = register.lock().ttl(dkvs_tests::PATIENCE).await.unwrap();
    let first_token = guard.token();
    for (method, query, status) in [
        ("PUT", "impatient", 409),
        ("DELETE", "impatient", 409),
        ("PUT", "ada&ttl=600&wait=0.01", 409),
        ("PUT", "bob&ttl=600&wait=0.01", 409),
        ("POST", "ada", 409),
        ("PUT", "", 400),
        ("PUT", "eve&wait=26", 400),
        ("PUT", "eve&ttl=0", 400),
        ("PUT", "two%0Alines", 400),
    ] {
        assert_eq!(ask(0, method, query).status, status, "{method} {query}");
    }
    guard.release().await.unwrap();

    assert_eq!(ask(1, "PUT", "bob&wait=0.01").status, 409, "ada has kept her place");
    assert!(ask(1, "PUT", "ada&wait=25").text().parse::<u64>().unwrap() > first_token);
    assert_eq!(register.watch_holder().next().await.unwrap().unwrap().as_deref(), Some("ada"));
    assert_eq!(ask(2, "POST", "ada").status, 204);
    register.delete().await.unwrap();
    assert_eq!(ask(2, "PUT", "eve&ttl=600").status, 200);
    assert_eq!([ask(0, "POST", "ada").status, ask(0, "DELETE", "ada").status], [409, 409]);
    assert_eq!(ask(0, "DELETE", "eve").status, 204, "a former holder frees nothing");
}
