//! Prometheus's own tools accept the metrics, the dashboard and the alerts.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::tools::has_tool;

const CONFIGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../configs");

/// Reads a text in both formats, and prints the number of samples.
const PARSE: &str = "
import sys
from prometheus_client.parser import text_string_to_metric_families as prometheus
from prometheus_client.openmetrics.parser import text_string_to_metric_families as open_metrics
parse = open_metrics if sys.argv[1] == 'open' else prometheus
families = list(parse(sys.stdin.read()))
assert all(family.type != 'unknown' for family in families), families
print(sum(len(family.samples) for family in families))
";

/// Runs a program with a text as its input.
fn feed(command: &mut Command, text: &str) -> (bool, String) {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}

#[test]
fn metrics_pass_prometheus_own_parsers() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    for number in 0..10 {
        assert_eq!(
            http(front_ends[0], &format!("PUT /v2/keys/{number}?overwrite&w=3"), &[], b"v").status,
            204
        );
    }
    assert_eq!(http(front_ends[0], "GET /v2/keys/none", &[], b"").status, 404);
    let metrics = |accept| http(front_ends[0], "GET /metrics", &[("accept", accept)], b"").text();
    let plain = metrics("");
    let open = metrics("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.2");
    if has_tool("python3", &["-c", "import prometheus_client"]) {
        for (format, text) in [("prometheus", &plain), ("open", &open)] {
            let (parsed, output) = feed(Command::new("python3").args(["-c", PARSE, format]), text);
            assert!(
                parsed && output.trim().parse().is_ok_and(|samples: u32| samples > 100),
                "{format}: {output}"
            );
        }
    }
    if has_tool("promtool", &["--version"]) {
        let (passed, output) = feed(Command::new("promtool").args(["check", "metrics"]), &plain);
        assert!(passed, "{output}");
    }
}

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
    let test = concat!(env!("CARGO_MANIFEST_DIR"), "/features/monitoring/alerts.yml");
    let output = Command::new("promtool").args(["test", "rules", test]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
