//! `watch`, `get --after` and `lock`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use dkvs_tests::processes::Process;

use crate::cluster::{Cluster, client, ran};
use crate::registers::{until, version};

/// The client with these words, and then `last` as one argument.
fn command(cluster: &Cluster, words: &str, last: &str) -> Command {
    let mut command = client(cluster.directory.path());
    command.env("PATH", "/usr/bin:/bin").args(["--timeout", "30s"]).args(words.split(' ')).arg(last);
    command
}

/// Holds the lock `nightly` with a shell that has run `first`.
fn holder(cluster: &Cluster, ttl: &str, first: &str) -> Process {
    let script = format!("{first}; echo holds >&2; while sleep 0.1; do :; done");
    let holder = Process::spawn(
        &mut command(cluster, &format!("lock --ttl {ttl} nightly -- sh -c"), &script),
        Stdio::piped(),
    );
    holder.wait_for_log("holds");
    holder
}

#[test]
fn a_watch_prints_a_line_for_each_state() {
    let cluster = Cluster::start();
    for (watch, put, delete) in
        [("watch", "put", "delete k"), ("watch --db 1", "register set", "register delete k")]
    {
        let mut watcher =
            command(&cluster, &format!("{watch} --count 3"), "k").stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(watcher.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert_eq!(lines.next().unwrap(), "NONE");
        cluster.run_all(&[&format!("{put} k a\x1bb")]);
        assert_eq!(lines.next().unwrap(), r"OK a\x1bb");
        cluster.run_all(&[delete]);
        assert_eq!(Vec::from_iter(lines), ["NONE"]);
        assert!(watcher.wait().unwrap().success());
    }
}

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
fn a_program_under_a_lock_runs_alone_and_gets_its_signals() {
    let cluster = Cluster::start();
    let script = include_str!("../../../../docs/reference/cli.md")
        .split("```sh\n")
        .nth(1)
        .unwrap()
        .lines()
        .next()
        .unwrap();
    let program = format!("'{}' --timeout 30s --servers servers.txt", env!("CARGO_BIN_EXE_dkvs-client"));
    let mut manual = Command::new("sh");
    manual.args(["-c", &script.replace("dkvs-client", &program)]).current_dir(cluster.directory.path());

    let first = holder(&cluster, "1h", "trap 'echo first >log; exit 42' USR1");
    ran(&mut manual).says(5, "another holds the lock");
    cluster.run("lock --wait 50ms nightly -- true").says(5, "another holds the lock");
    let [quitter, second] = ["quitter", "second"].map(|name| {
        let mut waiter = command(
            &cluster,
            &format!("lock --ttl 1h --label {name} nightly -- sh -c"),
            &format!("echo {name} >>log"),
        );
        let waiter = Process::spawn(&mut waiter, Stdio::piped());
        until(&cluster, "register get nightly", |queue| queue.text().contains(name));
        waiter
    });
    assert_eq!(quitter.end_with("TERM").status, Some(143));
    assert_eq!((first.end_with("USR1").status, second.wait().status), (Some(42), Some(0)));
    assert_eq!(cluster.read("log"), b"first\nsecond\n");

    cluster.run("lock nightly -- ./missing").says(127, "cannot run ./missing");
    cluster.run("lock --ttl 1ms nightly -- true").is_usage_error("from 100 ms to a day");
    let free = ran(&mut manual);
    assert!(free.code == 0 && free.text().starts_with("working with token 1"), "{free:?}");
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
