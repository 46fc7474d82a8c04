//! The scrub: a slow, repeating scan of all records and registers for corruption.
//!
//! A copy that nobody reads can rot unnoticed until the other copies are gone too. The scrub bypasses the cache and
//! verifies checksums while a repair is still possible. It also finds expired values and tombstones that are missing
//! from their indexes.
//!
//! If the engine has lost even the key of a record, anti-entropy compares the whole partition.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::position::Partition;
use dkvs_proto::register::Accepted;
use dkvs_storage::{Contents, Keyspace, ScanLimit, Store, StoreError};
use tokio::time::sleep;

use crate::clock::Clock;
use crate::disk::entry::Stored;
use crate::disk::pages::{self, Corrupt, beyond, or_corrupt};
use crate::disk::{key_at, partition_at, register, start_of};
use crate::replica::Replica;
use crate::throttle::Pace;

const PAGE: ScanLimit = ScanLimit { entries_max: 256, bytes_max: 64 << 10 };

/// Short entries cost CPU time rather than reads, so they count as this long. But not below this many a second.
const ENTRY_LEN_MIN: usize = 2 << 10;
const ENTRIES_PER_S_MIN: u64 = 2_048;

/// Pauses after a failed read and after a corrupt page.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
const CORRUPTION_PAUSE: Duration = Duration::from_millis(2);

/// The findings on one page.
struct Looked {
    last: Option<Bytes>,
    entries: usize,
    bytes: usize,
    /// Why the page ends early, and the partitions that cannot be read.
    corruption: Option<(Corrupt, RangeInclusive<u16>)>,
    /// Corrupt entries, and registers that are missing from their index.
    corrupt: Vec<Bytes>,
    /// Records with expired bytes to drop, and tombstones that are missing from their index.
    reclaimable: Vec<Bytes>,
}

impl Looked {
    fn at(
        contents: &dyn Contents,
        keyspace: Keyspace,
        after: Option<&[u8]>,
        long_ago: WallMs,
    ) -> Result<Self, StoreError> {
        let page = pages::page(contents, keyspace, after, PAGE)?;
        let bytes = page.byte_len();
        let last = page.last().cloned();
        let corruption =
            page.corruption.clone().zip(page.gap(contents, keyspace, after.unwrap_or_default())?);
        let mut looked = Self {
            last,
            entries: page.entries.len(),
            bytes,
            corruption,
            corrupt: Vec::new(),
            reclaimable: Vec::new(),
        };
        for (place, bytes) in page.entries {
            if keyspace == Keyspace::Registers {
                looked.corrupt.extend((!is_sound_register(contents, &place, bytes)?).then_some(place));
                continue;
            }
            let Ok(stored) = Stored::read(bytes) else {
                looked.corrupt.push(place);
                continue;
            };
            let is_known = || or_corrupt(contents.get(Keyspace::Tombstones, &place)).map(|at| at != Ok(None));
            if stored.entry().record.drop_expired(long_ago) || stored.is_deleted() && !is_known()? {
                looked.reclaimable.push(place);
            }
        }
        Ok(looked)
    }
}

fn is_sound_register(contents: &dyn Contents, place: &[u8], bytes: Bytes) -> Result<bool, StoreError> {
    let Ok(accepted) = Accepted::read(bytes) else { return Ok(false) };
    let Some(indexed) = register::indexed(place, Some(accepted.head())) else { return Ok(true) };
    Ok(or_corrupt(contents.get(Keyspace::RegistersDue, &indexed))? != Ok(None))
}

/// Scans all entries at `bytes_per_s` (0 disables it), counts the pass in `passes`, and repeats after `pause`.
pub async fn run<T: Store>(
    replica: Rc<Replica<T>>,
    clock: Rc<Clock>,
    bytes_per_s: u64,
    pause: Duration,
    passes: Rc<Cell<u64>>,
) {
    if bytes_per_s == 0 {
        return;
    }
    loop {
        for keyspace in [Keyspace::Records, Keyspace::Registers] {
            pass(&replica, keyspace, &clock, bytes_per_s).await;
        }
        passes.set(passes.get() + 1);
        sleep(pause).await;
    }
}

async fn pass<T: Store>(replica: &Rc<Replica<T>>, keyspace: Keyspace, clock: &Clock, bytes_per_s: u64) {
    let pace = Pace::new(bytes_per_s);
    let entry_len_min =
        usize::try_from(bytes_per_s / ENTRIES_PER_S_MIN).unwrap_or(usize::MAX).min(ENTRY_LEN_MIN);
    let mut after: Option<Bytes> = None;
    let mut is_told = false;
    loop {
        let (start, long_ago) = (after.clone(), clock.long_ago());
        let looked =
            replica.read(move |contents| Looked::at(contents, keyspace, start.as_deref(), long_ago)).await;
        let (reason, pause) = match looked {
            Ok(Looked { last: None, corruption: None, .. }) => break,
            Ok(Looked { last, entries, bytes, corruption, corrupt, reclaimable }) => {
                is_told &= last.is_none();
                after = last.or(after);
                corrupt.iter().for_each(|place| replica.check_for_corruption_in(keyspace, place));
                for key in reclaimable.iter().filter_map(key_at) {
                    reclaim(replica, &key).await;
                }
                pace.spend(bytes.max(entries * entry_len_min)).await;
                let Some((Corrupt(reason), gap)) = corruption else { continue };
                after = Some(start_of(Partition::new(*gap.end())));
                gap.for_each(|partition| replica.invalidate(keyspace, Partition::new(partition)));
                (reason, CORRUPTION_PAUSE)
            }
            Err(error) => (error.to_string(), ERROR_PAUSE),
        };
        if !std::mem::replace(&mut is_told, true) {
            let partition = partition_at(after.as_deref().unwrap_or_default()).number();
            tracing::error!(reason, partition, "the scrub skips records that cannot be read");
        }
        sleep(pause).await;
        match beyond(after.as_deref()) {
            Some(next) => after = Some(next),
            None => break,
        }
    }
}

async fn reclaim<T: Store>(replica: &Rc<Replica<T>>, key: &Bytes) {
    if let Err(error) = async { replica.load(key).await.and_then(|()| replica.reclaim(key)) }.await {
        tracing::debug!(%error, "cannot free the space of an expired value now");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dkvs_fake_disk::Disk;
    use dkvs_net::Lease;
    use tokio::task::spawn_local;
    use tokio::time::Instant;

    use super::*;
    use crate::replica::ReplicaConfig;
    use crate::replica::tests::{KEY, PUT, client_write, open, open_with, play, read_record, value};

    #[test]
    fn short_records_are_paced_by_their_number() {
        play(async {
            let life = open_with(&Disk::new(1), |config| {
                (config.table_bytes_max, config.change_bytes_max) = (1 << 30, 1 << 30);
            })
            .await;
            for number in 0..4 * ENTRIES_PER_S_MIN {
                life.put(
                    &number.to_string().into(),
                    client_write(number, value("v")),
                    PUT,
                    &Lease::unlimited(),
                )
                .unwrap();
            }
            life.all_done(false).await.unwrap();
            let start = Instant::now();
            pass(&life.replica, Keyspace::Records, &Clock::new(Arc::new(|| 1_000), 1_000), 4 << 20).await;
            assert_eq!(start.elapsed().as_secs_f64().round(), 4.0);
        });
    }

    #[test]
    fn corruption_on_the_disk_is_repaired_from_memory_if_memory_has_the_record() {
        play(async {
            for is_in_memory in [true, false] {
                let disk = Disk::new(1);
                let change = |config: &mut ReplicaConfig| {
                    config.table_bytes_max = if is_in_memory { 1 << 20 } else { 0 }
                };
                let life = open_with(&disk, change).await;
                let record = read_record(&life.has_put(1, value("v")).await.record);
                assert!(crate::replica::tests::flip_record(&disk, &KEY));
                assert_eq!(life.is_at_hand(&KEY), is_in_memory);

                let (clock, passes) = (Rc::new(Clock::new(Arc::new(|| 1_000), 1_000)), Rc::new(Cell::new(0)));
                let pause = Duration::from_secs(1);
                let scrub = run(life.replica.clone(), clock, 1 << 20, pause, passes.clone());
                let scrub = spawn_local(scrub).abort_handle();
                sleep(pause / 2).await;
                scrub.abort();
                let [_, _, waiting] = life.damage();
                assert_eq!((passes.get(), waiting), (1, u64::from(!is_in_memory)));
                drop(life);

                let stored = open(&disk).await.fetch(&KEY).await.unwrap();
                assert_eq!(stored.is_incomplete(), !is_in_memory);
                assert_eq!(stored.entry().record == record, is_in_memory);
            }
        });
    }
}
