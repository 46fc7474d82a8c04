//! Hint storage.

use super::*;

impl Life {
    async fn has_put_in_hint(&self, sequence: u64, target: Target) -> Made {
        self.load_hints(Some(target), &KEY).await.unwrap();
        let write = client_write(sequence, value("v"));
        let made = self.put_in_hint(target, &KEY, write, PUT, &Lease::unlimited()).unwrap();
        self.done(made.commit).await.unwrap();
        made
    }

    /// Stores a hint. Returns whether anti-entropy must run.
    async fn has_kept(&self, target: Target, record: &Record) -> bool {
        self.load_hints(Some(target), &KEY).await.unwrap();
        let durability = message::Durability::Memory;
        let (commit, has_to_compare) = self.keep_hint(target, &KEY, record.clone(), durability).unwrap();
        self.done(commit).await.unwrap();
        has_to_compare
    }

    async fn has_stood_in(&self, target: Target, record: &Record, asked: message::Durability) -> Merged {
        self.load_hints(Some(target), &KEY).await.unwrap();
        let options = WriteOptions { durability: asked, ..PUT };
        let merged = self.stand_in(target, &KEY, record, options, &Lease::unlimited()).unwrap();
        self.done(merged.commit).await.unwrap();
        merged
    }

    /// Reports that the owner has acknowledged this record at this durability.
    async fn has_delivered(&self, target: Target, record: &Record, durability: message::Durability) {
        self.load_hints(Some(target), &KEY).await.unwrap();
        let fingerprint = EntryHash::of(&KEY, record);
        let commit = self.hint_delivered(target, &KEY, Some(fingerprint), durability).unwrap();
        self.done(commit).await.unwrap();
    }

    async fn hint(&self, target: Target) -> Option<Hint> {
        let (hint, _) = self.hint_for(target, &KEY).await.unwrap()?;
        Some(hint.expect("a whole hint"))
    }
}

const ON_DISK: message::Durability = message::Durability::Fsync;

#[test]
fn a_hint_gathers_all_that_its_owner_has_missed_and_goes_only_as_it_was_acknowledged() {
    play(async {
        let (disk, owner) = (Disk::new(1), target(1));
        let life = open(&disk).await;
        let [first, second] = [1, 2].map(|number| from_elsewhere(number, value("v")));
        assert!(!life.has_kept(owner, &first).await);
        assert!(!life.has_kept(owner, &second).await);
        life.has_delivered(owner, &first, ON_DISK).await;
        let all = life.hint(owner).await.expect("it has changed since it was sent").record;
        assert!(all.includes(&first) && all.includes(&second));
        assert_eq!(life.hints_for(owner).hints, 1);
        let tally = life.hints_for(owner);
        drop(life);

        let life = open(&disk).await;
        assert_eq!((life.hints_for(owner), life.hints_for(target(2))), (tally, Tally::default()));
        life.has_delivered(owner, &all, ON_DISK).await;
        assert_eq!((life.hint(owner).await, life.hints_for(owner)), (None, Tally::default()));
    });
}

/// The owner acknowledges a hint while a later one is being written.
#[test]
fn a_hint_that_changes_while_it_is_delivered_stays() {
    play(async {
        let (disk, owner) = (Disk::new(1), target(1));
        let life = open(&disk).await;
        let [first, second] = [1, 2].map(|number| from_elsewhere(number, value("v")));
        life.has_kept(owner, &first).await;
        disk.set(|disk| disk.frozen = true);
        life.keep_hint(owner, &KEY, second.clone(), ON_DISK).unwrap();
        sleep(A_WHILE).await;
        let fingerprint = EntryHash::of(&KEY, &first);
        let commit = life.hint_delivered(owner, &KEY, Some(fingerprint), ON_DISK).unwrap();
        disk.set(|disk| disk.frozen = false);
        life.done(commit).await.unwrap();
        assert!(life.hint(owner).await.is_some_and(|hint| hint.record.includes(&second)));
    });
}

#[test]
fn over_the_budget_only_hints_that_count_in_a_quorum_are_kept() {
    play(async {
        let (disk, owner) = (Disk::new(1), target(1));
        let life = open_with(&disk, |config| config.hint_bytes_max = 10).await;
        let [first, second] = [1, 2].map(|number| from_elsewhere(number, value("v")));
        assert!(life.has_kept(owner, &first).await, "the two servers are compared instead");
        assert_eq!(life.hint(owner).await, None);
        life.has_stood_in(owner, &first, message::Durability::Memory).await;
        assert!(life.has_kept(owner, &second).await);
        assert_eq!(life.hint(owner).await.map(|hint| hint.record), Some(first));
    });
}

#[test]
fn a_damaged_hint_is_no_answer_to_readers_and_its_owner_is_compared() {
    play(async {
        let (disk, owner) = (Disk::new(1), target(1));
        let life = open(&disk).await;
        let record = from_elsewhere(1, value("v"));
        life.has_kept(owner, &record).await;
        let mut batch = Batch::new();
        batch.put(Keyspace::Hints, hint::storage_key_of(owner, &KEY), Bytes::from_static(b"damaged"));
        life.store.commit(batch, Durability::Memory).await.unwrap();
        drop(life);

        let life = open(&disk).await;
        assert!(matches!(life.fetch_hints(&KEY).await, Err(ReplicaError::Damaged)));
        life.has_delivered(owner, &record, ON_DISK).await;
        assert_eq!(life.hints_for(owner).hints, 1, "nobody knows what was in it");
        let commit = life.hint_delivered(owner, &KEY, None, ON_DISK).unwrap();
        life.done(commit).await.unwrap();
        assert_eq!((life.hints_for(owner), life.fetch_hints(&KEY).await.unwrap()), Default::default());
    });
}

/// The owner's copy replaces one that may already be synced here.
#[test]
fn a_hint_that_counts_goes_only_to_the_owner_s_disk_unless_memory_was_enough() {
    use message::Durability::{Fsync, Interval, Memory};
    play(async {
        for (server, asked, needed) in [
            (Durability::Memory, Memory, Memory),
            (Durability::Memory, Interval, Fsync),
            (Durability::Interval, Memory, Fsync),
            (Durability::Fsync, Memory, Fsync),
        ] {
            let disk = Disk::new(1);
            let life = open_with(&disk, |config| config.durability = server).await;
            let record = from_elsewhere(1, value("v"));
            life.has_stood_in(target(1), &record, asked).await;
            for delivered in [Memory, Interval, Fsync] {
                life.has_delivered(target(1), &record, delivered).await;
                let is_kept = life.hint(target(1)).await.is_some();
                assert_eq!(is_kept, delivered < needed, "{server:?}, asked for {asked:?}, {delivered:?}");
            }
        }
    });
}

#[test]
fn events_in_a_hint_replace_what_is_kept_and_leave_this_server_s_own_record_alone() {
    play(async {
        let life = open(&Disk::new(1)).await;
        let first = life.has_put_in_hint(1, target(1)).await;
        let second = life.has_put_in_hint(2, target(1)).await;
        assert_eq!(second.event.dot, Dot { counter: 2, ..first.event.dot });
        assert_eq!(life.fetch_hints(&KEY).await.unwrap(), read_record(&second.record));
        assert_eq!((life.shown().await, read_record(&second.record).siblings().len()), (vec![], 1));
        // A stand-in reports the values in its hints for any owner to the coordinator.
        let record = from_elsewhere(3, value("w"));
        let merged = life.has_stood_in(target(2), &record, message::Durability::Memory).await;
        assert_eq!(merged.missed, [second.event.dot]);
        assert_eq!(life.fetch_hints(&KEY).await.unwrap().siblings().len(), 2);
    });
}

/// The owner came back between the two events of a put without a context.
#[test]
fn a_second_event_is_made_even_if_the_hint_of_the_first_was_delivered() {
    play(async {
        let life = open(&Disk::new(1)).await;
        let first = life.has_put_in_hint(1, target(1)).await;
        let first_record = read_record(&first.record);
        life.has_delivered(target(1), &first_record, ON_DISK).await;
        let missed = from_elsewhere(2, value("to be replaced"));
        let second = life.supersede_in_hint(
            target(1),
            &KEY,
            (&first.event, &first_record),
            missed.vv(),
            PUT,
            &Lease::unlimited(),
        );
        let mut owner = first_record;
        owner.merge(&missed);
        assert_eq!(owner.siblings().len(), 2);
        owner.merge(&read_record(&second.unwrap().record));
        assert_eq!(owner.siblings().len(), 1, "{owner:?}");
    });
}

/// The later hint is delivered and gone, the earlier one stays.
#[test]
fn no_dot_is_used_twice_when_a_hint_is_behind() {
    play(async {
        let life = open(&Disk::new(1)).await;
        let mut dots = BTreeSet::from([life.has_put_in_hint(1, target(1)).await.event.dot]);
        for sequence in 2..6 {
            let made = life.has_put_in_hint(sequence, target(2)).await;
            assert!(dots.insert(made.event.dot));
            life.has_delivered(target(2), &read_record(&made.record), ON_DISK).await;
            assert_eq!(life.hint(target(2)).await, None);
        }
        assert!(dots.insert(life.has_put_in_hint(6, target(1)).await.event.dot));
    });
}

/// Counting stops at the corruption. If later hints were overlooked, GC would remove a tombstone too early.
#[test]
fn hints_behind_a_damaged_one_are_found_after_a_restart() {
    play(async {
        let mut targets = [target(1), target(2)];
        targets.sort();
        let [first, second] = targets;
        let disk = Disk::new(1);
        let life = open(&disk).await;
        let record = from_elsewhere(1, value("v"));
        life.load_hints(Some(first), b"other").await.unwrap();
        let (commit, _) = life.keep_hint(first, &"other".into(), record.clone(), ON_DISK).unwrap();
        life.done(commit).await.unwrap();
        life.has_kept(second, &record).await;
        life.close().await.unwrap();
        disk.lock().spoil(
            &(Keyspace::Hints, hint::storage_key_of(first, b"other")),
            dkvs_fake_disk::UNREADABLE.into(),
        );
        let life = open(&disk).await;
        assert_eq!(life.fetch_hints(&KEY).await.unwrap(), record);
        assert!(life.fetch_hints(b"other").await.is_err(), "nobody can tell what was in it");
    });
}
