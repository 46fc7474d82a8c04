//! Values that expire. Gets do not find them after their time, but servers treat them like other values.

use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, EXPIRES_MAX, Error, ServerIndex, TTL_MAX};
use dkvs_core::causal::record::OpId;
use dkvs_core::merkle::EntryHash;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Expiry, Failure, Get, Put, PutBody};
use dkvs_proto::message::{Durability, Refusal};
use dkvs_storage::Keyspace;
use dkvs_testkit::simulated::{SimCluster, simulate};
use dkvs_testkit::{Plan, eventually};

const TTL: Duration = Duration::from_secs(30);
const TTL_MS: i64 = 30_000;

/// The greatest allowed difference of clocks. Expired values keep their bytes for this time.
const SKEW_MS: i64 = 60_000;

fn text(text: &str) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}

async fn values(client: &Client, key: &'static str) -> Vec<Option<Bytes>> {
    client.get(key).await.unwrap().siblings().to_vec()
}

fn get_through(cluster: &SimCluster, key: &str, r: u16) -> ClientRequest {
    let (ring, key) = (cluster.ring().id(), Bytes::copy_from_slice(key.as_bytes()));
    ClientRequest::Get(Get { ring, key, n: 3, r, timeout_ms: 30_000, sloppy: false }, Default::default())
}

/// A put without a context. All puts from this function are repetitions of one operation.
fn put(cluster: &SimCluster, value: &str, w: u16, ttl_ms: Option<u64>) -> ClientRequest {
    let (ring, key, op) = (cluster.ring().id(), "k".into(), OpId { client: 7, sequence: 1 });
    let (body, durability) = (PutBody::Value(value.to_owned().into()), Durability::Memory);
    let (context, n, timeout_ms, forwarded) = (None, 3, 30_000, false);
    let sloppy = false;
    ClientRequest::Put(
        Put {
            ring,
            key,
            body,
            context,
            n,
            w,
            op,
            timeout_ms,
            forwarded,
            durability,
            expires: ttl_ms.map(Expiry::After),
            sloppy,
            written: None,
        },
        Default::default(),
    )
}

/// The result of a get from all owners through this server.
async fn shown_by(cluster: &SimCluster, server: ServerIndex, key: &str) -> Vec<PutBody> {
    shown_of(cluster, server, key, 3).await
}

/// The result of a get from `r` owners through this server.
async fn shown_of(cluster: &SimCluster, server: ServerIndex, key: &str, r: u16) -> Vec<PutBody> {
    match cluster.ask(server, get_through(cluster, key, r)).await {
        ClientAnswer::Get(done) => {
            let shown = done
                .values
                .into_iter()
                .filter(|found| found.expires.is_none() || found.body != PutBody::Tombstone);
            shown.map(|found| found.body).collect()
        }
        ClientAnswer::Put(_)
        | ClientAnswer::Copy(_)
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
        | ClientAnswer::List(_)
        | ClientAnswer::Failed(_) => {
            panic!("a get was answered otherwise")
        }
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_value_is_hidden_from_its_time_on_and_its_context_still_replaces_it() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").ttl(TTL).w(3).await.unwrap();
    cluster.advance_clocks(TTL_MS - 1);
    assert_eq!(client.get("k").await.unwrap().value(), Ok(Some(&Bytes::from_static(b"v"))));
    cluster.advance_clocks(1);
    let expired = client.get("k").await.unwrap();
    assert!(expired.siblings().is_empty() && !expired.context().is_empty());
    for server in cluster.servers() {
        assert!(client.page(server, None).await.unwrap().entries.is_empty(), "no dump shows it");
        assert_eq!(cluster.stored(server, "k").await.siblings().len(), 1, "it is there until it is replaced");
    }

    client.put("k", "next").context(expired.context()).w(3).await.unwrap();
    assert_eq!(values(&client, "k").await, [text("next")]);
    for server in cluster.servers() {
        assert_eq!(cluster.stored(server, "k").await.siblings().len(), 1, "nothing is left of it");
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn of_a_value_overwritten_on_two_of_three_owners_by_one_that_expires_the_third_never_shows_the_old_one()
{
    let (cluster, [first, second, third]) = overwritten_on_two(&["k"]).await;
    let client = cluster.client().await;
    assert!(is_old(&cluster, third, "k").await);
    for _ in 0..3 {
        for server in [third, first, second] {
            assert_eq!(shown_by(&cluster, server, "k").await, []);
        }
    }
    let all = cluster.stored_by(&[first, second, third], "k").await;
    assert!(all.iter().all(|record| *record == all[0]), "repair has brought it to all: {all:?}");

    // The old value also stays hidden after the bytes of the new one are gone, whatever the clocks say.
    cluster.advance_clocks(SKEW_MS + 1);
    client.put("k", "beside").context(client.get("other").await.unwrap().context()).w(3).await.unwrap();
    for server in [first, second, third] {
        let is_dropped =
            async || (cluster.stored(server, "k").await.value_len() == "beside".len()).then_some(());
        eventually("the bytes to be dropped", is_dropped).await;
    }
    cluster.advance_clocks(-SKEW_MS - 2);
    for server in [first, second, third] {
        assert_eq!(cluster.stored(server, "k").await.siblings().len(), 2);
        assert_eq!(shown_by(&cluster, server, "k").await, [PutBody::Value("beside".into())]);
    }
}

/// Each of these gets must be the first of its key, because it repairs the third server's copy.
#[tokio::test(flavor = "local", start_paused = true)]
async fn the_old_value_shows_neither_by_default_through_the_third_nor_in_gets_of_one_through_the_others() {
    let keys = ["default, third", "default, first", "default, second", "one, first", "one, second"];
    let (cluster, [first, second, third]) = overwritten_on_two(&keys).await;
    for (key, (server, r)) in
        keys.into_iter().zip([(third, 2), (first, 2), (second, 2), (first, 1), (second, 1)])
    {
        assert!(is_old(&cluster, third, key).await, "nothing has repaired {key:?} yet");
        assert_eq!(shown_of(&cluster, server, key, r).await, [], "{key:?}");
    }
}

/// Three servers. The last one has an old value of these keys. The others have a newer value, which has
/// expired.
async fn overwritten_on_two(keys: &[&'static str]) -> (SimCluster, [ServerIndex; 3]) {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [first, second, third] = cluster.owners(keys[0], 3)[..] else { panic!("three owners") };
    for &key in keys {
        client.put(key, "old").w(3).await.unwrap();
    }
    cluster.kill(third);
    for &key in keys {
        client.put(key, "new").ttl(TTL).w(2).await.unwrap();
    }
    cluster.advance_clocks(TTL_MS);
    // Remove the hints. Then only gets can bring the newer value to the third server.
    for server in [first, second] {
        cluster.kill(server);
        cluster.clear(server, Keyspace::Hints).await;
        cluster.restart(server).await;
    }
    cluster.restart(third).await;
    (cluster, [first, second, third])
}

async fn is_old(cluster: &SimCluster, server: ServerIndex, key: &str) -> bool {
    cluster.stored(server, key).await.values(0)[0].write.body.value() == text("old").as_ref()
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_hint_brings_the_time_of_a_value_with_it() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [first, second, third] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(third);
    // The client stops waiting for the third server at the deadline.
    client.put("k", "v").ttl(TTL).timeout(Duration::from_secs(5)).await.unwrap();
    eventually("a hint", async || {
        (!cluster.hints(first, third).is_empty() || !cluster.hints(second, third).is_empty()).then_some(())
    })
    .await;
    cluster.advance_clocks(TTL_MS);
    cluster.restart(third).await;
    eventually("the hint to be delivered", async || {
        (!cluster.stored(third, "k").await.siblings().is_empty()).then_some(())
    })
    .await;
    assert_eq!(cluster.stored(third, "k").await, cluster.stored(first, "k").await);
    assert_eq!(shown_by(&cluster, third, "k").await, []);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_put_without_a_time_over_one_with_stays_and_the_other_way_round_it_goes() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("stays", "short").ttl(TTL).await.unwrap();
    client.put("stays", "long").await.unwrap();
    client.put("goes", "long").await.unwrap();
    client.put("goes", "short").ttl(TTL).await.unwrap();
    cluster.advance_clocks(TTL_MS);
    assert_eq!(values(&client, "stays").await, [text("long")]);
    assert_eq!(values(&client, "goes").await, [], "what it replaced does not come back");
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn of_siblings_of_which_one_expires_the_others_are_shown_and_counted() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let nothing = client.get("k").await.unwrap();
    client.put("k", "lasting").context(nothing.context()).w(3).await.unwrap();
    client.put("k", "short").context(nothing.context()).ttl(TTL).w(3).await.unwrap();
    client.put("gone", "short").context(nothing.context()).ttl(TTL).w(3).await.unwrap();
    client.delete("gone").context(nothing.context()).w(3).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().siblings().len(), 2);
    cluster.advance_clocks(TTL_MS);
    let got = client.get("k").await.unwrap();
    assert_eq!(got.siblings(), [text("lasting")]);
    let page = client.page(cluster.owners("k", 1)[0], None).await.unwrap();
    let shown: Vec<_> =
        page.entries.iter().map(|entry| (&entry.key[..], &entry.value[..], entry.siblings)).collect();
    assert_eq!(shown, [(&b"k"[..], &b"lasting"[..], 1)]);

    // The context also covers the hidden value.
    client.put("k", "both").context(got.context()).w(3).await.unwrap();
    let held = cluster.stored_by(&cluster.servers(), "k").await;
    assert!(held.iter().all(|record| record.siblings().len() == 1), "{held:?}");
    let gone = client.get("gone").await.unwrap();
    assert_eq!((gone.value(), gone.siblings()), (Ok(None), &[None][..]), "a deletion and nothing else");
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn servers_hide_a_value_without_a_write() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").ttl(TTL).w(3).await.unwrap();
    let before: Vec<_> = cluster.servers().iter().map(|&s| cluster.entries(s, Keyspace::Records)).collect();
    cluster.advance_clocks(TTL_MS);
    for server in cluster.servers() {
        assert_eq!(shown_by(&cluster, server, "k").await, []);
    }
    let after: Vec<_> = cluster.servers().iter().map(|&s| cluster.entries(s, Keyspace::Records)).collect();
    assert_eq!(before, after);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn the_bytes_of_what_expired_long_ago_are_dropped_and_counted_as_a_deletion() {
    let plan = Plan { scrub_pause: Some(Duration::from_millis(10)), ..Plan::of(3) };
    let cluster = simulate(plan).await;
    let client = cluster.client().await;
    client.put("k", vec![b'.'; 10_000]).ttl(TTL).w(3).await.unwrap();
    let status = async |server| client.status(server).await.unwrap();
    let server = cluster.servers()[0];
    cluster.advance_clocks(TTL_MS + SKEW_MS);
    let scrubs = status(server).await.scrubs;
    eventually("two more scrubs", async || (status(server).await.scrubs > scrubs + 1).then_some(())).await;
    let record = cluster.stored(server, "k").await;
    let hash = EntryHash::of(b"k", &record);
    assert_eq!(
        (record.value_len(), status(server).await.keys),
        (10_000, 1),
        "a server whose clock is behind may show it"
    );

    cluster.advance_clocks(1);
    for server in cluster.servers() {
        let is_dropped = async || {
            let status = status(server).await;
            ((status.keys, status.tombstones) == (0, 1) && status.bytes < 1_000).then_some(())
        };
        eventually("the bytes to be dropped", is_dropped).await;
        let record = cluster.stored(server, "k").await;
        assert_eq!((record.value_len(), EntryHash::of(b"k", &record)), (0, hash), "replicas cannot tell");
    }
    assert_eq!(values(&client, "k").await, []);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn one_clock_that_is_far_ahead_destroys_no_value() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let plan = Plan { scrub_pause: Some(Duration::from_millis(10)), ..Plan::of(3) };
    let cluster = simulate(plan).await;
    let client = cluster.client().await;
    let [right, _, hasty] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    client.put("k", "v").ttl(HOUR).w(3).await.unwrap();
    client.put("short", "v").ttl(TTL).w(3).await.unwrap();
    cluster.advance_clocks(TTL_MS + 2 * SKEW_MS);
    cluster.skew_clock(hasty, 2 * 3_600_000);
    let is_dropped = async || (cluster.stored(hasty, "short").await.value_len() == 0).then_some(());
    eventually("the bytes to be dropped that have expired by all clocks", is_dropped).await;
    let scrubs = async || client.status(hasty).await.unwrap().scrubs;
    let before = scrubs().await;
    eventually("two more scrubs", async || (scrubs().await > before + 1).then_some(())).await;
    assert_eq!(cluster.stored(hasty, "k").await.value_len(), 1);
    assert_eq!(shown_by(&cluster, right, "k").await, [PutBody::Value("v".into())]);
}

/// A repeated put keeps the expiry time that its first coordinator chose.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_second_execution_of_a_put_keeps_the_time_of_the_first() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [first, second, _] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    client.put("k", "before").w(3).await.unwrap();
    cluster.ask(first, put(&cluster, "v", 3, Some(30_000))).await;
    let expiry = async |server| cluster.stored(server, "k").await.siblings()[0].write.expires;
    let chosen = expiry(first).await;
    cluster.advance_clocks(1_000);
    // With another context, the second execution makes an event of its own.
    let nothing = client.get("other").await.unwrap();
    client.put("k", "beside").context(nothing.context()).w(3).await.unwrap();
    cluster.ask(second, put(&cluster, "v", 3, Some(30_000))).await;
    let record = cluster.stored(second, "k").await;
    assert_eq!((record.siblings().len(), expiry(second).await), (1, chosen));
}

/// The coordinator had missed the value that the put replaces. So the final value comes from a second event.
#[tokio::test(flavor = "local", start_paused = true)]
async fn a_put_that_needs_a_second_round_keeps_its_time() {
    let mut cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    let [first, second, third] = cluster.owners("k", 3)[..] else { panic!("three owners") };
    cluster.kill(third);
    client.put("k", "before").await.unwrap();
    // The first owner has a hint for the third.
    cluster.kill(first);
    cluster.restart(third).await;
    assert!(cluster.stored(third, "k").await.siblings().is_empty(), "the third missed it");
    let answer = cluster.ask(third, put(&cluster, "after", 2, Some(30_000))).await;
    assert!(matches!(answer, ClientAnswer::Put(_)), "{answer:?}");
    let record = cluster.stored(third, "k").await;
    assert_eq!((record.siblings().len(), &record), (1, &cluster.stored(second, "k").await));
    assert_eq!(values(&client, "k").await, [text("after")]);
    cluster.advance_clocks(TTL_MS);
    assert_eq!(values(&client, "k").await, []);
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn only_values_expire_and_within_bounds() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    for ttl in [Duration::ZERO, Duration::from_micros(999), TTL_MAX + Duration::from_millis(1), Duration::MAX]
    {
        let refused = client.put("k", "v").ttl(ttl).await.unwrap_err();
        assert!(matches!(refused, Error::Usage(_)), "{ttl:?}: {refused:?}");
    }
    assert!(matches!(client.delete("k").ttl(TTL).await.unwrap_err(), Error::Usage(_)));
    client.put("k", "v").ttl(TTL_MAX).await.unwrap();
    assert_eq!(values(&client, "k").await, [text("v")]);

    // The server itself also refuses such a request from another client program.
    let mut deletion = put(&cluster, "v", 2, Some(1));
    let ClientRequest::Put(Put { body, .. }, _) = &mut deletion else { panic!("it is a put") };
    *body = PutBody::Tombstone;
    let mut too_late = put(&cluster, "v", 2, None);
    let ClientRequest::Put(Put { expires, .. }, _) = &mut too_late else { panic!("it is a put") };
    *expires = Some(Expiry::At(EXPIRES_MAX + 1));
    let wrong = [put(&cluster, "v", 2, Some(0)), put(&cluster, "v", 2, Some(u64::MAX)), too_late, deletion];
    for request in wrong {
        let answer = cluster.ask(cluster.owners("k", 1)[0], request).await;
        let refused = matches!(&answer, ClientAnswer::Failed(Failure::Refused(Refusal::Invalid(_))));
        assert!(refused, "{answer:?}");
    }
}

#[tokio::test(flavor = "local", start_paused = true)]
async fn a_value_can_expire_at_a_given_time() {
    let cluster = simulate(Plan::of(3)).await;
    let client = cluster.client().await;
    client.put("k", "v").await.unwrap();
    let written = client.get("k").await.unwrap().versions()[0].written;

    let time = written.wall_ms() + 1_000 * TTL_MS.unsigned_abs();
    client.put("k", "v").ttl(TTL).expires_at(time).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().versions()[0].expires, Some(time));
    client.put("k", "v").expires_at(EXPIRES_MAX).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().versions()[0].expires, Some(EXPIRES_MAX));
    assert_eq!(values(&client, "k").await, [text("v")]);

    client.put("k", "v").expires_at(written.wall_ms() - 1).await.unwrap();
    assert_eq!(values(&client, "k").await, []);
    let refused = client.put("k", "v").expires_at(EXPIRES_MAX + 1).await.unwrap_err();
    assert!(matches!(refused, Error::Usage(_)), "{refused:?}");
}
