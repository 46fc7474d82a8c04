//! Making and verifying backups.

use std::hash::{BuildHasher, RandomState};
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::backup::helpers::verify;
use crate::export::helpers::{DEADLINE, pairs};
use crate::helpers::cluster::{Cluster, client, ran};
use crate::registers::helpers::{FORMAT_2, until};

#[test]
fn a_backup_has_all_keys_or_fails_and_keeps_the_older_one() {
    let mut cluster = Cluster::start_with(3, 3, pairs(300));
    cluster.run_all(&["register set lock me"]);
    cluster.stop(0);
    until(&cluster, "put missed v", |ran| ran.code == 0);
    cluster.restart(0);
    cluster.stop(1);
    assert_eq!(until(&cluster, "backup --timeout 2s --json all.gz", |ran| ran.code == 0).json()["keys"], 302);
    let older = cluster.read("all.gz");
    cluster.stop(2);
    let failed = cluster.run("backup --timeout 100ms all.gz");
    assert_eq!((failed.code, failed.text()), (3, "FAIL\n"), "{failed:?}");
    assert!(cluster.read("all.gz") == older && !cluster.directory.path().join("all.gz.partial").exists());

    let weak = until(&cluster, "backup --timeout 100ms -r 1 weak.gz", |ran| ran.code == 0);
    weak.says(0, "-r 1 may miss keys");
    weak.says(0, "leaves out all registers");
    let other = Cluster::start_with(1, 1, Vec::new());
    other.run_all(&["register set lock you", "put unseen v"]);
    verify(&cluster.read("weak.gz"), &[]).says(0, "may lack keys");
    other.run_with_stdin("restore --yes -", &cluster.read("weak.gz")).says(0, "those of the cluster stay");
    other.run("register get lock").is(0, "OK you\n", "");
    other.run("get unseen").is(0, "OK v\n", "");
}

#[test]
fn the_last_of_many_servers_is_asked_for_the_ring_in_time() {
    let mut cluster = Cluster::start_with(10, 10, Vec::new());
    (0..9).for_each(|place| cluster.stop(place));
    until(&cluster, "cluster status --timeout 400ms", |ran| ran.text().contains("10 servers"));
}

#[test]
fn a_backup_that_fails_halfway_leaves_no_file() {
    // These servers have never met, so the backup needs no registers, and fails only when it lists the keys.
    let cluster = Cluster::start_with(3, 1, pairs(10));
    cluster.file("all.gz", b"older");
    assert_eq!(cluster.run("backup --timeout 100ms all.gz").code, 3);
    assert!(cluster.read("all.gz") == b"older" && !cluster.directory.path().join("all.gz.partial").exists());
}

#[test]
fn a_backup_into_a_closed_pipe_fails() {
    let cluster = Cluster::start_with(1, 1, pairs(10));
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    // A process that another test is starting may hold the reader for a moment.
    while std::io::Write::write(&mut &writer, b"x").is_ok() {}
    let mut command = client(cluster.directory.path());
    ran(command.args(["--timeout", "30s", "backup", "-"]).stdout(Stdio::from(writer)))
        .says(4, "cannot write stdout");
}

#[cfg(unix)]
#[test]
fn a_second_ctrl_c_ends_a_backup_whose_reader_has_stalled() {
    let noise = (0..40_000_u64).flat_map(|number| RandomState::new().hash_one(number).to_le_bytes());
    let cluster = Cluster::start_with(1, 1, vec![("noise".into(), noise.collect())]);
    let mut command = client(cluster.directory.path());
    command.args(["--timeout", "30s", "backup", "-"]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut backup = command.spawn().expect("the client to start");
    // More than the first line, so it is writing the value, which no pipe holds.
    std::io::Read::read_exact(backup.stdout.as_mut().unwrap(), &mut [0; 1_000]).unwrap();
    let begun = Instant::now();
    while backup.try_wait().unwrap().is_none() {
        assert!(begun.elapsed() < DEADLINE, "Ctrl-C has no effect");
        Command::new("kill").args(["-INT", &backup.id().to_string()]).status().unwrap();
    }
    assert_eq!(backup.wait().unwrap().code(), Some(130));
}

#[test]
fn changed_and_missing_bytes_are_found_before_a_restore_changes_a_key() {
    let cluster = Cluster::start_with(1, 1, pairs(300));
    cluster.run_all(&["backup all.gz", "put new v"]);
    let whole = cluster.read("all.gz");
    // Gzip's own checksum covers neither the time in its header, at 4, nor the comments.
    for place in [0, 4, 12, whole.len() / 2, whole.len() - 35, whole.len() - 15, whole.len() - 1] {
        let mut changed = whole.clone();
        changed[place] ^= 1;
        verify(&changed, &[]).says(4, "corrupt");
        cluster.run_with_stdin("restore --yes -", &changed).says(4, "corrupt");
    }
    // Without its last 40 bytes, the seal, a backup is still valid gzip.
    for len in [5, whole.len() / 2, whole.len() - 40, whole.len() - 1] {
        verify(&whole[..len], &[]).says(4, "it is cut off");
        cluster.run_with_stdin("restore --yes -", &whole[..len]).says(4, "it is cut off");
    }
    assert_eq!(verify(b"", &["--json"]).json()["kind"], "bad_file");
    cluster.run("get new").is(0, "OK v\n", "");
}

#[test]
fn exports_are_verified_as_far_as_they_can_be() {
    // The first releases did not record the time.
    let (start, end) =
        ("{\"dkvs_export\":1,\"ring\":\"ab\",\"servers\":[\"a:1\"]}\n", "{\"dkvs_export_end\":true}\n");
    let key = "{\"key\":\"color\",\"value\":\"green\",\"written\":[1766076778123,0]}\n";
    let old = verify([start, key, end].concat().as_bytes(), &[]);
    old.says(0, "a changed byte may go unnoticed");
    assert!(old.text().starts_with("OK an export that does not record its time\n"), "{old:?}");
    assert!(old.text().contains("10 of keys and values"), "{old:?}");
    assert!(verify(FORMAT_2.as_bytes(), &[]).text().starts_with("OK an export from 2025-12-18 16:52:59 UTC"));
    for (lines, part) in [
        (&[start, key][..], "it is cut off after line 2"),
        (&[key, end], "line 1: the first line"),
        (&[start, "{\"key\":\"k\"}\n", end], "line 2: it has no \"value\""),
        (&[start, end, start, key, end], "line 3: the file has more than one export"),
    ] {
        verify(lines.concat().as_bytes(), &[]).says(4, part);
    }
}

#[test]
fn a_part_of_a_collection_must_stand_between_the_first_and_the_last_line() {
    let start = r#"{"dkvs_export":4,"ring":""}"#;
    let part = r#"{"db":1,"key":"k","type":"list","part":[1,2],"elements":["a"]}"#;
    let end = r#"{"dkvs_export_end":true}"#;
    let cluster = Cluster::start();
    for (lines, reason) in [
        (&[part][..], "line 1: the first line of a backup or an export is missing"),
        (&[start, part], "cut off after line 2"),
        (&[start, end, part], "line 3: the file has more than one export"),
    ] {
        cluster.file("file", lines.join("\n").as_bytes());
        cluster.run("verify file").says(4, reason);
        cluster.run("restore --yes file").says(4, reason);
    }
}
