//! Keys that merge, at the command line and in backups.

use crate::helpers::cluster::Cluster;

fn with_each_type() -> Cluster {
    let cluster = Cluster::start();
    cluster.run("counter add visits 7").is(0, "OK 7\n", "");
    cluster.run("members add --ttl 1h cart tea milk").is(0, "OK 2\n", "");
    cluster.run("hash set stock tea 5 note old").is(0, "OK 2\n", "");
    cluster
}

fn shown(cluster: &Cluster) -> [String; 3] {
    ["counter get visits", "members get cart", "hash get stock"]
        .map(|line| cluster.run(line).text().to_string())
}

#[test]
fn each_type_is_changed_and_read_and_refuses_the_commands_of_others() {
    let cluster = with_each_type();
    cluster.run("counter add visits -2").is(0, "OK 5\n", "");
    cluster.run("get visits").is(0, "OK 5\n", "");
    cluster.run("put wide 9223372036854775808").is(0, "OK\n", "");
    cluster.run("counter get wide --json").is(0, "{\"ok\":true,\"sum\":9223372036854775808}\n", "");
    cluster.run("members remove cart tea rice").is(0, "OK 1\n", "");
    cluster.run("hash add stock tea").is(0, "OK 6\n", "");
    cluster.run("hash remove stock note").is(0, "OK 1\n", "");
    cluster.run("hash set stock tea").is_usage_error("has no value");
    let set = "error: \"cart\" is a set that merges. Read it with:\n  dkvs-client members get cart\n";
    for line in ["get cart", "get --siblings cart", "watch --count 1 cart", "cat visits cart both"] {
        cluster.run(line).is(2, "", set);
    }
    cluster.run("get stock").says(2, "  dkvs-client hash get stock\n");
    let other = "error: the key holds a value of another type: use another key, or delete this one\n";
    for line in ["counter add cart", "hash get --json cart", "members add stock tea"] {
        cluster.run(line).is(2, "", other);
    }
    assert_eq!(cluster.run("members get cart --json").json()["elements"].to_string(), r#"["milk"]"#);
    assert_eq!(cluster.run("hash get stock --json").json()["elements"].to_string(), r#"[["tea","6"]]"#);
    assert!(cluster.run("explain cart --json").json()["owners"][0]["siblings"][0]["bytes"].is_number());
    cluster.run("delete cart").is(0, "OK\n", "");
    cluster.run("counter add cart").is(0, "OK 1\n", "");
}

#[test]
fn a_restore_replaces_them_and_an_import_adds_nothing_twice() {
    let cluster = with_each_type();
    let before = shown(&cluster);
    cluster.run_all(&["backup all.gz", "export all.jsonl", "import all.jsonl"]);
    assert_eq!(shown(&cluster), before);
    cluster.run_all(&["counter add visits", "members add cart rice", "delete stock", "members add new a"]);
    assert_eq!(cluster.run("restore all.gz --yes --json").json()["deleted"]["keys"], 1);
    assert_eq!(shown(&cluster), before);
    assert!(cluster.run("restore all.gz").text().contains("nothing to change"));
    cluster.run("counter add visits").is(0, "OK 8\n", "");

    let refused = cluster.run_with_stdin("import -", br#"{"key":"visits","value":"5"}"#);
    assert!(refused.text().starts_with("FAIL 0 keys in "), "{refused:?}");
    assert!(refused.text().ends_with("; 1 was refused\n"), "{refused:?}");
    refused.says(4, "has no siblings");
    refused.says(4, "\n1 key was not imported\n");
    cluster.run("counter get visits").is(0, "OK 8\n", "");

    let other = Cluster::start();
    assert_eq!(other.run_with_stdin("import -", cluster.run("export -").text().as_bytes()).code, 0);
    assert_eq!(shown(&other), shown(&cluster));
}

#[test]
fn a_collection_that_has_grown_beyond_the_limit_of_values_is_restored() {
    let cluster = Cluster::start_configured(3, 3, Vec::new(), |config| config.value_len_max = 1_000);
    for field in 0..3 {
        cluster.run(&format!("hash set stock {field} {field:0600}")).is(0, "OK 1\n", "");
    }
    let before = cluster.run("hash get stock");
    cluster.run_all(&["backup all.gz", "hash remove stock 0", "restore all.gz --yes"]);
    assert_eq!(cluster.run("hash get stock").text(), before.text());
}

#[test]
fn an_import_asks_for_a_database_only_where_one_would_help() {
    let cluster = Cluster::start();
    for (line, reason) in [
        (r#"{"key":"k","type":"Set","elements":["a"]}"#, r#""type" is "Set", and must be string, hash"#),
        (r#"{"partition":"p","sort":"s","type":"set","elements":["a"]}"#, "an item has a plain value"),
        (r#"{"key":"k","siblings":[{"type":"set","elements":["a"]}]}"#, "a sibling has a plain value"),
        (r#"{"key":"k","type":"list","elements":["a"]}"#, r#"needs "db" too"#),
    ] {
        cluster.run_with_stdin("import -", line.as_bytes()).says(4, reason);
    }
}
