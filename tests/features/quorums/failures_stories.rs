//! Servers that are down: some requests still work, and errors explain the others.

use std::time::Duration;

use bytes::Bytes;
use dkvs::{ClientConfig, Error, OwnerReport, QuorumKind};
use dkvs_core::causal::record::OpId;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, Get, OwnerAnswer, Put, PutBody};
use dkvs_proto::message::{Durability, Refusal};
use dkvs_testkit::simulated::simulate;
use dkvs_testkit::{Plan, SILENCE_MAX};
use tokio::time::Instant;

#[tokio::test(flavor = "local", start_paused = true)]
async fn any_one_server_of_three_may_be_down() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    for down in cluster.servers() {
        cluster.kill(down);
        for i in 0..5 {
            let (key, value) = (format!("{down:?} {i}"), format!("value {i}"));
            client.put(key.clone(), value.clone()).w(2).await.unwrap();
            assert_eq!(client.get(key).r(2).await.unwrap().value(), Ok(Some(&Bytes::from(value))));
        }
        cluster.restart(down).await;
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn with_two_of_three_down_quorums_are_missed_in_time_and_by_name_and_one_reader_is_enough() {
    let mut cluster = simulate(Plan::of(3)).await;
    let patient = cluster.client().await;
    patient.put("k", "v").w(3).await.unwrap();
    let timeout = Duration::from_secs(5);
    let config = ClientConfig { timeout, silence_max: SILENCE_MAX, ..ClientConfig::default() };
    let client = cluster.client_with(config).await;
    let [down_a, down_b, up] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(down_a);
    cluster.kill(down_b);

    let start = Instant::now();
    let error = client.put("k", "w").w(2).await.unwrap_err();
    let took = start.elapsed();
    let Error::Unknown(report) = &error else { panic!("{error}") };
    assert_eq!((report.kind, report.acked(), report.needed), (QuorumKind::Write, 1, 2), "{error}");
    let name = |server| cluster.ring().servers()[server].name.clone();
    for (server, says) in
        [(down_a, OwnerReport::TimedOut), (down_b, OwnerReport::TimedOut), (up, OwnerReport::Ok)]
    {
        assert!(report.owners.contains(&(name(server), says)), "{error}");
    }
    let late = Duration::from_secs(5);
    assert!(took < timeout + late, "the report came after {took:?}");

    let error = client.get("k").r(2).await.unwrap_err();
    let Error::Unavailable(report) = &error else { panic!("{error}") };
    assert_eq!((report.kind, report.acked(), report.needed), (QuorumKind::Read, 1, 2), "{error}");
    assert!(client.get("k").r(1).await.unwrap().value().unwrap().is_some());
}

/// Five servers, N = 4, W = 3, R = 2, and one owner is down.
#[tokio::test(flavor = "local", start_paused = true)]
async fn five_servers_four_copies_and_one_server_down() {
    let mut cluster = simulate(Plan::of(5)).await;
    let client = cluster.client().await;
    for place in 0..4 {
        let key = format!("key {place}");
        let down = cluster.owners(&key, 4)[place];
        cluster.kill(down);
        let written = client.put(key.clone(), "v").n(4).w(3).await.unwrap();
        assert!(written.acked().len() >= 3);
        assert_eq!(client.get(key).n(4).r(2).await.unwrap().value(), Ok(Some(&Bytes::from_static(b"v"))));
        cluster.restart(down).await;
    }
}

/// A server passes a put on, first to an owner that is down, and then to one that refuses. The first owner
/// may have executed it.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_put_passed_on_to_an_owner_that_says_nothing_and_one_that_refuses_has_an_unknown_outcome() {
    let mut cluster = simulate(Plan::of(4)).await;
    let owners = cluster.owners("k", 3);
    let stranger = cluster.servers().into_iter().find(|server| !owners.contains(server)).unwrap();
    let ring = cluster.ring().id();
    let put = Put {
        ring,
        key: "k".into(),
        body: PutBody::Value("v".into()),
        context: None,
        n: 3,
        w: 2,
        op: OpId { client: 7, sequence: 1 },
        timeout_ms: 10_000,
        forwarded: false,
        durability: Durability::Memory,
        expires: None,
        sloppy: false,
        written: None,
    };
    // A running server may not look at its disk for a second.
    for &owner in &owners[1..] {
        cluster.set_free_bytes(owner, 1);
        cluster.stop(owner).await;
        cluster.restart_stopped(owner).await;
    }
    // From now on the stranger has a channel to each owner, so the put leaves at once.
    let get = Get { ring, key: "k".into(), n: 3, r: 3, timeout_ms: 10_000, sloppy: false };
    let answer = cluster.ask(stranger, ClientRequest::Get(get, Default::default())).await;
    assert!(matches!(answer, ClientAnswer::Get(_)), "{answer:?}");
    cluster.kill(owners[0]);
    let answer = cluster.ask(stranger, ClientRequest::Put(put, Default::default())).await;
    let ClientAnswer::Failed(Failure::Quorum(missed)) = answer else { panic!("{answer:?}") };
    let said: Vec<_> = missed.owners.iter().map(|(_, said)| said.clone()).collect();
    assert!(
        matches!(&said[..], [OwnerAnswer::TimedOut, OwnerAnswer::Refused(Refusal::DiskFull { .. })]),
        "{said:?}"
    );
}
