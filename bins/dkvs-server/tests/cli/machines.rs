//! Several servers and front-end threads in each process. Each loopback address stands for a machine.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use dkvs_tests::eventually;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;

use super::support::{Process, command, ran};

/// No other test uses these addresses, so all their ports below those of outgoing connections are free.
fn host(machine: u8) -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.{}.{low}.{machine}", high | 128)
}

fn machine(directory: &Path, machine: u8, count: u8) -> Command {
    let host = host(machine);
    let mut server = command(directory, &format!("{host} 7001 --data-dir {machine} --redis {host}:7000"));
    server.env("DKVS_SERVERS_PER_MACHINE", count.to_string()).env("DKVS_FRONT_END_THREADS", "3");
    server
}

async fn connect(machine: u8) -> RawClient {
    RawClient::connect(SocketAddr::new(host(machine).parse().unwrap(), 7000)).await
}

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

#[tokio::test]
async fn the_threads_of_a_front_end_act_as_one_and_a_directory_keeps_its_number_of_servers() {
    let directory = tempfile::tempdir().unwrap();
    let server = Process::start(&mut machine(directory.path(), 9, 1), Stdio::null()).unwrap();
    let mut clients = [connect(9).await, connect(9).await, connect(9).await];
    assert_eq!(clients[0].ask("SET key v").await, "OK");
    for client in &mut clients {
        client.send(format!("DEL key\r\nSELECT 1\r\n{}", "INCR counter\r\n".repeat(500))).await;
    }
    let mut replies = Vec::new();
    for client in &mut clients {
        for _ in 0..502 {
            replies.push(client.reply().await);
        }
    }
    let counts = (0..=1_500).chain([0, 1]).map(|count| count.to_string());
    let mut expected: Vec<_> = counts.chain(["OK"; 3].map(String::from)).collect();
    expected.sort();
    replies.sort();
    assert_eq!(replies, expected);
    clients[1].ask("SUBSCRIBE news").await;
    assert_eq!(clients[2].ask("PUBLISH news hello").await, "1");
    assert!(clients[1].reply().await.contains("hello"));
    assert_eq!(server.end_with("TERM").status, Some(0));

    let refused = ran(&mut machine(directory.path(), 9, 2));
    assert!(refused.stderr.contains("is the data directory of one server"), "{refused:?}");
}
