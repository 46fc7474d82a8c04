//! An owner tells a read barrier of everything that changes its answer to a direct read.

use std::time::Duration;

use dkvs_core::register::name_of;
use dkvs_proto::message::barrier::{Barrier, CachedGets, ChangeCursor, ChangesSince, KeyHash};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure};
use dkvs_proto::message::{Answer, Refusal, Request};
use dkvs_storage::Keyspace;
use futures::future::try_join_all;
use tokio::time::sleep;

use crate::helpers::register_stage::{play, set_clock_error, wall_ms};
use crate::helpers::stage::{LONG, Stage, index, key_of, layout, merge};
use crate::registers::disks_stories::damage;

async fn barrier_for(stage: &Stage, owner: char) -> Barrier {
    let ring = stage.ring(owner).await;
    Barrier { ring: ring.id(), owner: index(&ring, owner), since: None, stands_for: CachedGets::default() }
}

async fn send(stage: &Stage, at: char, barrier: Barrier) -> Result<ChangesSince, Refusal> {
    match stage.call(at, Request::Client(ClientRequest::Barrier(barrier))).await {
        Some(Answer::Client(ClientAnswer::Changes(changes))) => Ok(changes),
        Some(Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal)))) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

/// Follows the change log of A, as a front end does.
struct Follower<'a> {
    stage: &'a Stage,
    cursor: Option<ChangeCursor>,
}

impl<'a> Follower<'a> {
    async fn start(stage: &'a Stage) -> Self {
        let mut follower = Self { stage, cursor: None };
        assert_eq!(follower.next().await.changed, None);
        follower
    }

    async fn next(&mut self) -> ChangesSince {
        let barrier = Barrier { since: self.cursor, ..barrier_for(self.stage, 'A').await };
        let changes = send(self.stage, 'A', barrier).await.unwrap();
        self.cursor = Some(changes.cursor);
        changes
    }

    async fn changed(&mut self) -> Vec<KeyHash> {
        self.next().await.changed.unwrap()
    }
}

#[test]
fn writes_deletes_and_their_gc_are_listed_in_order_and_reads_are_not() {
    play(layout(3, "ABC"), async |stage, client| {
        let key = key_of("ABC");
        let register = client.register(1, &key);
        let of_key = KeyHash::of_quorum_key(&key);
        let of_register = KeyHash::of_register(&name_of(1, &key));
        let mut follower = Follower::start(stage).await;
        client.put(key.clone(), "v").await.unwrap();
        register.set("v").await.unwrap();
        client.delete(key.clone()).await.unwrap();
        register.delete().await.unwrap();
        assert_eq!(follower.changed().await, [of_key, of_register, of_key, of_register]);
        client.get(key.clone()).await.unwrap();
        assert_eq!(follower.changed().await, []);
        sleep(4 * LONG).await;
        let collected = follower.changed().await;
        assert!(collected.contains(&of_key) && collected.contains(&of_register), "{collected:?}");
    });
}

#[test]
fn hints_read_repair_and_anti_entropy_are_listed() {
    play(layout(3, "ABC"), async |stage, _| {
        let [hinted, repaired, compared] = ["ABC", "BCA", "CAB"].map(key_of);
        let ring = stage.ring('B').await;
        let mut follower = Follower::start(stage).await;
        stage.stand_in('B', 'A', &hinted).await;
        sleep(LONG).await;
        assert_eq!(follower.changed().await, [KeyHash::of_quorum_key(&hinted)]);
        stage.ask('B', &ring, merge(&repaired)).await;
        stage.get('B', &repaired, 3, 3).await.unwrap();
        assert_eq!(follower.changed().await, [KeyHash::of_quorum_key(&repaired)]);
        stage.ask('B', &ring, merge(&compared)).await;
        sleep(LONG).await;
        assert_eq!(follower.changed().await, [KeyHash::of_quorum_key(&compared)]);
    });
}

#[test]
fn an_expiry_shows_in_the_times_and_is_listed_when_the_bytes_go() {
    play(layout(3, "ABC"), async |stage, client| {
        client.put("k", "v").w(3).ttl(Duration::from_secs(1)).await.unwrap();
        let mut follower = Follower::start(stage).await;
        set_clock_error('A', 10_000);
        sleep(LONG).await;
        let changes = follower.next().await;
        assert_eq!(changes.changed, Some(Vec::new()));
        assert!(changes.quorum_time.abs_diff(wall_ms()) < 1_000, "the others outvote its clock");
        assert!(changes.register_time.unwrap().abs_diff(wall_ms()) < 1_000);
        stage.kill('C');
        sleep(2 * LONG).await;
        assert_eq!(follower.changed().await, [KeyHash::of_quorum_key(b"k")]);
    });
}

#[test]
fn a_list_may_be_longer_than_a_datagram() {
    play(layout(1, "A"), async |stage, client| {
        let mut follower = Follower::start(stage).await;
        let puts = (0..300).map(|number| client.put(format!("k{number}"), "v").into_future());
        try_join_all(puts).await.unwrap();
        assert_eq!(follower.changed().await.len(), 300);
    });
}

#[test]
fn a_restart_and_a_view_change_everything_and_cleanup_is_listed() {
    play(layout(1, "A"), async |stage, client| {
        let key = key_of("BA");
        client.put(key.clone(), "v").await.unwrap();
        client.register(1, &key).set("v").await.unwrap();
        let mut follower = Follower::start(stage).await;
        stage.restart('A').await;
        assert_eq!(follower.next().await.changed, None);
        let of_old_ring = barrier_for(stage, 'A').await;
        stage.change(layout(1, "AB")).await;
        assert!(matches!(send(stage, 'A', of_old_ring).await, Err(Refusal::WrongRing { .. })));
        let changes = follower.next().await;
        assert_eq!(changes.changed, None);
        follower.cursor = Some(ChangeCursor { count: 0, ..changes.cursor });
        let removed = [KeyHash::of_quorum_key(&key), KeyHash::of_register(&name_of(1, &key))];
        assert_eq!(follower.changed().await, removed);
    });
}

#[test]
fn an_owner_confirms_nothing_that_it_could_not_answer() {
    play(layout(3, "ABC"), async |stage, client| {
        client.register(1, "k").set("v").await.unwrap();
        let for_b = barrier_for(stage, 'B').await;
        assert_eq!(send(stage, 'A', for_b.clone()).await, Err(Refusal::AnotherServer));

        damage(stage, 'A', Keyspace::Meta, "acceptor".into()).await;
        assert_eq!(Follower::start(stage).await.next().await.register_time, None);

        stage.disk('B').fail("broken");
        client.put("k", "v").w(3).await.unwrap_err();
        assert!(matches!(send(stage, 'B', for_b).await, Err(Refusal::Storage(_))));
    });
}
