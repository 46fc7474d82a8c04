//! Prometheus's own tools accept the metrics, the dashboard and the alerts.

use std::fs;
use std::path::Path;
use std::process::Command;

use dkvs_tests::tools::has_tool;

const CONFIGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../configs");

/// Prometheus's tool checks no dashboards. So the queries become rules for it.
#[test]
fn prometheus_understands_all_queries_of_the_dashboard() {
    let dashboard = fs::read(Path::new(CONFIGS).join("grafana-dashboard.json")).unwrap();
    let dashboard: serde_json::Value = serde_json::from_slice(&dashboard).unwrap();
    let targets =
        dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["targets"].as_array());
    let queries: Vec<String> = targets
        .flatten()
        .map(|target| target["expr"].as_str().unwrap().replace("$__rate_interval", "5m").replace('$', ""))
        .collect();
    assert!(queries.len() > 15, "{queries:?}");
    if !has_tool("promtool", &["--version"]) {
        return;
    }
    let rule = |(number, query): (usize, &String)| serde_json::json!({ "record": format!("q{number}"), "expr": query });
    let rules: Vec<_> = queries.iter().enumerate().map(rule).collect();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rules.yml");
    // JSON is YAML.
    fs::write(&path, serde_json::json!({ "groups": [{ "name": "q", "rules": rules }] }).to_string()).unwrap();
    let output = Command::new("promtool").args(["check", "rules"]).arg(path).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn each_alert_fires_for_its_problem() {
    if !has_tool("promtool", &["--version"]) {
        return;
    }
    let test = concat!(env!("CARGO_MANIFEST_DIR"), "/prometheus/alerts.yml");
    let output = Command::new("promtool").args(["test", "rules", test]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
