//! The scrub: a slow, repeating scan of all records and registers for corruption.
//!
//! A copy that nobody reads can rot unnoticed until the other copies are gone too. The scrub bypasses the cache and
//! verifies checksums while a repair is still possible. It also finds expired values and tombstones that are missing
//! from their indexes.
//!
//! A pass over a large disk takes weeks, so the next start goes on from the saved position.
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
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::disk::entry::Stored;
use crate::disk::note::{self, read_note};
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

/// Failed reads of a page before the scrub passes over its partition.
const TRIES_MAX: u32 = 60;

/// A crash repeats this much of the scrub. A clean stop repeats a page.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

const NOTE: &[u8] = b"scrub";

/// How far the present pass has come.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Position {
    /// Registers follow the records.
    is_in_registers: bool,
    /// The last storage key that was checked.
    after: Option<Vec<u8>>,
}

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
    // Without a position that can be read, it is safe to begin anew.
    let saved = replica.read(|contents| read_note(contents, NOTE, Some)).await;
    let mut position: Position = saved.ok().flatten().unwrap_or_default();
    loop {
        let is_last = position.is_in_registers;
        pass(&replica, position, &clock, bytes_per_s).await;
        position = Position { is_in_registers: !is_last, after: None };
        replica.note_at_close(NOTE, note::encode(&position));
        if is_last {
            passes.set(passes.get() + 1);
            sleep(pause).await;
        }
    }
}

/// Scans the rest of the records, or of the registers.
async fn pass<T: Store>(replica: &Rc<Replica<T>>, mut position: Position, clock: &Clock, bytes_per_s: u64) {
    let keyspace = if position.is_in_registers { Keyspace::Registers } else { Keyspace::Records };
    let pace = Pace::new(bytes_per_s);
    let entry_len_min =
        usize::try_from(bytes_per_s / ENTRIES_PER_S_MIN).unwrap_or(usize::MAX).min(ENTRY_LEN_MIN);
    let mut saved_at = Instant::now();
    let mut is_told = false;
    loop {
        replica.note_at_close(NOTE, note::encode(&position));
        if saved_at.elapsed() >= SAVE_INTERVAL && replica.note(NOTE, &position).is_ok() {
            saved_at = Instant::now();
        }
        let after = &mut position.after;
        let reason = match look(replica, keyspace, after.as_deref(), clock).await {
            Ok(Looked { last: None, corruption: None, .. }) => break,
            Ok(Looked { last, entries, bytes, corruption, corrupt, reclaimable }) => {
                is_told &= last.is_none();
                *after = last.map(Vec::from).or(after.take());
                corrupt.iter().for_each(|place| replica.check_for_corruption_in(keyspace, place));
                for key in reclaimable.iter().filter_map(key_at) {
                    reclaim(replica, &key).await;
                }
                pace.spend(bytes.max(entries * entry_len_min)).await;
                let Some((Corrupt(reason), gap)) = corruption else { continue };
                *after = Some(start_of(Partition::new(*gap.end())).into());
                gap.for_each(|partition| replica.invalidate(keyspace, Partition::new(partition)));
                reason
            }
            Err(error) => error.to_string(),
        };
        if !std::mem::replace(&mut is_told, true) {
            let partition = partition_at(after.as_deref().unwrap_or_default()).number();
            tracing::error!(reason, partition, "the scrub skips records that cannot be read");
        }
        sleep(CORRUPTION_PAUSE).await;
        match beyond(after.as_deref()) {
            Some(next) => *after = Some(next.into()),
            None => break,
        }
    }
}

/// Reads a page, and waits for a disk whose reads fail.
async fn look<T: Store>(
    replica: &Replica<T>,
    keyspace: Keyspace,
    after: Option<&[u8]>,
    clock: &Clock,
) -> Result<Looked, StoreError> {
    let mut tries = 1;
    loop {
        let after = after.map(Vec::from);
        let long_ago = clock.long_ago();
        let looked =
            replica.read(move |contents| Looked::at(contents, keyspace, after.as_deref(), long_ago)).await;
        if looked.is_ok() || tries == TRIES_MAX {
            return looked;
        }
        tries += 1;
        sleep(ERROR_PAUSE).await;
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

    use dkvs_core::causal::record::Body;
    use dkvs_fake_disk::Disk;
    use dkvs_net::Lease;
    use tokio::task::spawn_local;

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
            pass(&life.replica, Position::default(), &Clock::new(Arc::new(|| 1_000), 1_000), 4 << 20).await;
            assert_eq!(start.elapsed().as_secs_f64().round(), 4.0);
        });
    }

    /// A pass takes 100 s.
    #[test]
    fn a_pass_goes_on_after_a_stop_and_after_a_crash() {
        play(async {
            for (is_clean, seconds) in [(true, 30), (false, 70)] {
                let disk = Disk::new(1);
                let life = open_with(&disk, |config| config.change_bytes_max = 1 << 30).await;
                for number in 0..1_000 {
                    let write = client_write(number, Body::Value(vec![0; 10_000].into()));
                    life.put(&number.to_string().into(), write, PUT, &Lease::unlimited()).unwrap();
                }
                life.all_done(true).await.unwrap();
                drop(life);
                let passes = Rc::new(Cell::new(0));
                for _ in 0..120_u64.div_ceil(seconds) {
                    let life = open(&disk).await;
                    let clock = Rc::new(Clock::new(Arc::new(|| 1_000), 1_000));
                    let scrub =
                        run(life.replica.clone(), clock, 100_000, Duration::from_secs(3_600), passes.clone());
                    let _ = tokio::time::timeout(Duration::from_secs(seconds), scrub).await;
                    if is_clean {
                        life.close().await.unwrap();
                    }
                }
                assert_eq!(passes.get(), 1, "clean: {is_clean}");
            }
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
