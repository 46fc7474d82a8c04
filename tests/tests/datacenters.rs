//! Datacenters with the real programs: the local cluster with its link, and an operator's commands.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use dkvs_tests::PATIENCE;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::{Process, binary};

/// `dkvs-server --datacenters`.
pub(crate) struct Datacenters {
    process: Process,
    /// In `eu`, and in `us`.
    pub(crate) http: Vec<SocketAddr>,
}

impl Datacenters {
    pub(crate) fn start(directory: &Path) -> Self {
        // A local cluster takes the next free ports for its front ends.
        let arguments = ["--datacenters", "--memory", "--base-port", "0", "--redis", "off"];
        let process = Process::server(directory, &arguments);
        let addresses =
            process.banner.split_whitespace().filter_map(|word| word.strip_prefix("http://")?.parse().ok());
        Self { http: addresses.collect(), process }
    }
}

/// Runs the client in a directory, and returns its exit status, then all that it prints.
fn client(directory: &Path, server: SocketAddr, line: &str) -> String {
    let mut command = Command::new(binary("dkvs-client"));
    command.args(["--timeout", "10s", "--connect", &server.to_string()]).args(line.split(' '));
    let output = command.current_dir(directory).output().unwrap();
    format!(
        "{}: {}",
        output.status.code().unwrap(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    )
}

#[track_caller]
fn until(expected: &str, look: impl Fn() -> String) {
    let start = Instant::now();
    while let seen = look()
        && !seen.contains(expected)
    {
        assert!(start.elapsed() < 2 * PATIENCE, "no {expected:?} in {seen}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_user_cuts_the_link_writes_on_both_sides_and_sees_the_siblings_meet() {
    let directory = tempfile::tempdir().unwrap();
    let Datacenters { process, http: sides } = Datacenters::start(directory.path());
    let client = |line: &str| client(directory.path(), ([127, 0, 0, 1], process.base_port()).into(), line);
    let put = |path: &str| http(sides[0], &format!("PUT /v1/keys/{path}"), &[], b"v").status.to_string();
    until("204", || put("first?scope=each"));
    assert_eq!(http(sides[1], "GET /v1/keys/first", &[], b"").text(), "v");
    assert_eq!(put("first?scope=everywhere"), "400");

    process.signal("USR1");
    until("202", || put("first?scope=each"));
    assert_eq!(client("--datacenter eu put color green"), "0: OK\n");
    assert_eq!(client("--datacenter us put color blue"), "0: OK\n");
    assert_eq!(client("--datacenter eu get color"), "0: OK green\n");
    assert_eq!(http(sides[1], "GET /ready?quorum", &[], b"").status, 200);
    let lag = || http(sides[0], "GET /v1/status", &[], b"").json()["datacenters"][1]["lag_ms"].as_u64();
    until("true", || (lag() > Some(1_000)).to_string());

    process.signal("USR2");
    for side in ["eu", "us"] {
        for value in ["green", "blue"] {
            until(value, || client(&format!("--datacenter {side} get --siblings color")));
        }
    }
    until("Some(0)", || format!("{:?}", lag()));
    assert!(client("--datacenter asia get color").contains("choose one of eu, us"));
}

#[test]
fn an_operator_names_a_datacenter_adds_one_and_goes_on_without_the_first() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name: &str, count| {
        let home = directory.path().join(name);
        fs::create_dir(&home).unwrap();
        let mut fleet = Fleet::new(&binary("dkvs-server"), &home, count, "");
        fleet.start(&fleet.all());
        fleet
    };
    let (mut eu, us) = (start("eu", 3), [start("us-1", 1), start("us-2", 1)].map(|it| (it.address(0), it)));
    let (first, servers) = (eu.address(0), format!("{} {}", us[0].0, us[1].0));
    let [in_eu, in_us] = [first, us[0].0].map(|server| {
        let directory = directory.path();
        move |line: &str| client(directory, server, line)
    });
    let change = |client: &dyn Fn(&str) -> String, command: &str| {
        until("0: OK epoch", || client(&format!("cluster {command}")));
        assert!(client("cluster status --wait").starts_with("0: "));
    };
    assert_eq!(in_eu("put before v"), "0: OK\n");
    assert!(in_eu(&format!("cluster add-datacenter us {servers}")).contains("cluster name-datacenter NAME"));
    change(&in_eu, "name-datacenter eu");
    assert!(in_eu(&format!("cluster add-datacenter us {servers}")).contains("add --copies 2"));
    change(&in_eu, &format!("add-datacenter us {servers} --copies 2"));
    assert!(in_eu("cluster copies us=3").contains("allowed are 1 to 2"));
    assert!(in_us("status").contains("registers wait for 3 of 5 owners, which eu has alone"));
    assert_eq!(in_us("put after v"), "0: OK\n");
    assert!(in_eu("backup all.gz").starts_with("0: OK 2 keys"));

    assert!(in_us("cluster remove-datacenter eu --lost --yes").contains("still answers"));
    eu.kill(&eu.all());
    assert!(in_us("--scope each get before").ends_with("read from one datacenter: --scope local\n"));
    assert!(in_us("cluster remove-datacenter eu --lost").contains("--yes"));
    change(&in_us, "remove-datacenter eu --lost --yes");
    assert_eq!(in_us("--scope each get before"), "0: OK v\n");

    assert_eq!(in_us("delete before"), "0: OK\n");
    eu.start(&eu.all());
    until("1: FAIL\nnot found", || in_eu("get before"));
    assert!(in_us(&format!("export --from {first} late.jsonl")).starts_with("0: OK"));
    assert!(in_us("import late.jsonl").starts_with("0: OK"));
    assert_eq!(in_us("get before"), "0: OK v\n");
}

#[test]
fn a_plan_gives_each_datacenter_its_copies() {
    let directory = tempfile::tempdir().unwrap();
    let plan = |hosts: &str| {
        let mut command = Command::new(binary("dkvs-server"));
        command.args(["plan", "files"]).args(hosts.split(' ')).current_dir(&directory).output().unwrap()
    };
    let mixed = plan("a=eu/ b=eu/ c");
    assert!(String::from_utf8_lossy(&mixed.stderr).contains("is in no datacenter"), "{mixed:?}");
    let planned = plan("a=eu/ b=eu/ c=eu/ d=us/ e=us/ f=us/ g=asia/ --copies us=2");
    assert!(planned.status.success(), "{planned:?}");
    let list = fs::read_to_string(directory.path().join("files/servers.txt")).unwrap();
    assert!(list.ends_with("copies asia=1 us=2\n"), "{list}");
}
