//! Items and their ranges over HTTP.

use serde_json::{Value, json};

use dkvs_tests::http::{HttpAnswer, fleet_with_front_ends, http};

fn sort_keys(page: &HttpAnswer) -> Value {
    page.json()["items"].as_array().unwrap().iter().map(|item| item["sort"].clone()).collect()
}

#[test]
fn a_range_goes_on_at_any_server_and_a_wrong_request_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let ask_at = |server: usize, request: &str, body: &str| {
        http(front_ends[server], &request.replacen(' ', " /v2/", 1), &[], body.as_bytes())
    };
    let ask = |request: &str| ask_at(0, request, "v");
    let many = json!({"items": [{"sort": "a/1", "value": "x"}, {"sort": {"base64": "/w=="}, "value": ""}]});
    while ask_at(0, "POST items/p%2Fq?overwrite", &many.to_string()).status != 200 {}
    while ask("PUT items/p%2Fq/b%20c?overwrite&ttl=600").status != 204 {}
    assert_eq!([ask("GET items/p%2Fq/a/1").text(), ask("GET keys/p%2Fq").status.to_string()], ["x", "404"]);
    assert_eq!(
        ask("GET explain/p%2Fq?sort=%FF").json()["partition"],
        ask("GET explain/p%2Fq").json()["partition"]
    );

    let all = json!(["a/1", "b c", {"base64": "/w=="}]);
    assert_eq!(sort_keys(&ask("GET items/p%2Fq?prefix=b+")), json!(["b c"]));
    assert_eq!(sort_keys(&ask("GET items/p%2Fq?min=%FF")), json!([all[2]]));
    let first = ask("GET items/p%2Fq?reverse&limit=1");
    let cursor = first.json()["next"].as_str().unwrap().to_owned();
    let rest = ask_at(2, &format!("GET items/p%2Fq?reverse&cursor={cursor}"), "");
    assert_eq!((sort_keys(&rest), &rest.json()["next"]), (json!(["b c", "a/1"]), &Value::Null));

    let (long, marked) = ("k".repeat(1_025), "%FF%E2%75%A7%E3%0F%A2%35%30%EE%2F%77%A0%C3%31%17%00%01ps");
    let item = |second: &str| format!(r#"{{"items": [{{"sort": "new", "value": ""}}, {second}]}}"#);
    for (request, body, status, reason) in [
        (format!("GET items/p%2Fq?cursor={cursor}"), String::new(), 400, "of another range"),
        (format!("GET items/other?reverse&cursor={cursor}"), String::new(), 400, "of another range"),
        (format!("GET items/p%2Fq?reverse&cursor=00{cursor}"), String::new(), 400, "was changed"),
        ("GET items/p%2Fq?cursor=x".into(), String::new(), 400, "hexadecimal"),
        ("GET items/p%2Fq?min=b&max=a".into(), String::new(), 400, "swap them"),
        ("GET items/p%2Fq?limit=0".into(), String::new(), 400, "at least 1"),
        (format!("PUT items/p/{long}?overwrite"), String::new(), 400, "the sort key has 1025 bytes"),
        (format!("GET items/{long}"), String::new(), 400, "the partition key has 1025 bytes"),
        (format!("PUT keys/{marked}?overwrite"), String::new(), 400, "mark an item"),
        (format!("PUT registers/1/{marked}"), String::new(), 400, "mark an item"),
        ("DELETE items/p%2Fq".into(), String::new(), 428, "?overwrite"),
        ("DELETE items/p%2Fq?overwrite&prefix=".into(), String::new(), 400, "prefix is empty"),
        ("DELETE items/p%2Fq?overwrite".into(), String::new(), 400, "add ?all"),
        ("DELETE items/p%2Fq?overwrite&all=false&reverse".into(), String::new(), 400, "add ?all"),
        ("DELETE items/p%2Fq?overwrite&all&below=b".into(), String::new(), 400, "takes no bound"),
        ("DELETE items/p%2Fq?overwrite&prefx=a".into(), String::new(), 400, "prefx"),
        ("DELETE items/p%2Fq/?overwrite".into(), String::new(), 404, "no such page"),
        ("POST items/p%2Fq".into(), many.to_string(), 428, "items[0].context"),
        (
            "POST items/p%2Fq?overwrite".into(),
            item(r#"{"sort": "new", "value": ""}"#),
            400,
            "items[1].sort repeats",
        ),
        ("POST items/p%2Fq?overwrite".into(), item(r#"{"sort": "n", "value": 7}"#), 400, "must be strings"),
        ("POST items/p%2Fq?overwrite".into(), r#"{"items": []}"#.into(), 400, "there are 0 items"),
    ] {
        let answer = ask_at(0, &request, &body);
        assert!(
            answer.status == status && answer.text().contains(reason),
            "{request:.80}: {}",
            answer.text()
        );
    }
    assert_eq!(sort_keys(&ask("GET items/p%2Fq")), all);
    assert_eq!(
        ask("DELETE items/p%2Fq?overwrite&above=a/1").json(),
        json!({"ok": true, "deleted": 2, "next": null})
    );
    assert_eq!(ask("DELETE items/p%2Fq?overwrite&all").json()["deleted"], 1);

    fleet.pause(1);
    fleet.pause(2);
    assert_eq!([ask("GET items/p%2Fq").status, ask("DELETE items/p%2Fq?overwrite&all").status], [503, 503]);
    let unknown = ask_at(0, "POST items/p%2Fq?overwrite", &many.to_string());
    assert_eq!((unknown.status, &unknown.json()["items"][1]["ok"]), (504, &json!(false)));
}
