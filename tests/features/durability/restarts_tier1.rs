//! Orderly restarts of real servers, as their clients see them.

use std::net::SocketAddr;

use dkvs::ClientConfig;
use dkvs_core::numbering::QUORUM_KEYS;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{PATIENCE, SILENCE_MAX, free_ports};
use tokio::task::spawn_blocking;

use crate::datacenters::helpers::client;
use crate::durability::restarts_helpers::HttpClient;
use crate::helpers::load::{Load, Step};

/// Adds clients that begin at the server `first`.
fn add_http(load: &mut Load<'_>, servers: &[SocketAddr], first: usize) {
    let mut http = HttpClient::new(servers, first);
    load.add(format!("{first}-http-quorum"), async move |Step { key, visit }| {
        for path in [format!("/v2/keys/{key}"), format!("/v2/items/{key}/item")] {
            http.ask(&format!("PUT {path}?overwrite"), &visit.to_string()).await;
            assert_eq!(http.ask(&format!("GET {path}"), "").await, visit.to_string());
        }
    });
    let mut http = HttpClient::new(servers, first);
    load.add(format!("{first}-http-merging"), async move |Step { key, visit }| {
        let answer = http.ask(&format!("POST /v2/counters/{key}"), r#"{"add": 1}"#).await;
        assert_eq!(serde_json::from_str::<serde_json::Value>(&answer).unwrap()["sum"], visit);
    });
    let mut http = HttpClient::new(servers, first);
    load.add(format!("{first}-http-register"), async move |Step { key, visit }| {
        assert_eq!(http.ask(&format!("POST /v2/registers/1/{key}?add=1"), "").await, visit.to_string());
        let lock = format!("/v2/locks/2/{key}?holder=holder-{visit:016}");
        http.ask(&format!("PUT {lock}&wait=20"), "").await;
        http.ask(&format!("DELETE {lock}"), "").await;
    });
}

async fn add_redis(load: &mut Load<'_>, name: &str, server: SocketAddr) {
    let long = "x".repeat(3_000);
    let table = [
        ("plain", "SET {key} {visit}; GET {key}"),
        ("merges", "INCR {key}"),
        ("register", "SELECT 101; INCR {key}"),
        ("pages", &format!("SELECT 101; RPUSH {{key}} {long}")),
        ("script", r#"SELECT 101; EVAL "return redis.call('INCR', KEYS[1])" 1 {key}"#),
    ];
    for (kind, commands) in table {
        let mut redis = RawClient::select(server, QUORUM_KEYS).await;
        let commands = commands.to_owned();
        load.add(format!("{kind}:{name}"), async move |Step { key, visit }| {
            let commands = commands.replace("{key}", &key).replace("{visit}", &visit.to_string());
            let reply = redis.last(&commands).await;
            assert_eq!(reply, visit.to_string(), "{key}");
        });
    }
}

#[tokio::test]
#[ignore = "second tier"]
async fn a_rolling_restart_fails_no_request_on_any_kind_of_key_through_any_interface() {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet =
        Fleet::new(&binary("dkvs-server"), directory.path(), 3, r#"redis_merge_keys = ["merges:*"]"#);
    let redis = fleet.configure_redis();
    let http: Vec<_> =
        free_ports(3).into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect();
    for (server, address) in http.iter().enumerate() {
        fleet.configure(server, &format!("http = \"{address}\""));
    }
    fleet.start(&fleet.all());
    let config = ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let library = fleet.client(config).await;
    fleet.wait_for_votes(&library).await;

    for server in fleet.all() {
        let mut load = Load::default();
        load.add_library(&server.to_string(), &library);
        add_http(&mut load, &http, server);
        for other in fleet.all().into_iter().filter(|other| *other != server) {
            add_redis(&mut load, &format!("{server}-{other}"), redis[other]).await;
        }
        let restart = move || {
            assert!(fleet.terminate(server).success());
            fleet.start(&[server]);
            let status = client(&fleet.disk(server), fleet.address(server), "status --wait");
            assert!(status.starts_with("0: "), "{status}");
            fleet
        };
        fleet = load.during(async { spawn_blocking(restart).await.unwrap() }).await;
    }
}
