//! Several servers and front-end threads in each process. Each loopback address stands for a machine.

use std::process::Stdio;

use crate::helpers::server::{Process, ran};
use crate::machines::helpers::{connect, machine};

#[tokio::test]
async fn the_threads_of_a_front_end_act_as_one_and_a_directory_keeps_its_number_of_servers() {
    let directory = tempfile::tempdir().unwrap();
    let server = Process::start(&mut machine(directory.path(), 9, 1), Stdio::null()).unwrap();
    let mut clients = [connect(9).await, connect(9).await, connect(9).await];
    assert_eq!(clients[0].ask("SET key v").await, "OK");
    for client in &mut clients {
        client.send(format!("DEL key\r\nSELECT 101\r\n{}", "INCR counter\r\n".repeat(500))).await;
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
