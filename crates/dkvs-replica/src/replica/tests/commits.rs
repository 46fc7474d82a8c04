//! Group commit: which commit a reply waits for, and what readers see meanwhile.

use dkvs_proto::message::replica::DigestedEntry;

use super::*;

/// Leaves one put in flight, and a second put to the same key staged.
async fn overlapping(disk: &Disk, life: &Life) -> [Made; 2] {
    disk.set(|disk| disk.frozen = true);
    let first = life.begin_put(1, value("first")).unwrap();
    sleep(A_WHILE).await;
    let second = life.begin_put(2, value("second")).unwrap();
    sleep(A_WHILE).await;
    assert!(first.commit < second.commit);
    let is_done = |made: &Made| life.state.borrow().commits.is_done(made.commit);
    assert!(!is_done(&first) && !is_done(&second), "no answer before its commit");
    assert_eq!((life.record().await, life.totals()), (Record::new(), Totals::default()), "nor any reader");
    [first, second]
}

#[test]
fn a_change_builds_on_the_commit_under_way_and_is_answered_after_its_own() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        // Readers of a key in memory do not wait for the disk.
        let [first, second] = overlapping(&disk, &life).await;
        disk.set(|disk| disk.frozen = false);
        life.done(first.commit).await.unwrap();
        assert_eq!(life.record().await, read_record(&first.record));
        life.done(second.commit).await.unwrap();
        assert_eq!(life.record().await, read_record(&second.record));
        assert_eq!(life.shown().await, [value("second")]);
        assert_eq!(second.event.dot, Dot { counter: 2, ..first.event.dot });
        assert_eq!(life.totals().keys, 1);
    });
}

#[test]
fn what_was_built_on_a_failed_commit_fails_with_it_and_reads_go_on() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        let before = life.has_merged(&from_elsewhere(7, value("before"))).await;
        assert_eq!(before.missed, []);
        disk.set(|disk| (disk.frozen, disk.write_fault) = (true, 1.0));
        let first = life.begin_put(1, value("first")).unwrap();
        sleep(A_WHILE).await;
        let second = life.begin_put(2, value("second")).unwrap();
        disk.set(|disk| disk.frozen = false);
        for made in [first, second] {
            assert!(life.done(made.commit).await.is_err());
        }
        disk.set(|disk| disk.write_fault = 0.0);
        assert_eq!(life.shown().await, [value("before")]);
        let poisoned = |error| matches!(error, ReplicaError::Storage(StoreError::Poisoned { .. }));
        assert!(life.begin_put(3, value("third")).is_err_and(poisoned), "until the next start");
        assert!(life.close().await.is_err(), "this is no clean stop");
        drop(life);

        let life = open(&disk).await;
        let third = life.has_put(3, value("third")).await;
        assert_eq!((third.event.dot.counter, life.shown().await), (1, vec![value("third")]));
    });
}

/// The disk may have lost a record that memory still has.
#[test]
fn nothing_is_acknowledged_by_a_store_that_has_failed_since() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        let record = from_elsewhere(1, value("v"));
        life.has_merged(&record).await;
        disk.set(|disk| disk.write_fault = 1.0);
        assert!(life.store.commit(Batch::new(), Durability::Fsync).await.is_err());
        let again = life.merge(&KEY, &record, WriteOptions::BACKGROUND, &Lease::unlimited()).unwrap();
        assert!(matches!(life.done(again.commit).await, Err(StoreError::Poisoned { .. })));
        assert_eq!(life.record().await, record);
    });
}

#[test]
fn a_stop_commits_all_changes_and_no_later_run_continues_its_dots() {
    play(async {
        for is_clean in [true, false] {
            let disk = Disk::new(1);
            let life = open(&disk).await;
            let [_, second] = overlapping(&disk, &life).await;
            disk.set(|disk| disk.frozen = false);
            if is_clean {
                life.close().await.unwrap();
            } else {
                life.done(second.commit).await.unwrap();
            }
            let totals = life.totals();
            drop(life);
            let life = open(&disk).await;
            assert_eq!(life.start, if is_clean { Start::Clean } else { Start::Unclean });
            assert_eq!((life.record().await, life.totals()), (read_record(&second.record), totals));
            assert_eq!(life.tree_unknown_len(), 0);
            let third = life.has_put(3, value("third")).await.event.dot;
            assert_ne!(third.actor.incarnation, second.event.dot.actor.incarnation);
            // No record shows that the first epoch is used, as after tombstone GC.
            let other = Bytes::from_static(b"other");
            life.load(&other).await.unwrap();
            let made = life.put(&other, client_write(4, value("v")), PUT, &Lease::unlimited()).unwrap();
            assert_ne!(made.event.dot.actor, second.event.dot.actor);
        }
    });
}

#[test]
fn an_answer_waits_for_the_disk_if_the_server_or_the_request_asks_for_it() {
    use message::Durability::{Fsync, Memory};
    play(async {
        for (server, asked, is_on_disk) in [
            (Durability::Memory, Memory, false),
            (Durability::Memory, Fsync, true),
            (Durability::Fsync, Memory, true),
        ] {
            let disk = Disk::new(1);
            let life = open_with(&disk, |config| config.durability = server).await;
            let (options, valid) = (WriteOptions { durability: asked, ..PUT }, Lease::unlimited());
            let record = from_elsewhere(1, value("v"));
            let put = || life.put(&KEY, client_write(2, value("w")), options, &valid).unwrap().commit;
            let merge = || life.merge(&KEY, &record, options, &valid).unwrap().commit;
            let keep = || life.keep_hint(target(1), &KEY, record.clone(), asked).unwrap().0;
            let stand_in = || life.stand_in(target(2), &KEY, &record, options, &valid).unwrap().commit;
            let changes: [(&str, &dyn Fn() -> u64); 4] =
                [("merge", &merge), ("put", &put), ("hint", &keep), ("stand-in", &stand_in)];
            for (name, change) in changes {
                life.done(change()).await.unwrap();
                assert_eq!(disk.has_unflushed(), !is_on_disk, "{name}, {server:?}, asked for {asked:?}");
            }
            // The request changes nothing, but its record may be in memory only.
            life.has_put(3, value("x")).await;
            life.done(merge()).await.unwrap();
            assert_eq!(disk.has_unflushed(), !is_on_disk, "repeated, {server:?}, asked for {asked:?}");
        }
    });
}

#[test]
fn an_expired_request_changes_nothing() {
    play(async {
        let disk = Disk::new(1);
        let life = open(&disk).await;
        let first = life.has_put(1, value("v")).await;
        let newer = from_elsewhere(2, value("newer"));
        life.has_merged(&newer).await;
        let expired = Lease::lasting(Duration::ZERO);
        sleep(A_WHILE).await;
        let write = client_write(3, value("late"));
        assert!(life.put(&KEY, write.clone(), PUT, &expired).is_err_and(is_overloaded));
        assert!(life.put_in_hint(target(1), &KEY, write, PUT, &expired).is_err_and(is_overloaded));
        let second = life.supersede(&KEY, &first.event, newer.vv(), PUT, &expired);
        assert!(second.is_err_and(is_overloaded));
        let record = from_elsewhere(4, value("late"));
        assert!(life.merge(&KEY, &record, PUT, &expired).is_err_and(is_overloaded));
        assert!(life.stand_in(target(1), &KEY, &record, PUT, &expired).is_err_and(is_overloaded));
        sleep(A_WHILE).await;
        assert_eq!((life.shown().await.len(), life.fetch_hints(&KEY).await.unwrap()), (2, Record::new()));
    });
}

/// Clients' puts wait for peers' writes, so clients must not take the whole budget.
#[test]
fn while_the_disk_is_slow_clients_leave_capacity_for_other_servers() {
    play(async {
        let disk = Disk::new(1);
        let life = open_with(&disk, |config| config.change_bytes_max = 10_000).await;
        disk.set(|disk| disk.frozen = true);
        let refused = (1..1_000).map(|number| life.begin_put(number, value("v"))).find_map(Result::err);
        assert!(refused.is_some_and(is_overloaded));
        let record = from_elsewhere(1_000, value("w"));
        let merged = life.merge(&KEY, &record, WriteOptions::BACKGROUND, &Lease::unlimited()).unwrap();
        let merge = |number| {
            life.merge(
                &KEY,
                &from_elsewhere(number, value("w")),
                WriteOptions::BACKGROUND,
                &Lease::unlimited(),
            )
        };
        let refused = (2_000..2_030).map(merge).find_map(Result::err);
        assert!(refused.is_some_and(is_overloaded), "their budget has a limit too");
        disk.set(|disk| disk.frozen = false);
        life.done(merged.commit).await.unwrap();
        life.has_put(1_001, value("v")).await;
    });
}

#[test]
fn a_disk_with_little_space_takes_deletions_and_a_full_one_nothing() {
    play(async {
        let disk = Disk::new(1);
        let life = open_with(&disk, |config| config.disk_free_bytes_min = 1_000).await;
        life.has_put(1, value("v")).await;
        let deletion = WriteOptions { cause: Cause::Background, ..PUT };
        for (free, takes_values, takes_deletions) in
            [(999, false, true), (250, false, true), (249, false, false), (1_000, true, true)]
        {
            disk.set(|disk| disk.free = free);
            sleep(free_space::SPACE_KNOWN_FOR).await;
            let takes = |options| {
                let put = life.put(&KEY, client_write(free, value("w")), options, &Lease::unlimited());
                let is_full = |error| matches!(error, ReplicaError::Refused(Refusal::DiskFull { .. }));
                put.map_or_else(|error| !is_full(error), |_| true)
            };
            assert_eq!((takes(PUT), takes(deletion)), (takes_values, takes_deletions), "{free} free");
        }
    });
}

#[test]
fn a_record_keeps_the_digest_that_it_came_with_only_if_it_is_the_merge() {
    play(async {
        let life = open(&Disk::new(1)).await;
        let told = EntryHash::from_bytes([9; 16]);
        let merge = async |record: &Record| {
            let record = dkvs_proto::record::to_vec(record).into();
            let entry = DigestedEntry { key: KEY, record, digest: Some(told) };
            let from = "127.0.0.1:1".parse().unwrap();
            let merged = life.merge_all(from, &[entry], PUT, |_| 0, &Lease::unlimited()).unwrap();
            life.done(merged.commit).await.unwrap();
            life.fetch(&KEY).await.unwrap()
        };
        let first = from_elsewhere(1, value("first"));
        let stored = merge(&first).await;
        assert_eq!((stored.entry().record, stored.fingerprint()), (first, told));
        assert_eq!(Stored::read(stored.bytes().clone()), Ok(stored));

        let stored = merge(&from_elsewhere(2, value("concurrent"))).await;
        let both = stored.entry().record;
        assert_eq!((both.siblings().len(), stored.fingerprint()), (2, EntryHash::of(&KEY, &both)));
    });
}
