//! Metrics of real servers, and the dashboard and alerts that rest on them.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use dkvs_tests::free_ports;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::processes::Process;

use crate::bundles::helpers::write_to_bundle;
use crate::datacenters::tier1::Datacenters;

const CONFIGS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../configs");

fn metrics(front_end: SocketAddr, accept: &str) -> String {
    let answer = http(front_end, "GET /metrics", &[("accept", accept)], b"");
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.text()
}

/// The value of a sample, which is named with its labels.
fn value(metrics: &str, sample: &str) -> f64 {
    let found = metrics.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("no {sample} in {metrics}")).parse().unwrap()
}

#[test]
fn metrics_count_requests() {
    let directory = tempfile::tempdir().unwrap();
    let (fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    let samples = |text: &str| -> BTreeSet<String> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines.map(|line| line.rsplit_once(' ').unwrap().0.to_owned()).collect()
    };
    // The front end has had no request since the servers met, and must notice their view by itself.
    let (epoch, start) =
        (format!("dkvs_epoch{{server=\"{}\"}}", fleet.address(0)), std::time::Instant::now());
    while value(&metrics(front_ends[0], ""), &epoch) < 1.0 {
        assert!(start.elapsed() < dkvs_tests::PATIENCE, "the servers do not meet");
    }
    let before = metrics(front_ends[0], "");
    assert!(before.contains("dkvs_peer_up{"), "{before}");
    for number in 0..10 {
        assert_eq!(
            http(front_ends[0], &format!("PUT /v2/keys/{number}?overwrite&w=3"), &[], b"v").status,
            204
        );
    }
    assert_eq!(http(front_ends[0], "GET /v2/keys/none", &[], b"").status, 404);
    let after = metrics(front_ends[0], "");
    assert_eq!(samples(&after), samples(&before), "all labels are there from the start");

    let server = fleet.address(0);
    let put = "dkvs_requests_total{door=\"http\",operation=\"put\",outcome=\"ok\"}";
    assert_eq!((value(&before, put), value(&after, put)), (0.0, 10.0));
    let missing = "dkvs_requests_total{door=\"http\",operation=\"get\",outcome=\"not_found\"}";
    assert_eq!(value(&after, missing), 1.0);
    assert_eq!(value(&after, &format!("dkvs_keys{{server=\"{server}\"}}")), 10.0);
    // Each server coordinates some of the puts.
    let coordinated = |front_end: SocketAddr, server: SocketAddr| {
        let labels = format!("door=\"dkvs\",operation=\"put\",outcome=\"ok\",server=\"{server}\"");
        value(&metrics(front_end, ""), &format!("dkvs_requests_total{{{labels}}}"))
    };
    let puts: f64 = front_ends
        .iter()
        .zip(fleet.all())
        .map(|(front_end, server)| coordinated(*front_end, fleet.address(server)))
        .sum();
    assert_eq!(puts, 10.0);
    let commits = format!("dkvs_commit_duration_seconds_count{{server=\"{server}\"}}");
    assert!(value(&after, &commits) > value(&before, &commits));

    let open = metrics(front_ends[0], "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.2");
    assert!(open.ends_with("# EOF\n") && !after.contains("# EOF"));
}

#[test]
fn the_requests_of_redis_clients_are_counted_too() {
    let directory = tempfile::tempdir().unwrap();
    let front_ends = free_ports(2).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let [http, redis] = front_ends.collect::<Vec<_>>().try_into().unwrap();
    let arguments =
        ["--memory", "--base-port", "0", "--http", &http.to_string(), "--redis", &redis.to_string()];
    let _server = Process::server(directory.path(), &arguments);
    let mut client = TcpStream::connect(redis).unwrap();
    client
        .write_all(
            b"SELECT 100\r\nSET a 1\r\nGET a\r\nGET b\r\nGETRANGE a 0 x\r\nKEYS *\r\nDEL a\r\nQUIT\r\n",
        )
        .unwrap();
    let _other = TcpStream::connect(redis).unwrap();
    client.read_to_end(&mut Vec::new()).unwrap();

    let metrics = metrics(http, "");
    for (operation, outcome, expected) in [
        ("put", "ok", 1.0),
        ("get", "ok", 1.0),
        ("get", "not_found", 1.0),
        ("get", "refused", 1.0),
        ("list", "ok", 1.0),
        ("delete", "ok", 1.0),
        ("delete", "unknown", 0.0),
    ] {
        let labels = format!("door=\"redis\",operation=\"{operation}\",outcome=\"{outcome}\"");
        assert_eq!(value(&metrics, &format!("dkvs_requests_total{{{labels}}}")), expected, "{labels}");
    }
    let times = "dkvs_request_duration_seconds_count{door=\"redis\",operation=\"get\"}";
    assert_eq!(value(&metrics, times), 3.0);
    assert!(value(&metrics, "dkvs_connections{door=\"redis\"}") >= 1.0);
}

/// The page, `top` and the dashboard all take their rates from these counts.
#[tokio::test]
async fn a_server_counts_each_redis_command_once_in_any_kind_of_database() {
    let directory = tempfile::tempdir().unwrap();
    let front_ends = free_ports(2).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let [http, redis] = front_ends.collect::<Vec<_>>().try_into().unwrap();
    let arguments =
        ["--memory", "--base-port", "0", "--http", &http.to_string(), "--redis", &redis.to_string()];
    let _server = Process::server(directory.path(), &arguments);
    let counted = |operations: [&str; 2]| {
        let metrics = metrics(http, "");
        let is_wanted = |line: &&str| {
            let start = |operation| format!("dkvs_requests_total{{door=\"dkvs\",operation=\"{operation}\"");
            operations.iter().any(|operation| line.starts_with(&start(operation)))
        };
        let count = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
        metrics.lines().filter(is_wanted).map(count).sum::<f64>()
    };
    let mut client = dkvs_tests::redis::RawClient::connect(redis).await;
    for db in [100, 101, 0] {
        assert_eq!(client.last(&format!("SELECT {db}; SET a 1")).await, "OK");
        for (command, operations) in [("SET a 2", ["put", "delete"]), ("GET a", ["get", "read"])] {
            // A read is repeated while late copies of the writes still reach an owner, so only a quiet round is exact.
            let start = std::time::Instant::now();
            loop {
                let before = counted(operations);
                for _ in 0..20 {
                    client.ask(command).await;
                }
                let count = counted(operations) - before;
                if count == 20.0 {
                    break;
                }
                let may_settle = count > 20.0 && start.elapsed() < dkvs_tests::PATIENCE;
                assert!(may_settle, "{command} in database {db} counts {count} times");
            }
        }
    }
    let has_label = async || metrics(http, "").contains("dkvs_bundle_keys{db=\"0\"").then_some(());
    dkvs_tests::eventually("the bundle under its own number", has_label).await;
}

#[test]
fn the_dashboard_and_the_alerts_use_metrics_that_exist() {
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) = fleet_with_front_ends(directory.path(), "");
    // A refused Redis command has a sample only once it has occurred.
    let redis = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    assert!(fleet.terminate(0).success());
    fleet.configure(0, &format!("redis = \"{redis}\""));
    fleet.start(&[0]);
    let mut client = TcpStream::connect(redis).unwrap();
    client.write_all(b"SELECT 100\r\nINCR n\r\nQUIT\r\n").unwrap();
    client.read_to_end(&mut Vec::new()).unwrap();
    let status = || http(front_ends[0], "GET /v2/status", &[], b"").json()["servers"].to_string();
    let start = std::time::Instant::now();
    while !status().to_lowercase().contains(r#"[{"command":"incr","count":1,"reason":"quorum_keys"}]"#) {
        assert!(start.elapsed() < dkvs_tests::PATIENCE, "no refused command in {}", status());
    }
    // The same holds for a bundle.
    while !metrics(front_ends[0], "").contains("dkvs_bundle_bytes{") {
        assert!(start.elapsed() < dkvs_tests::PATIENCE, "no bundle in the metrics");
        write_to_bundle(redis);
    }
    let datacenters = Datacenters::start(directory.path());
    let metrics = metrics(front_ends[0], "") + &metrics(datacenters.http[0], "");
    let is_name = |c: char| c.is_ascii_lowercase() || c == '_';
    let names = |text: &str| -> BTreeSet<String> {
        let words = text.split(|c| !is_name(c)).map(str::to_owned);
        words.filter(|word| word.starts_with("dkvs_") || word.starts_with("process_")).collect()
    };
    let samples = metrics.lines().filter(|line| !line.starts_with('#'));
    let known: BTreeSet<String> =
        samples.flat_map(|line| names(line.split(['{', ' ']).next().unwrap())).collect();
    for file in ["grafana-dashboard.json", "alerts.yml"] {
        let text = fs::read_to_string(Path::new(CONFIGS).join(file)).unwrap();
        let used = names(&text);
        assert!(used.len() > 5, "{file}: {used:?}");
        let unknown: Vec<_> = used.difference(&known).collect();
        assert!(unknown.is_empty(), "{file} uses {unknown:?}, but there are only {known:?}");
    }
}

#[test]
fn each_alert_has_a_cure_and_each_cure_an_alert() {
    let rules = include_str!("../../../configs/alerts.yml").lines();
    let mut alerts: Vec<&str> = rules.filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    let rows = include_str!("../../../docs/guides/troubleshooting.md")
        .lines()
        .filter(|line| line.starts_with("| `Dkvs"));
    let mut cured: Vec<&str> =
        rows.flat_map(|row| row.split('`')).filter(|code| code.starts_with("Dkvs")).collect();
    alerts.sort_unstable();
    cured.sort_unstable();
    assert!(!alerts.is_empty());
    assert_eq!(alerts, cured);
}
