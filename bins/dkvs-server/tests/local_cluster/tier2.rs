//! A local cluster's options, and a newcomer's mistakes with it.

use std::fs;

use crate::helpers::server::{free_port, is_occupied, occupied_port, refused, up};
use crate::local_cluster::helpers::{client, restart, up_when_free};

#[test]
fn in_memory_nothing_is_left_and_the_banner_says_so() {
    let directory = tempfile::tempdir().unwrap();
    let process = up(directory.path(), &["--base-port", "0", "--servers", "2", "--memory"]);
    assert!(process.banner.contains("all data is LOST when this stops"), "{}", process.banner);
    assert!(process.banner.contains("(n = 2, r = 2, w = 2)"), "{}", process.banner);
    let advice = "unoptimized; for speed, type: cargo run --release --bin dkvs-server";
    assert_eq!(process.banner.contains(advice), cfg!(debug_assertions), "{}", process.banner);
    let ended = process.end_with("INT");
    assert_eq!(ended.stdout, "Stopped cleanly: the data was in memory and is gone.\n");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn a_port_in_use_is_named_with_the_flag_and_nothing_is_created() {
    let directory = tempfile::tempdir().unwrap();
    let ((udp, tcp), port) = occupied_port();
    let expected = format!(
        "error: 127.0.0.1:{port} is in use: stop the program that has it, or choose other ports with --base-port\n"
    );
    let arguments = ["--servers", "1", "--base-port", &port.to_string()];
    drop(tcp);
    assert_eq!(refused(directory.path(), &arguments), (Some(1), expected.clone()), "UDP alone");
    drop(udp);
    let _tcp = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    assert_eq!(refused(directory.path(), &arguments), (Some(1), expected), "TCP alone");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn another_ring_on_the_same_data_is_refused_and_told_what_to_do() {
    let directory = tempfile::tempdir().unwrap();
    let first = up(directory.path(), &["--base-port", "0", "--data-dir", "here"]);
    let base_port = first.base_port();
    first.end_with("INT");
    let (status, error) =
        refused(directory.path(), &["--servers", "2", "--base-port", "0", "--data-dir", "here"]);
    assert_eq!(status, Some(1));
    let last = base_port + 2;
    let holds = format!(
        "error: here holds the data of a local cluster of 3 servers, 127.0.0.1:{base_port} to 127.0.0.1:{last}. \
         A cluster of 2 servers"
    );
    assert!(error.starts_with(&holds), "{error}");
    let remedy = format!(
        "Start the same servers as before (--servers 3 --base-port {base_port}), choose another directory \
         with --data-dir, or delete here\n"
    );
    assert!(error.ends_with(&remedy), "{error}");
}

#[test]
fn a_directory_that_is_something_else_is_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("thesis.txt"), "years of work").unwrap();
    let (status, error) = refused(directory.path(), &["--base-port", "0", "--data-dir", "."]);
    assert_eq!(status, Some(1));
    let expected = ". is not the data directory of a local cluster, and not empty (it holds \"thesis.txt\")";
    assert!(error.contains(expected), "{error}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);

    let (_, error) = refused(directory.path(), &["--base-port", "0", "--data-dir", "thesis.txt/data"]);
    assert!(error.contains("thesis.txt/data"), "{error}");
    assert!(error.contains("or choose another with --data-dir"), "{error}");
}

#[test]
fn one_cluster_uses_its_data_at_a_time() {
    let directory = tempfile::tempdir().unwrap();
    let first = up(directory.path(), &["--base-port", "0", "--servers", "1"]);
    // The same name and data, on another socket.
    let base_port = first.base_port().to_string();
    let listen = format!("127.0.0.1:{}", free_port());
    let data_dir = format!("dkvs-data/local/127.0.0.1-{base_port}");
    let (status, error) =
        refused(directory.path(), &["127.0.0.1", &base_port, "--listen", &listen, "--data-dir", &data_dir]);
    assert_eq!(status, Some(1), "{error}");
    let expected = format!(
        "error: data directory {data_dir} is in use: another dkvs-server process holds its lock; \
         stop it, or choose another directory with --data-dir\n"
    );
    assert_eq!(error, expected);
}

#[test]
fn a_servers_txt_that_clients_would_follow_is_pointed_out() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("servers.txt"), "127.0.0.1 9 1\n").unwrap();
    let process = up(directory.path(), &["--base-port", "0", "--memory"]);
    assert!(
        process.banner.contains("servers.txt in this directory, which describes another cluster"),
        "{}",
        process.banner
    );
}

#[tokio::test]
async fn more_servers_than_before_join_the_cluster_by_themselves() {
    let directory = tempfile::tempdir().unwrap();
    // The kernel may give the neighbours of a port that it has chosen to another program, for good.
    let has_free_neighbours = |port: &u16| (1..3).all(|next| !is_occupied(&(port + next).to_string()));
    let base_port = std::iter::repeat_with(free_port).find(has_free_neighbours).unwrap();
    let base = base_port.to_string();
    let first = up(directory.path(), &["--servers", "1", "--base-port", &base]);
    client(&first).await.put("a", "1").await.unwrap();
    first.end_with("INT");

    let three = up_when_free(directory.path(), &["--servers", "3", "--base-port", &base]);
    assert!(three.banner.contains("new servers: 2. They get their keys now"), "{}", three.banner);
    let client = client(&three).await;
    let view = client.cluster().await.unwrap().view;
    assert_eq!((view.goal().servers.len(), view.goal().copies), (3, 3));
    assert_eq!(client.get("a").await.unwrap().value().unwrap().unwrap(), "1");
    three.end_with("INT");

    let (_, error) = refused(directory.path(), &["--servers", "1", "--base-port", &base]);
    assert!(error.contains("holds the data of a local cluster of 3 servers"), "{error}");
    let again = restart(directory.path(), base_port);
    assert!(!again.banner.contains("joined"), "{}", again.banner);
}
