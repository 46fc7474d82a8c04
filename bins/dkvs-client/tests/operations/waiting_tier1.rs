//! `watch`, `get --after` and `lock`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use dkvs_tests::processes::Process;

use crate::helpers::cluster::{Cluster, ran};
use crate::operations::waiting_helpers::{command, holder};
use crate::registers::helpers::until;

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
