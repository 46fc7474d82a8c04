//! A real server that has lost its disk takes its place again.

use std::net::SocketAddr;

use dkvs::{Client, ClientConfig};
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, SILENCE_MAX, eventually, free_ports};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_had_joined_serves_the_keys_of_its_cluster_after_it_lost_its_disk() {
    let directory = tempfile::tempdir().unwrap();
    let mut first = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "durability = \"memory\"");
    first.start(&first.all());
    let ports = free_ports(2);
    let redis = SocketAddr::from(([127, 0, 0, 1], ports[1]));
    let arguments = format!("--join {} --redis {redis} 127.0.0.1 {}", first.address(0), ports[0]);
    let start =
        |machine: &tempfile::TempDir| Process::server(machine.path(), &Vec::from_iter(arguments.split(' ')));
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = Client::connect_with(&first.address(0).to_string(), config).await.unwrap();
    let [before, after] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let joined = start(&before);
    eventually("the join to end", || async { client.cluster().await.ok()?.view.new.is_none().then_some(()) })
        .await;
    client.put("old", "v").await.unwrap();
    drop(joined);

    let _emptied = start(&after);
    let mut redis = RawClient::select(redis, QUORUM_KEYS).await;
    assert_eq!(redis.ask("GET old").await, "v");
    assert_eq!(redis.ask("SET new v").await, "OK");
    assert_eq!(client.get("new").await.unwrap().value().unwrap().unwrap(), "v");
}
