//! Job queues run unchanged, and go on through Sentinel when the server of their blocked workers is killed.
//!
//! Each program runs a round of jobs, logs `idle`, waits for SIGUSR1, and runs another round.

use std::process::Stdio;

use dkvs_tests::eventually;
use dkvs_tests::processes::Process;
use dkvs_tests::redis::RawClient;

use crate::redis_applications::{client_program, servers};

async fn outlasts_its_server(program: &str, module: &str) {
    let Some(mut command) = client_program(program, &[module]) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) = servers(directory.path(), "").await;
    let queue = Process::spawn(command.args(front_ends.iter().map(ToString::to_string)), Stdio::piped());
    queue.wait_for_log("idle");
    let with_workers = async || {
        for (server, address) in front_ends.iter().enumerate() {
            if !RawClient::connect(*address).await.ask("INFO clients").await.contains("blocked_clients:0") {
                return Some(server);
            }
        }
        None
    };
    fleet.kill(&[eventually("a blocked worker", with_workers).await]);
    let ended = queue.end_with("USR1");
    assert_eq!((ended.status, &*ended.stdout), (Some(0), "done\n"), "{program} says:\n{}", ended.stderr);
}

#[tokio::test]
async fn sidekiq_runs_schedules_and_retries_jobs() {
    outlasts_its_server("sidekiq_jobs.rb", "sidekiq").await;
}

#[tokio::test]
async fn huey_runs_schedules_and_retries_tasks() {
    outlasts_its_server("huey_tasks.py", "huey").await;
}
