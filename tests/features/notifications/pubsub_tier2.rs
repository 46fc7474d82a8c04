//! A subscriber and a publisher get the same bytes as from a real Redis.

use std::net::SocketAddr;
use std::process::Command;

use dkvs_tests::processes::Process;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::tools::skip;
use dkvs_tests::{Cluster, Plan, free_ports};

/// Each line begins with the connection that sends it: a subscriber or a publisher.
const DIALOGUE: &str = "\
    s UNSUBSCRIBE|s PUNSUBSCRIBE x|s SUBSCRIBE a b a|s PSUBSCRIBE [ab]*|s SSUBSCRIBE a|s GET k|s PING|s PING x|\
    s PING x y|s SUBSCRIBE|s MULTI|s DISCARD|p PUBLISH a 1|p PUBLISH bc 2|p PUBLISH c 3|p SPUBLISH a 4|\
    p PUBLISH a|p PUBSUB NUMSUB a c|p PUBSUB NUMSUB|p PUBSUB SHARDNUMSUB a b|p PUBSUB NUMPAT|\
    p PUBSUB CHANNELS b*|p PUBSUB CHANNELS a b|p PUBSUB SHARDCHANNELS|p PUBSUB WHAT|p PUBSUB|s UNSUBSCRIBE a c|\
    s UNSUBSCRIBE|s SUNSUBSCRIBE|s PUNSUBSCRIBE|s GET k|s MULTI|s SUBSCRIBE m|s EXEC|p MULTI|p PUBLISH m 5|\
    p PING|p EXEC|s RESET|p PUBLISH m 6|s QUIT|p QUIT";

#[tokio::test]
async fn subscribers_get_the_bytes_that_redis_sends() {
    let version = Command::new("redis-server").arg("--version").output();
    if !version.is_ok_and(|version| String::from_utf8_lossy(&version.stdout).contains(" v=7.")) {
        return skip("there is no redis-server 7 (Debian package redis-server)");
    }
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0]);
    let _redis = Process::redis(directory.path(), port, &[]);
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    for version in [2, 3] {
        let theirs = transcript(SocketAddr::from(([127, 0, 0, 1], port)), version).await;
        assert_eq!(transcript(front_end.address(), version).await, theirs, "RESP{version}");
    }
}

async fn transcript(server: SocketAddr, version: u8) -> Vec<String> {
    let (mut clients, mut transcript) =
        ([RawClient::connect(server).await, RawClient::connect(server).await], Vec::new());
    for client in &mut clients {
        client.send(format!("HELLO {version}\r\n")).await;
        client.reply_bytes().await;
    }
    let mut is_multi = false;
    for line in DIALOGUE.split('|') {
        let client = &mut clients[usize::from(line.starts_with('p'))];
        is_multi =
            line.ends_with(" MULTI") || is_multi && !line.ends_with(" EXEC") && !line.ends_with(" DISCARD");
        // A command may have several replies. An unknown command marks their end, but would spoil a transaction.
        let is_single = is_multi || line.ends_with(" QUIT");
        client.send(format!("{}\r\n{}", &line[2..], if is_single { "" } else { "END\r\n" })).await;
        loop {
            let reply = client.reply_bytes().await.escape_ascii().to_string();
            let is_end = is_single || reply.is_empty() || reply.contains("unknown command");
            transcript.push(format!("{line}: {reply}"));
            if is_end {
                break;
            }
        }
    }
    transcript
}
