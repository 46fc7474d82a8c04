//! Work on long values is bounded by its bytes, and not by its number of keys.

use futures::future::join_all;

use super::*;
use crate::Pacing;

const LEN: usize = 200 << 10;

/// The budget for commits in these tests.
const CHANGE_BYTES_MAX: usize = 1 << 20;

fn long_value() -> Body {
    Body::Value(vec![b'v'; LEN].into())
}

async fn with_long_values(disk: &Disk, table_bytes_max: usize) -> (Life, Vec<Bytes>) {
    let life = open_with(disk, |config| config.table_bytes_max = table_bytes_max).await;
    let keys = Vec::from_iter((0..20).map(|number| Bytes::from(format!("key {number}"))));
    for key in &keys {
        life.load(key).await.unwrap();
        let made = life.put(key, client_write(1, long_value()), PUT, &Lease::unlimited()).unwrap();
        life.done(made.commit).await.unwrap();
    }
    (life, keys)
}

fn delete(life: &Life, key: &Bytes) -> Result<Made, ReplicaError> {
    life.put(key, client_write(2, Body::Tombstone), WriteOptions::BACKGROUND, &Lease::unlimited())
}

#[test]
fn deletes_of_long_values_get_backpressure_as_their_puts_do() {
    play(async {
        let (life, keys) = with_long_values(&Disk::new(1), usize::MAX / 2).await;
        let deleted = keys.iter().take_while(|key| delete(&life, key).is_ok()).count();
        assert_eq!(deleted, (CHANGE_BYTES_MAX / 2).div_ceil(LEN));
        assert!(is_overloaded(delete(&life, &keys[deleted]).unwrap_err()));
        life.all_done(false).await.unwrap();
        delete(&life, &keys[deleted]).unwrap();
    });
}

#[test]
fn a_run_deletes_long_values_commit_by_commit_whether_they_are_cached_or_not() {
    for table_bytes_max in [0, usize::MAX / 2] {
        play(async {
            let (life, keys) = with_long_values(&Disk::new(1), table_bytes_max).await;
            let commits = RefCell::new(BTreeSet::new());
            let visit = |index: usize| {
                commits.borrow_mut().insert(delete(&life, &keys[index])?.commit);
                Ok(())
            };
            life.visit_run(RecordKind::QuorumKey, &keys, Pacing::KeepUp(None), &visit).await.unwrap();
            life.all_done(false).await.unwrap();
            assert_eq!((life.totals().keys, commits.into_inner().len()), (0, keys.len()));
        });
    }
}

#[test]
fn background_work_holds_only_as_many_long_records_as_fit_its_budget() {
    play(async {
        let (life, keys) = with_long_values(&Disk::new(1), 0).await;
        let held = Cell::new(0);
        let work = async |key: &Bytes| {
            let (stored, _permit) = life.fetch_in_turn(key).await.unwrap();
            held.update(|len| len + stored.len());
            sleep(A_WHILE).await;
            held.replace(held.get() - stored.len())
        };
        let most = join_all(keys.iter().map(&work)).await.into_iter().max().unwrap();
        assert!((2 * LEN..=CHANGE_BYTES_MAX).contains(&most), "{most}");
    });
}

#[test]
fn siblings_grow_only_to_what_the_memory_allows_and_can_always_be_resolved() {
    play(async {
        let life = open_with(&Disk::new(1), |config| config.siblings.len_max = 2 * LEN).await;
        let put = async |sequence, body, context| {
            let write = ClientWrite { context: Some(context), ..client_write(sequence, body) };
            life.load(&KEY).await.unwrap();
            Ok(life.done(life.put(&KEY, write, PUT, &Lease::unlimited())?.commit).await?)
        };
        for sequence in [1, 2] {
            put(sequence, long_value(), VersionVector::new()).await.unwrap();
        }
        let refused: ReplicaError = put(3, value("one more"), VersionVector::new()).await.unwrap_err();
        let Refusal::TooLong { what, len_max, .. } = Refusal::from(refused) else {
            panic!("another refusal")
        };
        assert!(what.contains("context") && len_max == 2 * LEN as u64, "{what}");

        life.has_merged(&from_elsewhere(9, long_value())).await;
        assert_eq!(life.shown().await.len(), 3, "a merge is never refused");
        let written = Some(life.record().await.siblings()[0].write.hlc);
        let restored =
            ClientWrite { context: Some(VersionVector::new()), written, ..client_write(5, long_value()) };
        life.load(&KEY).await.unwrap();
        life.done(life.put(&KEY, restored, PUT, &Lease::unlimited()).unwrap().commit).await.unwrap();
        assert_eq!(life.shown().await.len(), 4, "nor is a value that was written before");
        let longer = Body::Value(vec![b'v'; 4 * LEN].into());
        put(6, longer, life.record().await.vv().clone()).await.unwrap();
        assert_eq!(life.shown().await.len(), 1);
    });
}
