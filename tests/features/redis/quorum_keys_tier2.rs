//! Thousands of Redis commands on quorum keys race with each other, and with a failure.

use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::{Cluster, Plan};
use futures::future::join_all;

/// A refresh reads the session and writes it again. The logout must sometimes come in between, so both start a
/// little earlier or later each time.
#[tokio::test]
async fn a_session_refreshed_beside_a_logout_does_not_return() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let (front_end, other) = (RedisFrontEnd::open(&cluster).await, RedisFrontEnd::open(&cluster).await);
    let (mut refresh, mut logout) = (front_end.connect().await, other.connect().await);
    let mut refreshed = 0;
    for round in 0..600 {
        let key = format!("session:{round}");
        assert_eq!(logout.ask(&format!("SET {key} user EX 100")).await, "OK");
        let expire = if round % 2 == 0 { format!("EXPIRE {key} 200") } else { format!("GETEX {key} EX 200") };
        let delete = format!("DEL {key}");
        let (found, deleted) = futures::join!(
            ask_later(&mut refresh, &expire, round / 2 % 6),
            ask_later(&mut logout, &delete, round / 12 % 6)
        );
        refreshed += usize::from(found != "0" && found != "nil");
        assert_eq!(
            (deleted.as_str(), logout.ask(&format!("GET {key}")).await.as_str()),
            ("1", "nil"),
            "{key}"
        );
    }
    assert!(refreshed > 0, "no refresh has come before the logout");
}

/// Sends a command after some others.
async fn ask_later(client: &mut RawClient, command: &str, others: usize) -> String {
    for _ in 0..others {
        client.ask("PING").await;
    }
    client.ask(command).await
}

#[tokio::test]
async fn a_server_killed_during_a_pipeline_loses_nothing_acknowledged() {
    const CONNECTIONS: usize = 8;
    const COMMANDS: usize = 1_000;
    let mut cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let victim = cluster.servers()[0];
    let write = |connection: usize| {
        let front_end = &front_end;
        async move {
            let mut client = front_end.connect().await;
            let command = |number| format!("SET {connection}:{number} {number}\r\n");
            client.send((0..COMMANDS).map(command).collect::<String>()).await;
            (client, connection)
        }
    };
    let clients = join_all((0..CONNECTIONS).map(write)).await;
    let mut clients = clients.into_iter();
    let (mut first, connection) = clients.next().unwrap();
    let mut acknowledged = Vec::new();
    for number in 0..COMMANDS {
        if number == 10 {
            cluster.kill(victim);
        }
        if first.reply().await == "OK" {
            acknowledged.push((connection, number));
        }
    }
    for (mut client, connection) in clients {
        for number in 0..COMMANDS {
            if client.reply().await == "OK" {
                acknowledged.push((connection, number));
            }
        }
    }
    assert!(acknowledged.len() > COMMANDS * CONNECTIONS / 2, "only {} were acknowledged", acknowledged.len());
    cluster.restart(victim).await;
    let mut client = front_end.connect().await;
    for (connection, number) in acknowledged {
        client.send(format!("GET {connection}:{number}\r\n")).await;
        assert_eq!(client.reply().await, number.to_string());
    }
}
