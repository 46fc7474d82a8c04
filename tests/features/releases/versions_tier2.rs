//! A running server reports its version.

use std::net::SocketAddr;
use std::process::Command;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::free_ports;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the commit in a program's `--version`, which has none if the source is a plain copy.
fn commit_of(program: &str) -> Option<String> {
    let output = Command::new(binary(program)).arg("--version").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let rest = text.strip_prefix(&format!("{program} {VERSION}")).unwrap();
    Some(rest.strip_prefix(" (")?.strip_suffix(")\n")?.to_owned())
}

#[test]
fn a_server_reports_the_version_and_the_commit_of_its_program() {
    let commit = commit_of("dkvs-server");
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "");
    let ports = free_ports(2);
    let [web, redis] = [ports[0], ports[1]].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    fleet.configure(0, &format!("http = \"{web}\"\nredis = \"{redis}\""));
    fleet.start(&[0]);

    let status = http(web, "GET /v2/status", &[], b"").json();
    assert_eq!(status["servers"][0]["version"], VERSION, "{status}");
    assert_eq!(status["servers"][0]["commit"].as_str(), commit.as_deref(), "{status}");

    let commit = commit.unwrap_or_default();
    let metrics = http(web, "GET /metrics", &[], b"").text();
    let sample = format!("dkvs_build_info{{version=\"{VERSION}\",commit=\"{commit}\"}} 1");
    assert!(metrics.contains(&sample), "{metrics}");

    let mut client = redis::Client::open(format!("redis://{redis}")).unwrap();
    let info: String = redis::cmd("INFO").arg("server").query(&mut client).unwrap();
    assert!(info.contains(&format!("dkvs_version:{VERSION}\r\ndkvs_commit:{commit}\r\n")), "{info}");
}
