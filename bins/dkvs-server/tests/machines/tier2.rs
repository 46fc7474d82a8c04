//! Several servers and front-end threads in each process. Each loopback address stands for a machine.

use std::fs;
use std::process::{Command, Stdio};

use dkvs_tests::eventually;
use dkvs_tests::processes::binary;

use crate::helpers::server::{Process, ran};
use crate::machines::helpers::{connect, host, machine};

#[tokio::test]
async fn one_command_adds_replaces_or_removes_all_servers_of_a_machine() {
    let [founders, others] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let line = |number| [7001, 7002].map(|port| format!("{0} {port} 16 {0}\n", host(number))).concat();
    fs::write(founders.path().join("servers.txt"), [1, 2, 3].map(line).concat()).unwrap();
    let start = |number| {
        let directory = if number <= 3 { &founders } else { &others };
        Process::start(&mut machine(directory.path(), number, 2), Stdio::null()).unwrap()
    };
    let [_first, _second, third, _fourth, _fifth] = [1, 2, 3, 4, 5].map(start);
    let client = |words: &str| {
        let words = format!("--connect {}:7001 --timeout 30s {words}", host(1));
        let ended = ran(Command::new(binary("dkvs-client")).args(words.split(' ')));
        assert_eq!(ended.status, Some(0), "{words}: {ended:?}");
        ended.stdout + &ended.stderr
    };
    let mut redis = connect(1).await;
    for key in 0..100 {
        assert_eq!(redis.ask(&format!("SET {key} v")).await, "OK");
    }
    client(&format!("cluster add-machine {} 7001 2", host(4)));
    assert!(client("cluster status --wait").contains("8 servers"));
    third.kill();
    let replaced = client(&format!("cluster replace-machine --lost {} {}", host(3), host(5)));
    assert!(!replaced.contains("may go back"), "it had one copy of each key: {replaced}");
    client("cluster status --wait");
    client(&format!("cluster remove-machine {}", host(2)));
    let status = client("cluster status --wait");
    for (number, mentions) in [(1, 4), (2, 0), (3, 0), (4, 4), (5, 4)] {
        assert_eq!(status.matches(&host(number)).count(), mentions, "two servers and their zones: {status}");
    }
    let keys: String = (0..100).map(|key| format!(" {key}")).collect();
    let has_all = || async { (connect(5).await.ask(&format!("EXISTS{keys}")).await == "100").then_some(()) };
    eventually("the new machine serves all keys", has_all).await;
}
