//! The JSON of a range, which the HTTP front end writes by itself.

use serde_json::{Value, json};

use dkvs_tests::http::{fleet_with_front_ends, http};

#[test]
fn a_range_shows_any_bytes_siblings_and_deletions_as_a_get_does() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let ask = |request: &str, headers: &[(&str, &str)], body: &[u8]| {
        http(front_ends[0], &request.replacen(' ', " /v2/items/", 1), headers, body)
    };
    let items_of = |partition: &str| {
        let page = ask(&format!("GET {partition}"), &[], b"");
        assert_eq!(page.text(), json!({"items": page.json()["items"], "next": null, "ok": true}).to_string());
        page.json()["items"].as_array().unwrap().clone()
    };

    let texts = ["\t\r\n", " plain~", "\"", "\\", "£é"].map(Value::from);
    // The control characters 0x1f, 0x7f and U+0085, and a byte that is no UTF-8.
    let binaries = ["Hw==", "fw==", "woU=", "/w=="].map(|text| json!({"base64": text}));
    for (partition, values) in [("texts", &texts[..]), ("binaries", &binaries[..])] {
        let items: Vec<_> = values.iter().map(|value| json!({"sort": value, "value": value})).collect();
        let body = json!({"items": items}).to_string();
        while ask(&format!("POST {partition}?overwrite"), &[], body.as_bytes()).status != 200 {}
        let shown = |item: &Value| json!({"sort": item["sort"], "value": item["value"]});
        assert_eq!(items_of(partition).iter().map(shown).collect::<Vec<_>>(), items);
    }

    assert!(items_of("p").is_empty());
    while ask("PUT p/s?overwrite&ttl=600", &[], b"first").status != 204 {}
    let alone = items_of("p").remove(0);
    assert!(alone["expires_ms"].as_u64() > alone["written_ms"].as_u64() && alone.get("values").is_none());
    for (concurrent, body) in [("PUT p/s", "second"), ("DELETE p/s", "")] {
        while ask(concurrent, &[("DKVS-Context", "none")], body.as_bytes()).status != 204 {}
        let got = ask("GET p/s", &[], b"");
        let mut expected = got.json()["values"][0].take();
        expected["sort"] = "s".into();
        expected["context"] = got.json()["context"].take();
        expected["etag"] = got.header("etag").trim_matches('"').into();
        expected["values"] = got.json()["values"].take();
        assert_eq!(items_of("p"), [expected]);
    }
}
