//! docs/guides/production.md leads to a working cluster.

use std::process::Command;

use dkvs_tests::processes::binary;
use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::skip;

use crate::redis_clients::applications_tier2::client_program;

const TOOLS: &[(&str, &str)] = &[
    ("unshare", "util-linux"),
    ("nsenter", "util-linux"),
    ("setpriv", "util-linux"),
    ("mount", "mount"),
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("openssl", "openssl"),
    ("curl", "curl"),
    ("redis-cli", "redis-tools"),
    ("prometheus", "prometheus"),
    ("promtool", "prometheus"),
];

#[test]
fn the_commands_of_the_page_set_up_three_machines() {
    // The script makes its namespaces itself.
    let sandbox = Sandbox { test: "", has_network: true, tools: TOOLS };
    if let Err(reason) = sandbox.namespaces() {
        return skip(reason);
    }
    if client_program("shop.py", &["redis"]).is_none() || client_program("shop.js", &["ioredis"]).is_none() {
        return;
    }
    let mut follow = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/features/manual/production/follow"));
    let output = follow.arg(binary("dkvs-server").parent().unwrap()).output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
}
