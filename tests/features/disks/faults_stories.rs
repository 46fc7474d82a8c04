//! Servers with bad disks: corrupt records, no space, and failing writes.

use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, Error, ServerIndex};
use dkvs_core::causal::record::Body;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, Get, OwnerAnswer};
use dkvs_storage::Keyspace;
use dkvs_testkit::many::{delete_all, key, put_all};
use dkvs_testkit::simulated::{SimCluster, simulate};
use dkvs_testkit::{Plan, eventually};

/// The default of `disk_free_bytes_min`.
const FREE_MIN: u64 = 256 << 20;

/// A server checks the free space at a write, but at most once a second.
const SPACE_KNOWN_FOR: Duration = Duration::from_millis(1_001);

/// This server's answer to a get from all owners.
async fn answer_of_all(cluster: &SimCluster, server: ServerIndex, key: &'static str) -> ClientAnswer {
    let ring = cluster.ring().id();
    let get = Get { ring, key: key.into(), n: 3, r: 3, timeout_ms: 300, sloppy: false };
    cluster.ask(server, ClientRequest::Get(get, Default::default())).await
}

fn refuses_as_damaged(answer: &ClientAnswer, server: ServerIndex) -> bool {
    match answer {
        ClientAnswer::Failed(Failure::Quorum(missed)) => {
            missed.owners.contains(&(server, OwnerAnswer::Refused(Refusal::Damaged)))
        }
        ClientAnswer::Failed(Failure::Refused(_))
        | ClientAnswer::Get(_)
        | ClientAnswer::Put(_)
        | ClientAnswer::List(_)
        | ClientAnswer::Copies(_)
        | ClientAnswer::Held(_)
        | ClientAnswer::Proposed(_)
        | ClientAnswer::FrontEnd(_)
        | ClientAnswer::Watched(_)
        | ClientAnswer::Checked(_)
        | ClientAnswer::Range(_)
        | ClientAnswer::Pages(_)
        | ClientAnswer::PagesWritten
        | ClientAnswer::Changes(_)
        | ClientAnswer::Run(_)
        | ClientAnswer::RunSum(_)
        | ClientAnswer::RunWritten(_)
        | ClientAnswer::LargestCollections(_)
        | ClientAnswer::Edited(_)
        | ClientAnswer::Copy(_) => false,
    }
}

async fn repaired(cluster: &SimCluster, server: ServerIndex, like: ServerIndex, key: &str) {
    let whole = cluster.stored(like, key).await;
    eventually("the repair", || async {
        cluster.readable(server, key).await.filter(|record| *record == whole)
    })
    .await;
}

/// Sets the free space on the disks of these servers, and waits until they have noticed.
async fn fill(cluster: &SimCluster, servers: &[ServerIndex], free_bytes: u64) {
    servers.iter().for_each(|&server| cluster.set_free_bytes(server, free_bytes));
    tokio::time::sleep(SPACE_KNOWN_FOR).await;
}

async fn value(client: &Client, key: &'static str, r: usize) -> Option<Bytes> {
    client.get(key).r(r).await.unwrap().value().unwrap().cloned()
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_damaged_record_is_not_shown_and_is_repaired_from_the_other_owners() {
    let mut cluster = simulate(Plan::of(4)).await;
    let client = cluster.client().await;
    client.put("k", "v").w(3).await.unwrap();
    let owners = cluster.owners("k", 3);
    cluster.damage_stopped(owners[0], "k").await;
    assert_eq!(value(&client, "k", 2).await, Some("v".into()), "two others have it");
    repaired(&cluster, owners[0], owners[1], "k").await;
    assert_eq!(value(&client, "k", 3).await, Some("v".into()));
    let status = client.status(owners[0]).await.unwrap();
    assert_eq!((status.damaged_found, status.damaged_waiting), (1, 0));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_get_of_all_owners_waits_for_the_repair_of_a_copy_that_it_finds_damaged() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").w(3).await.unwrap();
    for damaged in cluster.owners("k", 3) {
        cluster.damage_stopped(damaged, "k").await;
        assert!(matches!(answer_of_all(&cluster, damaged, "k").await, ClientAnswer::Get(_)));
    }
}

/// The server cannot tell whether the record is on the list already, or how many records are.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_record_found_damaged_while_the_list_of_such_cannot_be_read_is_repaired_when_found_again() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").w(3).await.unwrap();
    let damaged = cluster.owners("k", 3)[0];
    cluster.damage_stopped(damaged, "k").await;
    cluster.fail_read(damaged, Keyspace::Meta);
    let all_answer = || async {
        let answer = answer_of_all(&cluster, damaged, "k").await;
        matches!(answer, ClientAnswer::Get(_)).then_some(())
    };
    eventually("the repair", all_answer).await;
    let status = client.status(damaged).await.unwrap();
    assert_eq!((status.damaged_found, status.damaged_waiting), (1, 0));
}

/// The corrupt copy may have had writes that only one other server has as well.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_damaged_record_is_refused_until_all_other_owners_have_told_what_they_hold() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [damaged, up, down] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(up);
    client.put("k", "v").await.unwrap();
    // The coordinator must send no more copies of the put. A crash makes it forget them.
    for server in [damaged, down] {
        cluster.kill(server);
        cluster.restart(server).await;
    }
    cluster.restart(up).await;
    assert!(cluster.stored(up, "k").await.siblings().is_empty());
    // Now the only undamaged copy is on a server that is down.
    cluster.kill(down);
    cluster.damage_stopped(damaged, "k").await;
    for _ in 0..3 {
        let answer = answer_of_all(&cluster, damaged, "k").await;
        assert!(refuses_as_damaged(&answer, damaged), "{answer:?}");
    }
    let error = client.get("k").timeout(Duration::from_millis(500)).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "rather than not found: {error}");
    assert_eq!(client.status(damaged).await.unwrap().damaged_waiting, 1);

    cluster.restart(down).await;
    eventually("the repair", || async { cluster.readable(damaged, "k").await }).await;
    assert_eq!(value(&client, "k", 2).await, Some("v".into()));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_restart_does_not_forget_what_is_to_be_repaired() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").w(3).await.unwrap();
    let [damaged, up, down] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(down);
    cluster.damage_stopped(damaged, "k").await;
    let noticed =
        || async { refuses_as_damaged(&answer_of_all(&cluster, damaged, "k").await, damaged).then_some(()) };
    eventually("the damage to be noticed", noticed).await;
    let listed = || async { (client.status(damaged).await.ok()?.damaged_waiting == 1).then_some(()) };
    eventually("the record to be put aside", listed).await;
    cluster.kill(damaged);
    cluster.restart(damaged).await;
    let answer = answer_of_all(&cluster, damaged, "k").await;
    assert!(refuses_as_damaged(&answer, damaged), "{answer:?}");
    cluster.restart(down).await;
    repaired(&cluster, damaged, up, "k").await;
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn what_is_written_to_a_damaged_key_is_kept_with_what_is_repaired() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "old").w(3).await.unwrap();
    let owners = cluster.owners("k", 3);
    cluster.damage_stopped(owners[0], "k").await;
    client.put("k", "new").w(3).await.unwrap();
    repaired(&cluster, owners[0], owners[1], "k").await;
    let got = client.get("k").r(3).await.unwrap();
    assert_eq!(got.siblings(), [Some(Bytes::from_static(b"new"))]);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn two_damaged_copies_of_three_are_repaired_from_the_third() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").w(3).await.unwrap();
    let [first, second, third] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.damage_stopped(first, "k").await;
    cluster.damage_stopped(second, "k").await;
    assert_eq!(value(&client, "k", 1).await, Some("v".into()));
    repaired(&cluster, first, third, "k").await;
    repaired(&cluster, second, third, "k").await;
    assert_eq!(value(&client, "k", 3).await, Some("v".into()));
}

/// A put had a larger N than the cluster. Only one of the cluster's first n owners was up at that time.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_damaged_record_is_repaired_from_copies_beyond_the_clusters_n_too() {
    let mut cluster = simulate(Plan { hint_bytes_max: 0, ..Plan::of(5) }).await;
    let client = cluster.client().await;
    let [damaged, away_a, away_b, beyond_a, beyond_b] = cluster.owners("k", 5)[..] else { panic!("five") };
    for away in [away_a, away_b] {
        cluster.kill(away);
    }
    client.put("k", "v").n(5).w(3).await.unwrap();
    let written = cluster.stored(damaged, "k").await;
    assert_eq!(cluster.stored_by(&[beyond_a, beyond_b], "k").await, [written.clone(), written.clone()]);
    for away in [away_a, away_b] {
        cluster.restart(away).await;
        assert!(cluster.stored(away, "k").await.siblings().is_empty());
    }
    cluster.damage_stopped(damaged, "k").await;
    let repaired = || async { cluster.readable(damaged, "k").await.filter(|record| *record == written) };
    eventually("the repair", repaired).await;
}

/// Two copies acknowledged a write. One had been corrupted before, the other was corrupted afterwards. The first
/// one still has the write.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_damaged_copy_tells_what_was_written_to_it_since() {
    let mut cluster = simulate(Plan { hint_bytes_max: 0, ..Plan::of(3) }).await;
    let client = cluster.client().await;
    client.put("k", "old").w(3).await.unwrap();
    let [first, second, third] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(third);
    cluster.damage_stopped(second, "k").await;
    client.put("k", "new").w(2).await.unwrap();
    cluster.damage_stopped(first, "k").await;
    // The coordinator must send no more copies of the put. A crash makes it forget them.
    for server in [first, second] {
        cluster.kill(server);
        cluster.restart(server).await;
        let answer = answer_of_all(&cluster, server, "k").await;
        assert!(refuses_as_damaged(&answer, server), "{answer:?}");
    }
    cluster.restart(third).await;
    for server in [first, second] {
        let record = eventually("the repair", || async { cluster.readable(server, "k").await }).await;
        let bodies: Vec<_> = record.siblings().iter().map(|sibling| &sibling.write.body).collect();
        assert_eq!(bodies, [&Body::Value("new".into())]);
    }
    assert_ne!(
        cluster.stored(third, "k").await,
        cluster.stored(first, "k").await,
        "it did not come from there"
    );
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_key_damaged_on_all_owners_is_refused_until_it_is_written_anew() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "lost").w(3).await.unwrap();
    let owners = cluster.owners("k", 3);
    for &owner in &owners {
        cluster.damage_stopped(owner, "k").await;
    }
    for &owner in &owners {
        let answer = answer_of_all(&cluster, owner, "k").await;
        assert!(refuses_as_damaged(&answer, owner), "{answer:?}");
    }
    let error = client.get("k").r(1).timeout(Duration::from_millis(500)).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "rather than not found: {error}");
    client.put("k", "new").w(3).await.unwrap();
    for owner in owners {
        eventually("the key to be whole", || async { cluster.readable(owner, "k").await }).await;
    }
    assert_eq!(value(&client, "k", 3).await, Some("new".into()));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn damage_is_found_and_repaired_with_nobody_reading() {
    let plan = Plan { scrub_pause: Some(Duration::from_millis(20)), ..Plan::of(3) };
    let mut cluster = simulate(plan).await;
    let client = cluster.client().await;
    client.put("k", "v").w(3).await.unwrap();
    let server = cluster.owners("k", 3)[2];
    cluster.damage_stopped(server, "k").await;
    let repaired = || async {
        let status = client.status(server).await.ok()?;
        (status.damaged_found == 1 && status.damaged_waiting == 0 && status.scrubs > 0).then_some(())
    };
    eventually("the damage to be found and repaired", repaired).await;
    assert!(cluster.readable(server, "k").await.is_some());
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_damaged_copy_of_a_record_that_is_in_memory_is_written_again_by_the_scrub() {
    let plan = Plan { scrub_pause: Some(Duration::from_millis(20)), ..Plan::of(3) };
    let cluster = simulate(plan).await;
    let client = cluster.client().await;
    client.put("k", "v").w(3).await.unwrap();
    let server = cluster.owners("k", 3)[2];
    let whole = cluster.entries(server, Keyspace::Records);
    cluster.damage(server, "k").await;
    eventually("the record to be whole again", async || {
        (cluster.entries(server, Keyspace::Records) == whole).then_some(())
    })
    .await;
    assert_eq!(client.status(server).await.unwrap().damaged_found, 0, "nothing was lost");
}

/// Each server has memory for a single record.
#[tokio::test(flavor = "local", start_paused = true)]
async fn records_that_do_not_fit_in_memory_are_read_from_the_disk_and_changed_there() {
    const KEYS: usize = 200;
    let cluster = simulate(Plan { table_bytes_max: 0, ..Plan::of(3) }).await;
    let client = cluster.client().await;
    put_all(&client, 0..KEYS, "first").await;
    put_all(&client, 0..KEYS, "second").await;
    delete_all(&client, 0..KEYS / 2).await;
    for number in 0..KEYS {
        let expected = (number >= KEYS / 2).then(|| Bytes::from(format!("second {number}")));
        let got = client.get(key(number)).await.unwrap();
        assert_eq!(got.value(), Ok(expected.as_ref()), "{number}");
    }
    let status = client.status(cluster.servers()[0]).await.unwrap();
    assert_eq!((status.keys, status.tombstones), (KEYS as u64 / 2, KEYS as u64 / 2));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_key_that_only_one_server_holds_is_refused_when_damaged_and_can_be_written_anew() {
    let mut cluster = simulate(Plan::of(1)).await;
    let client = cluster.client().await;
    client.put("k", "lost").await.unwrap();
    let server = cluster.servers()[0];
    cluster.damage_stopped(server, "k").await;
    // On a busy machine, the restarted server may miss so short a timeout. No get may succeed.
    eventually("an error that names the corruption", async || {
        let error = client.get("k").timeout(Duration::from_millis(500)).await.unwrap_err();
        error.to_string().contains("is corrupt").then_some(())
    })
    .await;
    client.put("k", "new").await.unwrap();
    eventually("the key to be whole", || async { cluster.readable(server, "k").await }).await;
    assert_eq!(value(&client, "k", 1).await, Some("new".into()));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn on_full_disks_puts_are_refused_and_deletes_reads_and_repairs_go_on() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [first, second, third] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    client.put("other", "v").w(3).await.unwrap();
    cluster.kill(third);
    client.put("k", "v").await.unwrap();
    cluster.restart(third).await;
    let all = cluster.servers();
    // The client hears of the restart. Otherwise it could not tell whether the earlier process has done the put below.
    assert_eq!(value(&client, "k", 3).await, Some("v".into()));

    fill(&cluster, &all, FREE_MIN - 1).await;
    let error = client.put("k", "w").await.unwrap_err();
    assert!(error.nothing_was_written(), "{error}");
    let text = error.to_string();
    assert!(
        text.contains("disk full") && text.contains("268435455 bytes free, but needs 268435456"),
        "{text}"
    );
    let status = client.status(first).await.unwrap();
    assert!(status.disk_free.is_some_and(|free| free < status.disk_free_min));
    assert_eq!(value(&client, "k", 3).await, Some("v".into()));
    assert_eq!(cluster.stored(third, "k").await, cluster.stored(second, "k").await, "repaired by the read");
    client.delete("other").w(3).await.unwrap();

    fill(&cluster, &all, FREE_MIN / 4 - 1).await;
    let error = client.delete("absent").await.unwrap_err();
    assert!(error.to_string().contains("67108863 bytes free, but needs 67108864"), "{error}");

    fill(&cluster, &all, FREE_MIN / 16 - 1).await;
    let error = client.delete("k").await.unwrap_err();
    assert!(error.to_string().contains("16777215 bytes free, but needs 16777216"), "{error}");
    assert_eq!(value(&client, "k", 3).await, Some("v".into()));

    fill(&cluster, &all, FREE_MIN).await;
    client.put("k", "w").w(3).await.unwrap();
    assert_eq!(value(&client, "k", 3).await, Some("w".into()));
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn one_full_disk_leaves_the_others_to_take_puts() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    for full in cluster.owners("k", 3) {
        fill(&cluster, &[full], 0).await;
        let written = client.put("k", "v").await.unwrap();
        assert_eq!(written.acked().len(), 2, "{written:?}");
        fill(&cluster, &[full], FREE_MIN).await;
    }
}

/// The server is tested as a coordinator and as another owner.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_server_whose_store_failed_says_so_and_is_read_and_the_others_go_on_without_it() {
    const REASON: &str = "input/output error";
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("other", "v").w(3).await.unwrap();
    for failed in cluster.owners("k", 3) {
        let name = cluster.ring().servers()[failed].name.clone();
        let says_so = |error: &Error, why: &str| {
            let text = error.to_string();
            let failed = format!("{name} failed: its storage failed: ");
            assert!(text.contains(&failed) && text.contains(why) && text.contains(REASON), "{text}");
            // If a coordinator's own write fails, it asks no other server.
            assert!(!(text.contains("0 of 3") && text.contains("did not answer")), "{text}");
        };
        cluster.fail_disk(failed, REASON);
        // The first put meets the failure, and the second one a store that refuses writes.
        for why in ["the store failed during this write", "takes no more writes until a restart"] {
            let error = client.put("k", "by all").w(3).await.unwrap_err();
            assert!(matches!(error, Error::Unknown(_)), "it may show nevertheless: {error}");
            says_so(&error, why);
        }
        for server in cluster.servers() {
            let status = client.status(server).await.unwrap();
            assert_eq!(status.poisoned, if server == failed { REASON } else { "" });
        }

        for text in ["without it", "and once more"] {
            let written = client.put("k", text).w(2).await.unwrap();
            assert!(!written.acked().contains(&name), "{written:?}");
            assert_eq!(value(&client, "k", 2).await, Some(text.into()));
        }
        assert_eq!(value(&client, "other", 3).await, Some("v".into()), "it shows what it has");
        // A get from all owners must write to them before it answers.
        says_so(&client.get("k").r(3).await.unwrap_err(), "takes no more writes");

        cluster.kill(failed);
        cluster.restart(failed).await;
        assert_eq!(client.status(failed).await.unwrap().poisoned, "");
        assert_eq!(value(&client, "k", 3).await, Some("and once more".into()));
        client.put("k", "by all again").w(3).await.unwrap();
    }
}
