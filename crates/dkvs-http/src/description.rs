//! The OpenAPI description. `openapi.json` has most routes, and those that resemble others are derived here.

use std::sync::LazyLock;

use serde_json::{Value, json};

pub(crate) fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut description: Value = serde_json::from_str(include_str!("openapi.json")).expect("it is JSON");
        let paths = description["paths"].as_object_mut().expect("it has paths");
        let item = for_item(&paths["/v2/keys/{key}"]);
        paths.insert("/v2/items/{partition}/{sort}".into(), item);
        for (route, name) in [("sets", "Set"), ("hashes", "Hash")] {
            let collection = for_collection(&paths["/v2/counters/{key}"], name);
            paths.insert(format!("/v2/{route}/{{key}}"), collection);
        }
        let explain = with_key_in_query(&paths["/v2/explain/{key}"]);
        paths.insert("/v2/explain".into(), explain);
        for (path, route) in paths.iter_mut() {
            add_common_parameters(path, route);
        }
        format!("{description:#}")
    });
    &TEXT
}

/// Adds the parameters that the routes with keys share.
fn add_common_parameters(path: &str, route: &mut Value) {
    if !path.contains("{key}") && !path.contains("{partition}") {
        return;
    }
    let mut parameters = route["parameters"].as_array().cloned().unwrap_or_default();
    parameters.push(json!({ "$ref": "#/components/parameters/escape" }));
    if !path.starts_with("/v2/explain/") {
        parameters.push(json!({ "$ref": "#/components/parameters/timeout" }));
    }
    route["parameters"] = parameters.into();
}

/// A single item has the operations of a quorum key.
fn for_item(key_route: &Value) -> Value {
    let mut route = key_route.clone();
    route["parameters"] =
        ["partition", "sort"].map(|name| json!({ "$ref": format!("#/components/parameters/{name}") })).into();
    for (method, summary) in [("get", "Read an item"), ("put", "Write an item"), ("delete", "Delete an item")]
    {
        route[method]["operationId"] = format!("{method}Item").into();
        route[method]["summary"] = summary.into();
    }
    route
}

fn with_key_in_query(explain_route: &Value) -> Value {
    let mut route = explain_route.clone();
    route["parameters"] = json!([{ "$ref": "#/components/parameters/keyInQuery" }]);
    route["get"]["operationId"] = "explainByQuery".into();
    route
}

/// A set or a hash has the operations of a counter, with its own schemas.
fn for_collection(counter_route: &Value, name: &str) -> Value {
    let text = counter_route.to_string().replace("Counter", name).replace("counter", &name.to_lowercase());
    serde_json::from_str(&text).expect("only words have changed")
}
