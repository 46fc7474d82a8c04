//! A local cluster in the hands of a newcomer: start, write, stop, and start again.

use dkvs_storage::DataDir;

use crate::helpers::server::{refused, up};
use crate::local_cluster::helpers::{client, restart};

#[tokio::test]
async fn what_was_acknowledged_outlives_a_clean_stop_and_a_kill() {
    let directory = tempfile::tempdir().unwrap();
    let first = up(directory.path(), &["--base-port", "0"]);
    let base_port = first.base_port();
    assert!(first.banner.starts_with("DKVS "), "{}", first.banner);
    assert!(first.banner.contains("a local cluster of 3 servers"), "{}", first.banner);
    assert_eq!(first.banner.matches("(new)").count(), 3, "{}", first.banner);
    assert!(first.banner.contains("on disk before a write is acknowledged"), "{}", first.banner);
    let connect = format!("\n  dkvs-client --connect 127.0.0.1:{base_port} put color green\n");
    assert!(first.banner.contains(&connect), "{}", first.banner);
    for port in base_port..base_port + 3 {
        let row = format!("\n  127.0.0.1:{port}  ./dkvs-data/local/127.0.0.1-{port}  (new)\n");
        assert!(first.banner.contains(&row), "{}", first.banner);
    }
    client(&first).await.put("a", "1").w(3).await.unwrap();
    let ended = first.end_with("TERM");
    assert_eq!(ended.status, Some(0), "{ended:?}");
    assert_eq!(ended.stdout, "Stopped cleanly: all acknowledged writes are on disk.\n");
    assert_eq!(ended.stderr, "", "a server that works logs nothing");

    let second = restart(directory.path(), base_port);
    assert!(!second.banner.contains("(new)") && !second.banner.contains("cleanly"), "{}", second.banner);
    assert_eq!(client(&second).await.get("a").r(3).await.unwrap().value().unwrap().unwrap(), "1");
    client(&second).await.put("b", "2").await.unwrap();
    let ended = second.end_with("KILL");
    assert_eq!(ended.stderr.matches("start=Clean").count(), 9, "each server logs it thrice: {ended:?}");

    let third = restart(directory.path(), base_port);
    assert_eq!(third.banner.matches("(was not stopped cleanly; recovered)").count(), 3, "{}", third.banner);
    let client = client(&third).await;
    assert_eq!(client.get("a").await.unwrap().value().unwrap().unwrap(), "1");
    assert_eq!(client.get("b").await.unwrap().value().unwrap().unwrap(), "2");
    let ended = third.end_with("INT");
    assert_eq!(ended.status, Some(0), "{ended:?}");
    assert_eq!(ended.stderr.matches("start=Unclean").count(), 6, "{ended:?}");
    let tells_what_is_there =
        |line: &&str| ["WARN", "incarnation=", "keys=", "bytes="].iter().all(|part| line.contains(part));
    assert_eq!(ended.stderr.lines().filter(tells_what_is_there).count(), 3, "{ended:?}");
}

#[test]
fn a_refused_start_is_no_crash() {
    let directory = tempfile::tempdir().unwrap();
    let first = up(directory.path(), &["--base-port", "0"]);
    let base_port = first.base_port();
    first.kill();
    // Servers with data of an old release refuse a low database as a cache.
    for port in base_port..base_port + 3 {
        let path = directory.path().join(format!("dkvs-data/local/127.0.0.1-{port}"));
        std::fs::remove_dir_all(&path).unwrap();
        let (data, _) = DataDir::open(&path, &format!("127.0.0.1 {port}")).unwrap();
        data.mark_old_numbers().unwrap();
        data.mark_clean().unwrap();
    }
    let line = format!("--base-port {base_port} --evict-from 1 --evict-above-bytes 1048576");
    let arguments = Vec::from_iter(line.split(' '));
    // A socket of another test may have borrowed one of the ports for a moment.
    let mut errors = (0..20).map(|_| refused(directory.path(), &arguments).1);
    let error = errors.find(|error| !error.contains("is in use")).unwrap();
    assert!(error.contains("correct evict_from"), "{error}");

    let next = restart(directory.path(), base_port);
    assert!(!next.banner.contains("not stopped cleanly"), "{}", next.banner);
}

#[test]
fn one_directory_that_does_not_open_leaves_the_others_clean() {
    let directory = tempfile::tempdir().unwrap();
    let first = up(directory.path(), &["--base-port", "0"]);
    let base_port = first.base_port();
    assert_eq!(first.end_with("TERM").status, Some(0));
    let format = directory.path().join(format!("dkvs-data/local/127.0.0.1-{}/FORMAT", base_port + 2));
    let known = std::fs::read(&format).unwrap();
    std::fs::write(&format, "99\n").unwrap();
    let mut errors = (0..20).map(|_| refused(directory.path(), &["--base-port", &base_port.to_string()]).1);
    assert!(errors.any(|error| !error.contains("is in use")));

    std::fs::write(&format, known).unwrap();
    let next = restart(directory.path(), base_port);
    assert!(!next.banner.contains("not stopped cleanly"), "{}", next.banner);
}
