//! Servers come and go while clients read and write.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use dkvs::cluster::{Layout, ServerEntry};
use dkvs::{Client, Error, ServerList, ServerName};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::redis::RawClient;
use dkvs_tests::{eventually_within, free_ports};

use crate::common::changes::{CHANGE_MAX, alone, change_to, config, name};

#[tokio::test]
async fn the_front_ends_follow_a_change_of_servers() {
    let directory = tempfile::tempdir().unwrap();
    let mut old = Fleet::new(&binary("dkvs-server"), directory.path(), 3, "durability = \"memory\"");
    let ports = free_ports(2);
    let [redis, front_end] = [0, 1].map(|place| SocketAddr::from(([127, 0, 0, 1], ports[place])));
    old.configure(0, &format!("redis = \"{redis}\"\nhttp = \"{front_end}\""));
    old.start(&old.all());
    let mut redis = RawClient::connect(redis).await;
    assert_eq!(redis.ask("MSET a 1 b 2").await, "OK");
    assert_eq!(http(front_end, "GET /v1/keys/a", &[], b"").text(), "1");

    let [fourth, fifth] = ["4", "5"].map(|name| alone(directory.path(), name));
    let servers = [name(&old, 0), name(&fourth, 0), name(&fifth, 0)];
    change_to(&old.client(config()).await, &servers, &[]).await;
    assert_eq!(redis.ask("MGET a b").await, "[1, 2]");
    assert_eq!(http(front_end, "PUT /v1/keys/a", &[], b"3").status, 204);
    old.kill(&[1, 2]);
    assert_eq!(redis.ask("GET a").await, "3");
}

#[tokio::test]
async fn a_command_that_is_impossible_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let [first, full] = ["1", "2"].map(|name| alone(directory.path(), name));
    full.client(config()).await.put("k", "v").await.unwrap();
    let client = first.client(config()).await;
    let layout = |servers: &[&ServerName]| {
        let entries = servers.iter().map(|name| ServerEntry::new((*name).clone(), 16));
        Some(Layout { copies: 1, servers: ServerList::new(entries.collect()).unwrap() })
    };
    let refused = async |epoch, goal| match client.change(epoch, goal, &BTreeSet::new()).await {
        Err(Error::Refused { reason, .. }) => reason,
        other => panic!("{other:?}"),
    };
    let (first, full) = (name(&first, 0), name(&full, 0));
    let nobody: ServerName = "127.0.0.1:9".parse().unwrap();
    assert!(refused(0, None).await.starts_with("no change is under way"));
    let holds = refused(0, layout(&[&first, &full])).await;
    assert!(holds.contains(&format!("{full} has data already (records: 1)")), "{holds}");
    let silent = refused(0, layout(&[&first, &nobody])).await;
    assert!(silent.contains("127.0.0.1:9 does not answer"), "{silent}");
    assert_eq!(client.cluster().await.unwrap().view.epoch, 0);
}

#[tokio::test]
async fn a_restarted_server_goes_on_with_the_servers_in_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let mut servers = ["1", "2"].map(|name| alone(directory.path(), name));
    let names: Vec<ServerName> = servers.iter().map(|server| name(server, 0)).collect();
    let [client, idle] = [servers[0].client(config()).await, servers[0].client(config()).await];
    client.put("k", "v").await.unwrap();
    let view = client.cluster().await.unwrap().view;
    let entries = names.iter().map(|name| ServerEntry::new(name.clone(), 16));
    let goal = Layout { copies: 2, servers: ServerList::new(entries.collect()).unwrap() };
    client.change(view.epoch, Some(goal), &BTreeSet::new()).await.unwrap();
    let settled = async |client: &Client| {
        eventually_within(CHANGE_MAX, "the change to end", || async {
            let view = client.cluster().await.ok()?.view;
            view.new.is_none().then_some(view)
        })
        .await
    };
    let view = settled(&client).await;
    idle.put("copied", "v").n(2).w(2).await.expect("a client notices that there are more servers");
    let stale = client.change(0, Some(Layout { copies: 1, ..view.old.clone() }), &BTreeSet::new()).await;
    assert!(
        matches!(&stale, Err(Error::Refused { reason, .. }) if reason.contains("and you have seen 0")),
        "{stale:?}"
    );

    // The first finds a list that lacks it, and the second one of itself alone.
    std::fs::write(directory.path().join("1/servers.txt"), "127.0.0.1 9 1\n").unwrap();
    for server in &mut servers {
        assert!(server.terminate(0).success());
    }
    for server in &mut servers {
        server.start(&[0]);
    }
    let client = Client::connect(&names[1].to_string()).await.unwrap();
    assert_eq!(settled(&client).await, view);
    assert_eq!(client.get("k").n(2).r(2).await.unwrap().value().unwrap().unwrap(), "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_configured_w_holds_while_the_servers_change() {
    let directory = tempfile::tempdir().unwrap();
    let settings = "durability = \"memory\"\nn = 3\nr = 1\nw = 3";
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, settings);
    fleet.start(&[0, 1, 2]);
    let client = Client::connect_with(&fleet.address(0).to_string(), config()).await.unwrap();
    let first = name(&fleet, 0);
    let weigh = async |nodes| {
        let view = client.cluster().await.unwrap().view;
        let goal = dkvs::cluster::weight(view.goal(), &first, nodes).unwrap();
        client.change(view.epoch, Some(goal), &BTreeSet::new()).await.unwrap();
    };
    let have_met = || async { (client.cluster().await.ok()?.view.epoch > 0).then_some(()) };
    eventually_within(CHANGE_MAX, "the servers to meet", have_met).await;

    fleet.kill(&[2]);
    let from_file = fleet.client(config()).await.put("k", "default").timeout(Duration::from_secs(2)).await;
    assert!(from_file.is_err(), "a client with a ring file needs W = 3 too: {from_file:?}");
    // This change cannot end, for it waits for the server that is down.
    weigh(18).await;
    let has_heard = || async { client.refresh().await.ok().filter(|()| client.ring().is_changing()) };
    eventually_within(CHANGE_MAX, "the client to hear of the change", has_heard).await;
    client.put("k", "chosen").w(2).await.unwrap();
    let put = client.put("k", "default").timeout(Duration::from_secs(2)).await;
    assert!(put.is_err(), "two servers are too few for W = 3: {put:?}");
}
