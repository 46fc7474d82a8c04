//! `MONITOR` shows commands to admins, without their passwords.

use dkvs_auth::Role;
use dkvs_tests::keys::credential;
use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::{Cluster, Plan};

#[tokio::test]
async fn only_an_admin_sees_commands_and_none_has_a_password() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let [mut monitor, mut client] = [front_end.connect().await, front_end.connect().await];
    assert_eq!(monitor.last(&format!("AUTH {}; MONITOR", credential(Role::Admin))).await, "OK");
    let secret = credential(Role::Write);
    assert!(client.last(&format!("AUTH {secret}; MONITOR")).await.starts_with("NOPERM"));
    client.last(&format!("HELLO 2 AUTH default {secret}; SELECT 3")).await;
    client.send("*2\r\n$4\r\nECHO\r\n$4\r\n\"\r\n\x1b\r\n").await;
    for (db, shown) in [
        (0, r#""AUTH" "(redacted)""#),
        (0, r#""HELLO" "2" "AUTH" "(redacted)" "(redacted)""#),
        (3, r#""SELECT" "3""#),
        (3, r#""ECHO" "\"\r\n\x1b""#),
    ] {
        let line = monitor.reply().await;
        assert!(
            line.contains(&format!(" [{db} 127.0.0.1:")) && line.ends_with(&format!("] {shown}")),
            "{line}"
        );
    }
}

#[tokio::test]
async fn a_monitor_that_does_not_read_is_disconnected() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let [mut monitor, mut client] = [front_end.connect().await, front_end.connect().await];
    assert_eq!(monitor.ask("MONITOR").await, "OK");
    let echo = format!("*2\r\n$4\r\nECHO\r\n$60000\r\n{}\r\n", "\0".repeat(60_000));
    for sent in 0.. {
        if !client.ask("CLIENT LIST").await.contains("flags=O") {
            return assert!(sent > 0);
        }
        assert!(sent < 2_000, "the monitor stays connected");
        client.send(&echo).await;
        client.reply_bytes().await;
    }
}
