//! Commands and queue libraries meet large backlogs.

use std::process::Command;

use dkvs_tests::processes::binary;
use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::tools::has_tool;
use dkvs_tests::{Cluster, Plan};

/// Each of these calls is one script with two or more commands for each job.
const CALLS: [&str; 5] = [
    "bullmq/drain/waiting",
    "bullmq/retention/completed",
    "bull/clean/failed",
    "rq/empty/waiting",
    "dramatiq/maintenance/reserved",
];
/// Enough for over 50,000 commands in each script, which makes it a long step.
const JOBS: &str = "26000";

/// A small form of `benches/backlogs`, in which the libraries make the same calls on three real servers and on Redis.
#[test]
fn queues_remove_and_move_a_backlog_as_in_redis() {
    let has_tools = has_tool("redis-server", &["--version"])
        && has_tool("node", &["-e", "['bull', 'bullmq', 'ioredis'].forEach(name => require.resolve(name))"])
        && has_tool("python3", &["-c", "import dramatiq, rq"]);
    if !has_tools {
        return;
    }
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../benches/backlogs"))
        .args(["--jobs", JOBS, "--timeout", "120", "--programs"])
        .arg(binary("dkvs-server").parent().unwrap())
        .args(CALLS)
        .output()
        .unwrap();
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{table}{}", String::from_utf8_lossy(&output.stderr));
    assert!(CALLS.iter().all(|call| table.contains(call)), "{table}");
}

#[tokio::test]
async fn a_reader_gets_fewer_entries_if_its_count_does_not_fit_a_reply() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    for db in [101, 16] {
        let mut client = front_end.select(db).await;
        for id in 1..=286 {
            let len = if id <= 16 { 1 } else { 1_000_000 };
            let add = format!("EVAL \"return redis.call('xadd','s',{id},'f',string.rep('v',{len}))\" 1 s");
            assert_eq!(client.ask(&add).await, format!("{id}-0"));
        }
        let reply = client.ask("XREAD COUNT 300 STREAMS s 0").await;
        assert!(reply.ends_with("[16-0, [f, v]]]]]"), "{reply}");
    }
}

/// RQ returns all abandoned jobs to their queue in one transaction.
#[tokio::test]
async fn a_transaction_may_be_longer_than_a_request() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let mut client = front_end.select(16).await;
    assert_eq!(client.ask("MULTI").await, "OK");
    let append = format!("*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n$1000000\r\n{}\r\n", "v".repeat(1_000_000));
    for _ in 0..280 {
        client.send(append.clone()).await;
        assert_eq!([client.reply().await, client.ask("DEL k").await], ["QUEUED"; 2]);
    }
    assert!(client.ask("EXEC").await.ends_with("1000000, 1]"));
}
