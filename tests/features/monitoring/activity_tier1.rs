//! The slowest commands, the busiest keys and the disks of a whole cluster.

use std::net::SocketAddr;
use std::process::Command;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{eventually, free_ports};
use serde_json::{Value, json};

fn client(fleet: &Fleet, arguments: &str) -> String {
    let mut client = Command::new(binary("dkvs-client"));
    client.args(["--timeout", "20s", "--connect", &fleet.address(0).to_string()]);
    String::from_utf8(client.args(arguments.split(' ')).output().unwrap().stdout).unwrap()
}

#[tokio::test]
async fn one_server_tells_the_activity_and_the_disks_of_all() {
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "");
    let ports = free_ports(2);
    let [web, redis] = [ports[0], ports[1]].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    fleet.configure(0, &format!("http = \"{web}\""));
    fleet.configure(1, &format!("redis = \"{redis}\""));
    fleet.start(&fleet.all());
    assert!(client(&fleet, "status --wait").contains("DISK FREE"));
    let status: Value = serde_json::from_str(&client(&fleet, "status --json")).unwrap();
    let bytes = |field: &str| status["servers"][2][field].as_u64().unwrap();
    assert!(bytes("disk_capacity") > bytes("disk_free"), "{status}");

    let mut worker = RawClient::connect(redis).await;
    let sha = worker.ask(r#"SCRIPT LOAD "--[[\n  Takes a job\n]] return 1""#).await;
    let script = format!("EVALSHA {sha} 2 queue:wait queue:active");
    worker.last(&format!("SELECT 2; CONFIG SET slowlog-log-slower-than 0; {script}; {script}")).await;
    let top: Value = serde_json::from_str(&client(&fleet, "top --json")).unwrap();
    let scripts = top["slowest"].as_array().unwrap().iter().filter(|slow| slow["script"] == "Takes a job");
    let [slow] = Vec::from_iter(scripts)[..] else { panic!("{top}") };
    let found = json!([slow["server"], slow["db"], slow["words"][3], top["missing"]]);
    assert_eq!(found, json!([fleet.address(1).to_string(), 2, "queue:wait", []]));

    eventually("the keys of all kinds of clients", || async {
        let commands = format!("SELECT 2; {script}; XREAD STREAMS events 0; LMPOP 1 jobs LEFT");
        RawClient::connect(redis).await.last(&commands).await;
        assert_ne!(http(web, "GET /v2/items/orders/1", &[], b"").status, 400);
        client(&fleet, "get native");
        client(&fleet, "register set mode fast");
        let activity = http(web, "GET /v2/activity", &[], b"").json();
        let busiest = activity["busiest"].as_array().unwrap();
        let has = |(space, key)| busiest.iter().any(|busy| busy["space"] == space && busy["key"] == key);
        let expected = [
            ("2", "queue:active"),
            ("2", "events"),
            ("2", "jobs"),
            ("items", "orders"),
            ("keys", "native"),
            ("101", "mode"),
        ];
        expected.into_iter().all(has).then_some(())
    })
    .await;
}
