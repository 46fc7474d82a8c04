//! The change log has each change at the moment at which readers see it.

use dkvs_auth::Secrets;
use dkvs_core::membership::view::{Layout, View};
use dkvs_core::register::name_of;
use dkvs_core::ring::servers;
use dkvs_proto::message::barrier::{ChangeCursor, KeyHash};

use super::*;

fn end(life: &Life) -> ChangeCursor {
    life.changes_since(None).unwrap().0
}

/// How often the key has changed. `None` for "everything".
fn changes(life: &Life, since: ChangeCursor) -> Option<usize> {
    let changed = life.changes_since(Some(since)).unwrap().1?;
    assert!(changed.iter().all(|hash| *hash == KeyHash::of_quorum_key(&KEY)));
    Some(changed.len())
}

#[test]
fn a_write_is_logged_when_readers_see_it_and_before_its_acknowledgement() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        disk.lock().script.are_commits_held = true;
        let made = life.begin_put(1, value("v")).unwrap();
        sleep(A_WHILE).await;
        let during = end(&life);
        assert_eq!(life.shown().await, []);
        let replica = life.replica.clone();
        life.after(made.commit, move |_| assert_ne!(replica.changes_since(None).unwrap().0, during));
        disk.lock().script.are_commits_held = false;
        life.done(made.commit).await.unwrap();
        assert_eq!(changes(&life, during), Some(1));
    });
}

#[test]
fn a_cursor_outside_the_log_means_everything() {
    play(async {
        let disk = Disk::new(1);
        let life = open_with(&disk, |config| config.change_log_len_max = 4).await;
        let first = end(&life);
        for (sequence, expected) in (1..).zip([Some(1), Some(2), Some(3), Some(4), None]) {
            life.has_put(sequence, value("v")).await;
            assert_eq!(changes(&life, first), expected);
        }
        for (count, expected) in [(1, Some(4)), (5, Some(0)), (6, None), (u64::MAX, None)] {
            assert_eq!(changes(&life, ChangeCursor { count, ..first }), expected);
        }
        life.close().await.unwrap();
        drop(life);
        assert_eq!(changes(&open(&disk).await, first), None);
    });
}

#[test]
fn corruption_is_a_change() {
    play(async {
        let disk = Disk::new(1);
        let life = open_with(&disk, |config| config.table_bytes_max = 0).await;
        life.has_put(1, value("v")).await;
        let before = end(&life);
        flip_record(&disk, &KEY);
        assert!(life.fetch(&KEY).await.unwrap().is_incomplete());
        assert_eq!(changes(&life, before), Some(1));
    });
}

#[test]
fn a_corrupt_register_is_a_change_and_after_a_recovery_so_is_each_read() {
    play(async {
        let disk = Disk::new(1);
        let name = name_of(1, &KEY);
        let mut garbage = Batch::new();
        garbage.put(Keyspace::Registers, crate::disk::register::storage_key_of(&name), "garbage");
        open(&disk).await.store.commit(garbage, Durability::Fsync).await.unwrap();
        let life = open(&disk).await;
        let changed = |since| life.changes_since(Some(since)).unwrap().1.unwrap();
        let before = end(&life);
        life.load_register(&name).await.unwrap();
        assert_eq!(life.synced_register(&name), Some(Err(Refusal::Damaged)));
        assert_eq!(changed(before), [KeyHash::of_register(&name)]);

        let mut view =
            View::first(Layout { copies: 1, servers: servers::parse("192.0.2.1 1 1", "test").unwrap() });
        let mut settings = view.features().decode();
        settings.recoveries = 1;
        view.protocol = settings.encode();
        life.enter_view(&view);
        let before = end(&life);
        assert_eq!(life.synced_register(&name), Some(Ok(None)));
        assert_eq!(changed(before), [KeyHash::of_register(&name)]);
    });
}

#[test]
fn new_secrets_and_a_lost_vote_change_everything() {
    play(async {
        let keys = Keys::server(Secrets::new([1; _]), BTreeSet::new());
        let life = open_with(&Disk::new(1), |config| config.keys = keys.clone()).await;
        let before = end(&life);
        keys.replace(Secrets::new([2; _]), BTreeSet::new());
        assert_eq!(changes(&life, before), None);
        let before = end(&life);
        assert_eq!(changes(&life, before), Some(0));
        life.lose_vote();
        assert_eq!(changes(&life, before), None);
    });
}

#[test]
fn a_store_that_has_failed_tells_no_changes() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        disk.set(|disk| disk.write_fault = 1.0);
        assert!(life.store.commit(Batch::new(), Durability::Fsync).await.is_err());
        assert!(life.changes_since(None).is_err());
    });
}
