//! Servers come and go while clients read and write.

use std::net::SocketAddr;

use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::free_ports;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;

use crate::membership::helpers::{alone, change_to, config, name};

#[tokio::test]
#[ignore = "second tier"]
async fn the_front_ends_follow_a_change_of_servers() {
    let directory = tempfile::tempdir().unwrap();
    let mut old = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "durability = \"memory\"");
    let ports = free_ports(2);
    let [redis, front_end] = [0, 1].map(|place| SocketAddr::from(([127, 0, 0, 1], ports[place])));
    old.configure(0, &format!("redis = \"{redis}\"\nhttp = \"{front_end}\""));
    old.start(&old.all());
    let mut redis = RawClient::select(redis, QUORUM_KEYS).await;
    assert_eq!(redis.ask("MSET a 1 b 2").await, "OK");
    assert_eq!(http(front_end, "GET /v2/keys/a", &[], b"").text(), "1");

    let [fourth, fifth] = ["4", "5"].map(|name| alone(directory.path(), name));
    let servers = [name(&old, 0), name(&fourth, 0), name(&fifth, 0)];
    change_to(&old.client(config()).await, &servers, &[]).await;
    assert_eq!(redis.ask("MGET a b").await, "[1, 2]");
    assert_eq!(http(front_end, "PUT /v2/keys/a?overwrite", &[], b"3").status, 204);
    old.kill(&[1, 2]);
    assert_eq!(redis.ask("GET a").await, "3");
}
