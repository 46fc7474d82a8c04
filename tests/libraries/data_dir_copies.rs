//! The copy of a data directory never counts as clean or as the original, even if a tool copies all attributes.
//!
//! This test starts processes, so it runs apart from the other tests of data directories. Between fork and
//! exec, a child process shares all open files, and so the locks that other tests want to release. For the
//! same reason there is a single test here.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests, too")]

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::Command;

use dkvs_storage::{DataDir, Start};

const OWNER: &str = "127.0.0.1 1234";

fn start(path: &Path) -> Start {
    DataDir::open(path, OWNER).unwrap().1
}

/// Opens, leaves a file where the engine has its own, and stops cleanly.
fn stop_cleanly(path: &Path) {
    let (dir, _) = DataDir::open(path, OWNER).unwrap();
    fs::create_dir_all(dir.store_path().join("tables")).unwrap();
    fs::write(dir.store_path().join("tables/1"), "old").unwrap();
    dir.mark_clean().unwrap();
}

/// Copies a directory with all times, owners and modes that can be set.
fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Opens as a server does, and crashes. Returns whether the directory was the original.
fn run_and_crash(path: &Path) -> bool {
    let (dir, _) = DataDir::open(path, OWNER).unwrap();
    let is_original = dir.is_original();
    dir.mark_running().unwrap();
    is_original
}

#[test]
fn a_faithful_copy_of_a_directory_or_of_its_store_is_neither_clean_nor_the_original() {
    let above = tempfile::tempdir().unwrap();
    let path = above.path().join("data");
    let backup = above.path().join("backup");

    // A copy beside the original.
    stop_cleanly(&path);
    copy(&path, &backup);
    assert_eq!(start(&backup), Start::Unclean);
    fs::remove_dir_all(&backup).unwrap();

    // A copy in place of the original, as after a restore.
    copy(&path, &backup);
    fs::remove_dir_all(&path).unwrap();
    fs::rename(&backup, &path).unwrap();
    assert_eq!(start(&path), Start::Unclean);

    // A copy of the engine's files alone.
    stop_cleanly(&path);
    copy(&path.join("store"), &backup);
    fs::remove_dir_all(path.join("store")).unwrap();
    fs::rename(&backup, path.join("store")).unwrap();
    assert_eq!(start(&path), Start::Unclean);

    // Without a copy the start is clean, so the copies made the difference above.
    stop_cleanly(&path);
    assert_eq!(start(&path), Start::Clean);

    // After a crash there is no marker, but a copy is still told from the original.
    assert!(!run_and_crash(&path), "no server has run on it");
    assert!(run_and_crash(&path));
    for copied in [path.clone(), path.join("store")] {
        copy(&copied, &backup);
        fs::remove_dir_all(&copied).unwrap();
        fs::rename(&backup, &copied).unwrap();
        assert!(!run_and_crash(&path), "{}", copied.display());
        assert!(run_and_crash(&path), "a server has run on the copy");
    }

    // A new owner makes no copy. Only a file system with birth times can tell.
    let run = path.join("store/RUN");
    let before = fs::metadata(&run).unwrap();
    let ctime = |file: &fs::Metadata| (file.ctime(), file.ctime_nsec());
    while ctime(&fs::metadata(&run).unwrap()) == ctime(&before) {
        chown(&run, Some(before.uid()), Some(before.gid())).unwrap();
    }
    assert_eq!(run_and_crash(&path), before.created().is_ok());

    // Nor does another device number, which earlier releases have noted.
    let file = fs::metadata(&run).unwrap();
    let noted = format!("{} {} {}.{:09}\n", file.dev() + 1, file.ino(), file.ctime(), file.ctime_nsec());
    fs::write(path.join("RUN"), noted).unwrap();
    assert!(run_and_crash(&path));
}
