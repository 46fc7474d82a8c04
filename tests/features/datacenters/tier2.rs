//! An operator's commands for datacenters, from the first name to the loss of one.

use std::fs;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;

use crate::datacenters::helpers::{client, until};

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
