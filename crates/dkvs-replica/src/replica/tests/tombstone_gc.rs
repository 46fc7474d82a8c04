//! The replica's part in tombstone GC. `dkvs_core` has the rules.

use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::ForgetStep::{self, Confirm, Fence, Forget, Watch};
use dkvs_proto::message::reap::ReapKey;

use super::*;

impl Life {
    /// Whether the key passes a GC phase, if the first owner holds this record of it.
    async fn passes(&self, phase: ForgetStep, held: &Record) -> bool {
        let key = ReapKey { key: KEY, hash: EntryHash::of(&KEY, held) };
        let passes = self.gc_step(ServerIndex::new(0), 1, phase, &[key], || Ok(())).await.unwrap() == [0];
        self.all_done(phase == Confirm).await.unwrap();
        passes
    }
}

#[test]
fn a_key_passes_if_this_server_has_the_same_record_or_nothing_and_no_hint() {
    play(async {
        let life = open(&Disk::new(1)).await;
        let (alive, deleted) = (from_elsewhere(1, value("v")), from_elsewhere(2, Body::Tombstone));
        assert!(life.passes(Watch, &deleted).await, "it has nothing");
        life.has_merged(&alive).await;
        assert!(!life.passes(Watch, &deleted).await, "it has not heard of the deletion");
        assert!(!life.passes(Watch, &alive).await, "it is not deleted");
        let held = read_record(&life.has_put(3, Body::Tombstone).await.record);
        assert!(life.passes(Watch, &held).await && life.passes(Fence, &held).await);

        let (commit, _) = life.keep_hint(target(1), &KEY, alive.clone(), PUT.durability).unwrap();
        life.done(commit).await.unwrap();
        for phase in [Watch, Fence, Forget] {
            assert!(!life.passes(phase, &held).await, "{phase:?}: it keeps a hint");
        }
        let delivered = Some(EntryHash::of(&KEY, &alive));
        let commit = life.hint_delivered(target(1), &KEY, delivered, PUT.durability).unwrap();
        life.done(commit).await.unwrap();
        assert!(!life.passes(Fence, &held).await, "a hint came and went");
        assert!(life.passes(Watch, &held).await);
    });
}

#[test]
fn a_forgotten_record_leaves_nothing_and_another_one_stays() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        let before = (life.totals(), life.tombstones().await);
        let held = read_record(&life.has_put(1, Body::Tombstone).await.record);
        assert!(!life.passes(Forget, &from_elsewhere(2, Body::Tombstone)).await);
        assert_eq!((life.record().await, life.tombstones().await.len()), (held.clone(), 1));
        assert!(life.passes(Forget, &held).await);
        assert_eq!((life.record().await, life.reaped()), (Record::new(), 1));
        assert_eq!((life.totals(), life.tombstones().await), before);
        assert!(life.passes(Forget, &held).await, "the step may come twice");
        let anew = life.has_put(2, value("v")).await.event.dot;
        assert!(!held.vv().covers(anew), "no dot is used twice");
    });
}

#[test]
fn a_server_that_confirms_has_its_tombstone_on_disk() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        let held = from_elsewhere(1, Body::Tombstone);
        life.has_merged(&held).await;
        assert!(life.passes(Watch, &held).await && life.passes(Fence, &held).await);
        sleep(MESSAGE_LIFE).await;
        assert!(disk.has_unflushed(), "nothing has asked for it yet");
        assert!(life.passes(Confirm, &held).await && !disk.has_unflushed());
    });
}

#[test]
fn an_entry_stays_in_memory_while_its_hints_are_read() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        let (alive, other) = (from_elsewhere(1, value("v")), Bytes::from_static(b"other"));
        life.has_merged(&alive).await;
        let (commit, _) = life.keep_hint(target(1), &other, alive, PUT.durability).unwrap();
        life.done(commit).await.unwrap();
        drop(life);

        let life = open_with(&disk, |config| config.table_bytes_max = 0).await;
        life.load(&KEY).await.unwrap();
        let deleted = from_elsewhere(2, Body::Tombstone);
        let (passes, _) = tokio::join!(life.passes(Watch, &deleted), life.load(&other));
        assert!(!passes, "it has a value");
    });
}

#[test]
fn under_a_light_load_a_gc_phase_queues_with_other_background_work() {
    play(async {
        let life = open(&Disk::new(1)).await;
        life.pieces.client_asked();
        let start = tokio::time::Instant::now();
        let work = async {
            assert!(life.passes(Watch, &from_elsewhere(1, Body::Tombstone)).await);
            start.elapsed()
        };
        let ((), took) = tokio::join!(life.pieces.next(sleep(A_WHILE)), work);
        assert!(took >= 2 * A_WHILE, "{took:?}");
    });
}

#[test]
fn the_tombstones_that_the_scrub_writes_again_earn_no_credit() {
    play(async {
        let life = open(&Disk::new(1)).await;
        life.has_put(1, Body::Tombstone).await;
        (0..1_000).for_each(|_| life.pieces.client_asked());
        (0..100).for_each(|_| life.reclaim(&KEY).unwrap());
        let start = tokio::time::Instant::now();
        let work = life.keep_up(200, None, async { start.elapsed() });
        let ((), took) = tokio::join!(life.pieces.next(sleep(A_WHILE)), work);
        assert!(took >= A_WHILE, "{took:?}");
    });
}

#[test]
fn only_writes_that_leave_a_tombstone_let_gc_skip_the_queue() {
    play(async {
        for (body, waits) in [(value("v"), true), (Body::Tombstone, false)] {
            let life = open(&Disk::new(1)).await;
            life.has_put(1, body).await;
            (0..1_000).for_each(|_| life.pieces.client_asked());
            let start = tokio::time::Instant::now();
            let work = life.keep_up(1, None, async { start.elapsed() });
            let ((), took) = tokio::join!(life.pieces.next(sleep(A_WHILE)), work);
            assert_eq!(took >= A_WHILE, waits, "{took:?}");
        }
    });
}
