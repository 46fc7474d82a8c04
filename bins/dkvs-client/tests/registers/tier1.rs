//! Changing registers.

use serde_json::json;

use crate::helpers::cluster::Cluster;
use crate::registers::helpers::version;

#[test]
fn a_lock_has_one_holder_and_its_tokens_grow() {
    let cluster = Cluster::start();
    cluster.run("register get lock").is(1, "FAIL\n", "not found\n");
    let token = version(&cluster.run("register set --raw --if-absent --ttl 1h lock ann"));
    let conflict = format!("conflict: the register has a value, with version {token}; nothing was changed\n");
    cluster.run("register set --if-absent lock bob").is(5, "FAIL\n", &conflict);
    let stale = cluster.run(&format!("register delete --json --if-version {} lock", token - 1)).json();
    assert_eq!((&stale["kind"], &stale["version"]), (&json!("conflict"), &json!(token)));
    cluster.run("register get --with-version lock").is(0, &format!("OK {token} ann\n"), "");
    let got = cluster.run("register get --json lock").json();
    assert_eq!((&got["value"], &got["version"]), (&json!("ann"), &json!(token)));
    assert!(got["expires_ms"].is_u64() && got["type"] == "string", "{got}");
    for elsewhere in ["get lock", "register --db 2 get lock"] {
        cluster.run(elsewhere).is(1, "FAIL\n", "not found\n");
    }
    cluster.run("keys --db 101").is(0, "lock\n", "");
    cluster.run("keys").is(0, "", "");
    cluster.run("keys --db 1").is(0, "", "");

    let release = format!("register delete --if-version {token} lock");
    cluster.run(&release).is(0, "OK\n", "");
    cluster.run(&release).is(5, "FAIL\n", "conflict: the register has no value; nothing was changed\n");
    assert!(version(&cluster.run_with_stdin("register set --if-absent -- lock -", b"\0\xff")) > token);
    assert_eq!(cluster.run("register get --raw lock").stdout, b"\0\xff");
    cluster.file("long", &vec![0; (64 << 20) + 1]);
    cluster.run("register set lock @long").is_usage_error("at most 67108864 bytes");
    assert_eq!(cluster.run("register delete --json lock").json()["existed"], true);
}
