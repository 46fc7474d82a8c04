//! A small form of `benches/backlogs`, in which queue libraries make the same calls on three real servers and on Redis.

use std::process::Command;

use dkvs_tests::processes::binary;
use dkvs_tests::tools::has_tool;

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

#[test]
fn queues_remove_and_move_a_backlog_as_in_redis() {
    let has_tools = has_tool("redis-server", &["--version"])
        && has_tool("node", &["-e", "['bull', 'bullmq', 'ioredis'].forEach(name => require.resolve(name))"])
        && has_tool("python3", &["-c", "import dramatiq, rq"]);
    if !has_tools {
        return;
    }
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../benches/backlogs"))
        .args(["--jobs", JOBS, "--timeout", "120", "--programs"])
        .arg(binary("dkvs-server").parent().unwrap())
        .args(CALLS)
        .output()
        .unwrap();
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{table}{}", String::from_utf8_lossy(&output.stderr));
    assert!(CALLS.iter().all(|call| table.contains(call)), "{table}");
}
