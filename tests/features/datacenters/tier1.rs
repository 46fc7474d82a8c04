//! Datacenters with the real programs: the local cluster with its link, and an operator's commands.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use dkvs_tests::http::http;
use dkvs_tests::processes::{Process, binary};

use crate::datacenters::helpers::{client, until};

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

#[test]
#[ignore = "second tier"]
fn a_user_cuts_the_link_writes_on_both_sides_and_sees_the_siblings_meet() {
    let directory = tempfile::tempdir().unwrap();
    let Datacenters { process, http: sides } = Datacenters::start(directory.path());
    let client = |line: &str| client(directory.path(), ([127, 0, 0, 1], process.base_port()).into(), line);
    let put =
        |path: &str| http(sides[0], &format!("PUT /v2/keys/{path}&overwrite"), &[], b"v").status.to_string();
    until("204", || put("first?scope=each"));
    assert_eq!(http(sides[1], "GET /v2/keys/first", &[], b"").text(), "v");
    assert_eq!(put("first?scope=everywhere"), "400");

    process.signal("USR1");
    until("504", || put("first?scope=each"));
    assert_eq!(client("--datacenter eu put color green"), "0: OK\n");
    assert_eq!(client("--datacenter us put color blue"), "0: OK\n");
    assert_eq!(client("--datacenter eu get color"), "0: OK green\n");
    assert_eq!(http(sides[1], "GET /ready?quorum", &[], b"").status, 200);
    let lag = || http(sides[0], "GET /v2/status", &[], b"").json()["datacenters"][1]["lag_ms"].as_u64();
    until("true", || (lag() > Some(1_000)).to_string());
    until("registers have stopped in eu and us", || client("status"));
    assert!(client("explain color").contains(" in us: record"));
    until("is cut", || {
        let refusal = client("register add visits");
        assert!(!refusal.contains("6 answered"), "{refusal}");
        refusal
    });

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
