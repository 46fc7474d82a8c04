//! Real servers keep their data when they are stopped and started again.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ClientConfig};
use dkvs_tests::free_ports;
use dkvs_tests::processes::Process;

use crate::durability::helpers::{Processes, check};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_asked_to_stop_stop_cleanly_and_go_on_where_they_were() {
    let mut processes = Processes::new();
    let client = processes.client().await;
    let acknowledged: BTreeMap<String, Option<String>> =
        (0..50).map(|i| (format!("k{i}"), Some(format!("v{i}")))).collect();
    for (key, value) in &acknowledged {
        client.put(key.clone(), value.clone().unwrap()).await.unwrap();
    }
    for process in processes.running.drain(..) {
        assert_eq!(process.end_with("TERM").status, Some(0), "it stopped cleanly");
    }
    assert_eq!(processes.clean_markers().len(), 3);
    processes.start();
    assert!(processes.clean_markers().is_empty(), "a marker is good for one start");
    check(&processes.client().await, &acknowledged).await;
}

/// The first command of the README, with other ports: three servers in one process, killed and started again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_local_cluster_keeps_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let base = loop {
        let base = free_ports(1)[0];
        if (base..base + 3).all(|port| std::net::UdpSocket::bind(("127.0.0.1", port)).is_ok()) {
            break base.to_string();
        }
    };
    for round in 0..3 {
        let server = Process::server(directory.path(), &["--base-port", &base]);
        let config = ClientConfig { timeout: Duration::from_secs(30), ..ClientConfig::default() };
        let client = Client::connect_with(&format!("127.0.0.1:{base}"), config).await.unwrap();
        let got = client.get("round").r(3).await.unwrap();
        let before = (round > 0).then(|| Bytes::from(format!("{}", round - 1)));
        assert_eq!(got.value().unwrap(), before.as_ref());
        client.put("round", format!("{round}")).w(3).await.unwrap();
        server.kill();
    }
}
