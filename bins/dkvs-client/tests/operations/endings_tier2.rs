//! Exit status and messages of each kind of failure.

use std::fs::File;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dkvs_tests::keys::credential;

use crate::helpers::cluster::{Cluster, Ran, client, ran};
use crate::operations::endings_helpers::one_of_three;

#[test]
fn a_missed_quorum_has_a_kind_in_json() {
    let (cluster, key) = one_of_three();
    for (op, kind) in [(format!("delete {key}"), "unknown"), (format!("get {key}"), "unavailable")] {
        let missed = cluster.run(&format!("--json --timeout 2s {op}"));
        assert_eq!((missed.code, &*missed.stderr), (3, ""), "{missed:?}");
        let missed = missed.json();
        assert_eq!((&missed["ok"], &missed["kind"]), (&false.into(), &kind.into()), "{missed:?}");
        assert!(missed["error"].as_str().is_some_and(|error| error.contains("needs 2 servers, and 1 ")));
    }
}

#[test]
fn a_missed_read_quorum_leaves_nothing_open() {
    let (cluster, key) = one_of_three();
    let got = cluster.run(&format!("--timeout 2s get {key}"));
    assert_eq!((got.code, got.text()), (3, "FAIL\n"), "{got:?}");
    assert!(got.stderr.starts_with("the read needs 2 servers, and 1 answered ("), "{got:?}");
    let raw = cluster.run(&format!("--timeout 2s get --raw {key}"));
    assert_eq!((raw.code, raw.text()), (3, ""), "{raw:?}");
}

#[test]
fn a_cluster_that_is_silent_altogether_is_status_3() {
    let cluster = Cluster::start_with(2, 0, Vec::new());
    let got = cluster.run("--timeout 200ms get k");
    assert_eq!((got.code, got.text()), (3, "FAIL\n"), "{got:?}");
    assert!(got.stderr.starts_with("no server answered ("), "{got:?}");
    assert!(
        got.stderr.contains("; the client has its list of servers from servers.txt. A cluster with a key"),
        "{got:?}"
    );
}

#[test]
fn a_cluster_without_a_key_is_named_as_the_reason_why_a_credential_gets_no_answer() {
    let cluster = Cluster::start();
    std::fs::write(cluster.directory.path().join("credential"), credential(dkvs::Role::Admin)).unwrap();
    for op in ["get k", "status", &format!("--connect {} put k v", cluster.names[0])] {
        let ran = cluster.run(&format!("--timeout 2s --credential-file credential {op}"));
        assert!(ran.code == 2 && ran.stderr.contains("this cluster has no key"), "{op}: {ran:?}");
    }
}

#[test]
fn without_a_ring_it_says_who_was_asked() {
    let cluster = Cluster::start_with(1, 0, Vec::new());
    let silent = &cluster.names[0];
    let expected = format!("--connect: no server answered ({silent} did not answer in ");
    let connect = format!("--timeout 100ms --connect {silent}");
    for op in ["get k", "put k v", "status", "dump-ring", "ring"] {
        let ran = cluster.run(&format!("{connect} {op}"));
        assert_eq!((ran.code, ran.text()), (3, "FAIL\n"), "{op}: {ran:?}");
        assert!(ran.stderr.starts_with(&expected), "{op}: {ran:?}");
    }
    let json = cluster.run(&format!("{connect} --json get k")).json();
    assert_eq!((&json["ok"], &json["kind"]), (&false.into(), &"unavailable".into()));
}

#[test]
fn the_ring_is_asked_for_where_no_file_has_it() {
    let cluster = Cluster::start();
    let list = cluster.directory.path().join("servers.txt");
    std::fs::rename(&list, cluster.directory.path().join("list.txt")).expect("the file");
    cluster.run(&format!("--connect {} put k v", cluster.names[2])).is(0, "OK\n", "");
    cluster.run(&format!("get k --connect {}", cluster.names[1])).is(0, "OK v\n", "");
    cluster.run("get --servers list.txt k").is(0, "OK v\n", "");
    let directory = cluster.directory.path();
    let name = cluster.names[0].to_string();
    ran(client(directory).env("DKVS_CONNECT", name).args(["get", "k"])).is(0, "OK v\n", "");
    ran(client(directory).env("DKVS_SERVERS", "list.txt").args(["get", "k"])).is(0, "OK v\n", "");
}

/// Sources that must not be used are wrong on purpose. Using one would be an error.
#[test]
fn a_flag_beats_the_environment_which_beats_servers_txt() {
    let cluster = Cluster::start();
    let directory = cluster.directory.path();
    std::fs::rename(directory.join("servers.txt"), directory.join("list.txt")).expect("the file");
    cluster.file("servers.txt", b"not a ring");
    let up = &*cluster.names[0].to_string();
    let run = |environment: &[(&str, &str)], arguments: &[&str]| {
        ran(client(directory).envs(environment.iter().copied()).args(["--timeout", "30s"]).args(arguments))
    };
    run(&[], &["--connect", up, "put", "k", "v"]).is(0, "OK\n", "");
    run(&[("DKVS_CONNECT", up)], &["get", "k"]).is(0, "OK v\n", "");
    run(&[("DKVS_SERVERS", "list.txt"), ("DKVS_CONNECT", "")], &["get", "k"]).is(0, "OK v\n", "");
    let wrong = [("DKVS_SERVERS", "none.txt"), ("DKVS_CONNECT", "nowhere")];
    run(&wrong, &["get", "k", "--connect", up]).is(0, "OK v\n", "");
    run(&wrong, &["get", "k", "--servers", "list.txt"]).is(0, "OK v\n", "");

    run(&wrong[..1], &["get", "k"]).is_usage_error("DKVS_SERVERS: cannot read none.txt: ");
    run(&wrong[1..], &["get", "k"]).is_usage_error("DKVS_CONNECT: server is \"nowhere\"; expected HOST:PORT");
    run(&wrong, &["get", "k"]).is_usage_error("DKVS_SERVERS and DKVS_CONNECT cannot be used together");
    run(&[], &["get", "k", "--connect", up, "--servers", "list.txt"])
        .is_usage_error("--servers and --connect cannot be used together");
}

#[test]
fn the_ring_is_learnt_from_the_first_of_several_servers_that_answers() {
    let cluster = Cluster::start_with(3, 2, Vec::new());
    std::fs::remove_file(cluster.directory.path().join("servers.txt")).expect("the file");
    let [first, second, silent] = &cluster.names[..] else { panic!("three servers") };
    let start = Instant::now();
    cluster.run(&format!("--connect {silent},{first},{second} put k v")).is(0, "OK\n", "");
    assert!(start.elapsed() < Duration::from_secs(15), "the silent one took the whole timeout of 30 s");

    let ran = cluster.run(&format!("--timeout 200ms --connect {silent},nowhere.invalid:1 get k"));
    assert_eq!((ran.code, ran.text()), (3, "FAIL\n"), "{ran:?}");
    for server in [&*silent.to_string(), "nowhere.invalid:1"] {
        assert!(ran.stderr.contains(server), "{server} is not named in {ran:?}");
    }
}

#[test]
fn a_wrong_servers_file_is_a_usage_error_that_says_where() {
    let cluster = Cluster::start();
    cluster.run("get k --servers none.txt").is_usage_error("cannot read none.txt: ");
    cluster
        .run_args(["get", "k", "--servers", "redis://:my secret@host"])
        .is_usage_error("cannot read redis://***@host: ");
    cluster.run("get k --servers redis://:secret@host").is_usage_error("cannot read redis://***@host: ");
    cluster.file("bad.txt", b"# ring\n127.0.0.1 1234 1\n127.0.0.1 99999 1\n");
    let bad_port = "bad.txt line 3: PORT is \"99999\"; allowed are whole numbers from 1 to 65535";
    cluster.run("--servers bad.txt get k").is_usage_error(bad_port);
    cluster.file("servers.txt", b"127.0.0.1 1234\n");
    cluster.run("get k").is_usage_error("servers.txt line 1: COUNT is missing in \"127.0.0.1 1234\"");
    cluster.file("servers.txt", b"");
    cluster.run("get k").is_usage_error("servers.txt: lists no server");
    cluster.file("servers.txt", &[0xff, 0xfe]);
    cluster.run("get k").is_usage_error("cannot read servers.txt: ");
}

#[test]
fn another_ring_and_another_keys_context_are_refused_with_status_4() {
    let cluster = Cluster::start();
    let other = cluster.ring.servers().to_string().replace(" 4\n", " 5\n");
    cluster.file("other.txt", other.as_bytes());
    let refused = cluster.run("--servers other.txt put k v");
    assert_eq!((refused.code, refused.text()), (4, "FAIL\n"), "{refused:?}");
    assert!(refused.stderr.contains("is on another ring"), "{refused:?}");
    assert!(refused.stderr.ends_with("; the client has its list of servers from other.txt\n"), "{refused:?}");

    let context = cluster.run("put --json k v").json()["context"].as_str().expect("a context").to_owned();
    let refused = cluster.run(&format!("put --json other v --context {context}"));
    assert_eq!((refused.code, &refused.json()["kind"]), (4, &"refused".into()), "{refused:?}");
}

#[test]
fn what_is_wrong_with_the_command_is_said_without_a_cluster() {
    let cluster = Cluster::start_with(1, 0, Vec::new());
    cluster.file("servers.txt", b"not even a ring");
    for (command, reason) in [
        ("get -n 2 -r 3 k", "r is 3; it must be at most 2, the number of copies (n)"),
        ("put k @none.bin", "cannot read none.bin: "),
        ("put k @.", "cannot read .: "),
        ("--raw --json get k", "--raw and --json cannot be used together"),
        ("--raw status", "--raw does not apply to status"),
        ("get --timeout 0 k", "invalid value '0' for '--timeout <D>'"),
        ("get --connect 127.0.0.1 k", "server is \"127.0.0.1\"; expected HOST:PORT"),
        ("frobnicate", "unrecognized subcommand 'frobnicate'"),
        ("put k", "<VALUE>"),
    ] {
        cluster.run(command).is_usage_error(reason);
    }
    cluster.run_args(["get", ""]).is_usage_error("the key is empty; it must have at least 1 byte");
    let long = "k".repeat(32_769);
    cluster
        .run_args(["cat", "a", &long])
        .is_usage_error("the key has 32769 bytes; at most 32768 are allowed");
}

#[cfg(unix)]
#[test]
fn input_without_an_end_is_not_read_to_its_end() {
    let cluster = Cluster::start();
    cluster.run("put k @/dev/zero").is_usage_error("/dev/zero is too long for a value");
    let zeros = File::open("/dev/zero").expect("zeros");
    let put = ran(client(cluster.directory.path()).args(["put", "k", "-"]).stdin(zeros));
    put.is_usage_error("stdin is too long for a value; at most 8388608 bytes are allowed");
}

#[test]
fn a_reader_that_has_left_is_not_an_error() {
    let cluster = Cluster::start();
    cluster.file("big.bin", &vec![7; 1 << 20]);
    cluster.run("put big @big.bin").is(0, "OK\n", "");
    for arguments in [
        &["get", "--raw", "big"][..],
        &["get", "--json", "big"],
        &["dump-ring"],
        &["put", "k", "v"],
        &["help"],
    ] {
        let mut client = client(cluster.directory.path());
        client.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = client.spawn().expect("the client to start");
        drop(child.stdout.take());
        let ended = Ran::of(child.wait_with_output().expect("the client to end"));
        assert_eq!((ended.code, &*ended.stderr), (0, ""), "{arguments:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn an_answer_that_cannot_be_shown_is_status_4() {
    let cluster = Cluster::start();
    let full = || File::options().write(true).open("/dev/full").expect("a full device");
    for format in [&["put", "k", "v"][..], &["put", "k", "v", "--json"]] {
        let put =
            client(cluster.directory.path()).args(format).stdout(full()).output().expect("the client to run");
        let put = Ran::of(put);
        assert_eq!(put.code, 4, "{put:?}");
        assert!(put.stderr.starts_with("cannot write to stdout: "), "{put:?}");
    }
}

#[test]
fn help_and_version_are_answers() {
    let cluster = Cluster::start_with(1, 0, Vec::new());
    for command in ["help", "--help", "-h", "help put", "put --help", "help dump-ring"] {
        let help = cluster.run_args(command.split(' '));
        assert_eq!((help.code, &*help.stderr), (0, ""), "{command}");
        assert!(help.text().contains("Usage: dkvs-client"), "{command}");
    }
    let version = match env!("DKVS_COMMIT") {
        "" => concat!("dkvs-client ", env!("CARGO_PKG_VERSION"), "\n"),
        _ => concat!("dkvs-client ", env!("CARGO_PKG_VERSION"), " (", env!("DKVS_COMMIT"), ")\n"),
    };
    ran(client(cluster.directory.path()).arg("--version")).is(0, version, "");
    let nothing = ran(&mut client(cluster.directory.path()));
    assert_eq!((nothing.code, nothing.text()), (2, ""));
    assert!(nothing.stderr.contains("Operations:"), "{nothing:?}");
}

/// A server rejects a request that expires hours from now.
#[test]
fn a_timeout_of_hours_does_not_keep_a_request_from_being_served() {
    let cluster = Cluster::start();
    cluster.run("--timeout 100m put k v").is(0, "OK\n", "");
    cluster.run("--timeout 24h get k").is(0, "OK v\n", "");
}
