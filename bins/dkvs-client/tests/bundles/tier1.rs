//! Bundles: their backup and restore, and what fills them.

use serde_json::{Value, json};

use crate::bundles::helpers::{file, lone_server, string};
use crate::helpers::cluster::Cluster;

const YEAR_2100: u64 = 4_102_444_800_000;

fn collection(key: &str, kind: &str, count: usize, padding: usize) -> Value {
    let element = |at: usize| match (kind, format!("{}{}", count - at, "x".repeat(padding))) {
        ("hash" | "zset", name) => json!([name, at.to_string()]),
        (_, name) => json!(name),
    };
    json!({"db": 16, "key": key, "type": kind, "elements": Vec::from_iter((0..count).map(element))})
}

#[test]
fn each_type_and_size_comes_back_and_commands_work_on_it() {
    let job = |number| json!({"db": 16, "key": format!("job:{number}"), "value": "v", "expires": YEAR_2100});
    let mut lines: Vec<_> = (0..3_000).map(job).collect();
    for kind in ["list", "hash", "set", "zset"] {
        lines.push(collection(&format!("flat-{kind}"), kind, 3, 0));
        lines.push(collection(&format!("paged-{kind}"), kind, 2_000, 0));
        lines.push(collection(&format!("large-{kind}"), kind, 120, 9_000));
    }
    let long = "0123456789".repeat(110_000);
    lines.insert(0, string(1, "long", &long));
    lines.extend([string(16, "long", &long), string(16, "", ""), string(31, "other", "bundle")]);
    let old = lone_server();
    old.file("lines", file(&lines).as_bytes());
    old.run_all(&["import lines", "backup saved"]);
    assert_eq!(old.run("verify --json saved").json()["databases"], json!({"101": 1, "16": 3_014, "31": 1}));

    let new = Cluster::start();
    new.file("saved", &old.read("saved"));
    assert_eq!(new.run("restore --json saved").json()["added"]["keys"], 3_016);
    new.file("lines", &old.read("lines"));
    // An import does not compare a register that has a value.
    assert_eq!(new.run("import --json lines").json()["known"], 3_015);
    new.check_redis(&[
        ("SELECT 16", "OK"),
        ("DBSIZE", "3014"),
        ("GETRANGE long -3 -1", "789"),
        ("PEXPIRETIME job:2999", "4102444800000"),
        ("HGET paged-hash 1", "1999"),
        ("ZRANK paged-zset 1", "1999"),
        ("ZCARD large-zset", "120"),
        ("SMOVE paged-set large-set 7", "1"),
        ("LMOVE paged-list flat-list LEFT LEFT", "2000"),
        ("DEL job:7", "1"),
    ]);
    let plan = new.run("restore --json --dry-run saved").json();
    assert_eq!([&plan["added"]["keys"], &plan["replaced"]["keys"], &plan["unchanged"]], [1, 4, 3_011]);
}

#[test]
fn a_database_that_has_a_writer_but_no_keys_counts_as_empty() {
    let cluster = lone_server();
    cluster
        .check_redis(&[("SELECT 16; SET gone v; DEL gone", "1"), ("SELECT 17; SET gone v; DEL gone", "1")]);
    cluster.file("lines", file(&[string(16, "k", "v")]).as_bytes());
    cluster.run_all(&["import lines", "backup saved"]);
    assert_eq!(cluster.run("verify --json saved").json()["databases"], json!({"16": 1}));
    assert_eq!(cluster.run("largest --db 17 --json").json()["key_count"], 0);

    cluster.check_redis(&[("SELECT 16; DEL k", "1")]);
    assert_eq!(cluster.run("restore --json saved").json()["added"]["keys"], 1);
    cluster.check_redis(&[("SELECT 16; GET k", "v")]);
}

#[test]
fn largest_leads_to_the_keys_and_prefixes_that_fill_a_bundle() {
    let job =
        |number| json!({"db": 16, "key": format!("bull:mail:{number}"), "value": "v", "expires": YEAR_2100});
    let mut lines: Vec<_> = (100..1_000).map(job).collect();
    lines.push(collection("bull:pages:events", "list", 100, 1_000));
    lines.extend([string(16, "\u{1b}[2J:a", &"v".repeat(600)), string(16, "\u{1b}[2J:b", &"v".repeat(300))]);
    let cluster = lone_server();
    cluster.file("lines", file(&lines).as_bytes());
    cluster.run_all(&["import lines"]);
    cluster.run("largest").says(0, "dkvs-client largest --db 16");
    let report = r"Database 16 has 903 keys in 165,135 bytes, and is 0% full.

  BYTES  SHARE    VALUE  TYPE    KEY
100,285    60%  100,596  list    bull:pages:events
    625     0%      600  string  $'\x1b\x5b2J:a'
    325     0%      300  string  $'\x1b\x5b2J:b'

  BYTES  SHARE  KEYS  PREFIX
164,185    99%   901  bull:*
 63,900    38%   900  bull:mail:*
    950     0%     2  $'\x1b\x5b2J:'*
";
    cluster.run("largest --db 16 --limit 3").is(0, report, "");
    assert_eq!(cluster.run("largest --db 17 --json").json()["key_count"], 0);
    cluster.run("largest --db 101").says(2, "database 101 is no bundle");
}

#[test]
fn selected_keys_are_restored_and_all_others_stay() {
    let lines = [
        string(16, "cart:1", "old"),
        string(16, "cart:2", "old"),
        collection("cart:hash", "hash", 2_000, 600),
        collection("queue", "list", 2_000, 0),
        string(16, "user", "old"),
        string(16, "user:1", "old"),
        string(17, "cart:1", "old"),
    ];
    let cluster = lone_server();
    cluster.file("lines", file(&lines).as_bytes());
    cluster.run_all(&["import lines", "backup saved"]);
    cluster.check_redis(&[
        ("SELECT 16; DEL cart:1 cart:hash user", "3"),
        ("MSET cart:2 new cart:3 new user:1 new; LPOP queue", "2000"),
        ("SELECT 17; SET cart:1 new", "OK"),
    ]);
    cluster.run("restore saved --db 16 --prefix cart:").says(4, "add 2, replace 1 and delete 1 keys");
    cluster.run_all(&["restore saved --db 16 --prefix cart: --yes", "restore saved --key user --yes"]);
    cluster.check_redis(&[
        ("SELECT 16; MGET cart:1 cart:2 cart:3 user user:1", "[old, old, nil, old, new]"),
        ("HLEN cart:hash", "2000"),
        ("LLEN queue", "1999"),
        ("SELECT 17; GET cart:1", "new"),
    ]);
    assert_eq!(cluster.run("restore saved --db 16 --prefix cart: --json").json()["unchanged"], 3);
    cluster.run("restore saved --key absent").says(4, "no key of the file or the cluster matches");
}
