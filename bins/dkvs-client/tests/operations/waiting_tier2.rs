//! `watch`, `get --after` and `lock`.

use std::process::{Command, Stdio};

use dkvs_tests::processes::Process;

use crate::helpers::cluster::{Cluster, ran};
use crate::operations::waiting_helpers::{command, holder};
use crate::registers::helpers::version;

#[test]
fn a_watch_goes_on_from_its_cursor_and_hands_the_value_to_a_command_as_text() {
    let cluster = Cluster::start();
    cluster.run_all(&["put k old"]);
    let old = cluster.run("watch --json --count 1 k").json();
    let written = cluster.run("put --json -w 1 k $(false)").json();
    let (cursor, context) = (old["cursor"].as_str().unwrap(), written["context"].as_str().unwrap());
    cluster.run(&format!("get -r 1 --after {context} k")).is(0, "OK $(false)\n", "");
    let watch = format!("watch k --count 1 --after {cursor} --exec");
    ran(&mut command(&cluster, &watch, "echo $DKVS_FOUND; cat")).is(0, "1\n$(false)", "");

    cluster.run(&format!("get --after {context} other")).is_usage_error("get the key again");
    cluster.run("watch --after soon k").is_usage_error("--after must be a cursor");
    let future = version(&cluster.run("register set k v")) + 1;
    cluster.run(&format!("watch --db 1 --after {future} k")).is_usage_error("has never had");
}

#[test]
fn a_program_is_ended_when_its_lease_cannot_be_renewed_even_if_it_ignores_term() {
    let mut cluster = Cluster::start();
    let holder = holder(&cluster, "5s", "trap '' TERM");
    cluster.stop(1);
    cluster.stop(2);
    let ended = holder.wait();
    assert!(ended.status == Some(7) && ended.stderr.contains("the lock was lost"), "{ended:?}");
}

/// A shell whose worker needs a moment after SIGTERM. The shell itself ends at once.
const SLOW_WORKER: &str =
    "(trap 'sleep 1; echo worker >>log; exit' TERM; echo works >&2; while sleep 0.1; do :; done) & wait";

#[test]
fn a_signal_reaches_all_descendants_and_they_end_before_the_client_does() {
    let cluster = Cluster::start();
    for (words, status) in [("lock nightly -- sh -c", Some(143)), ("watch k --exec", None)] {
        let mut client = Process::spawn(&mut command(&cluster, words, SLOW_WORKER), Stdio::piped());
        client.wait_for_log("works");
        client.signal("TERM");
        assert_eq!(client.wait_status().code(), status, "{words}");
        assert_eq!(cluster.read("log"), b"worker\n", "{words}");
        std::fs::remove_file(cluster.directory.path().join("log")).unwrap();
    }
}

#[test]
fn a_lock_outlasts_its_killed_client_until_the_program_has_ended() {
    let cluster = Cluster::start();
    let first =
        Process::spawn(&mut command(&cluster, "lock --ttl 1h nightly -- sh -c", SLOW_WORKER), Stdio::piped());
    first.wait_for_log("works");
    first.kill();
    ran(&mut command(&cluster, "lock nightly -- sh -c", "echo second >>log")).is(0, "", "");
    assert_eq!(cluster.read("log"), b"worker\nsecond\n");
}

#[test]
fn a_program_inherits_ignored_signals_and_may_take_another_lock() {
    let cluster = Cluster::start();
    let client = format!("'{}' --timeout 30s --servers servers.txt", env!("CARGO_BIN_EXE_dkvs-client"));
    let script =
        format!("trap '' HUP; {client} lock a -- {client} lock b -- sh -c 'kill -HUP $$; echo alive'");
    ran(Command::new("sh").args(["-c", &script]).current_dir(cluster.directory.path())).is(0, "alive\n", "");
}
