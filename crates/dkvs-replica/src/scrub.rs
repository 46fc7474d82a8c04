//! The scrub: a slow, repeating scan of all records and registers for corruption.
//!
//! A copy that nobody reads can rot unnoticed until the other copies are gone too. The scrub bypasses the cache and
//! verifies checksums while a repair is still possible. It also finds expired values and tombstones that are missing
//! from their indexes. The B-tree of a large collection is verified by a *sweep* (its garbage collection), which the
//! scrub asks for.
//!
//! A pass over a large disk takes weeks, so a restart resumes from the saved position. It reads the entries in batches,
//! which this file calls *pages*.
//!
//! If the engine has lost even the key of a record, anti-entropy compares the whole partition.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::position::Partition;
use dkvs_storage::{Contents, ScanLimit, StoreError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::disk::note::{self, read_note};
use crate::disk::scan::{self, Corrupt, beyond};
use crate::disk::{key_at, partition_at, start_of};
use crate::kind::{RecordKind, Scrubbed};
use crate::replica::Replica;
use crate::throttle::{PIECE_LEN, Pace};

const PAGE: ScanLimit = ScanLimit { entries_max: 256, bytes_max: 64 << 10 };

/// Short entries cost CPU time rather than reads, so the rate limit charges each as at least `ENTRY_LEN_MIN` bytes.
/// That minimum is lowered if it would allow fewer than `ENTRIES_PER_S_MIN` entries per second.
const ENTRY_LEN_MIN: usize = 2 << 10;
const ENTRIES_PER_S_MIN: u64 = 2_048;

/// Pauses after a failed read and after a corrupt page.
const ERROR_PAUSE: Duration = Duration::from_secs(1);
const CORRUPTION_PAUSE: Duration = Duration::from_millis(2);

/// How often the read of a page may fail before the scrub skips its partition.
const TRIES_MAX: u32 = 60;

/// How often the position is saved. A crash repeats up to this much of the scrub, and a clean stop repeats one page.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

const NOTE: &[u8] = b"scrub";

/// How far the present pass has come.
#[derive(Clone, Default, Serialize, Deserialize)]
struct ScrubPosition {
    /// An index into [`RecordKind::ALL`].
    kind: u8,
    /// The last storage key that was checked.
    after: Option<Vec<u8>>,
}

/// The findings on one page.
struct ScrubbedPage {
    last: Option<Bytes>,
    entries: usize,
    bytes: usize,
    /// Why the page ends early, and the partitions that cannot be read.
    unreadable_gap: Option<(Corrupt, RangeInclusive<u16>)>,
    /// The storage keys of the entries with [`Scrubbed::Repair`].
    corrupt_keys: Vec<Bytes>,
    /// The storage keys of the entries with [`Scrubbed::Reclaim`].
    reclaimable: Vec<Bytes>,
    /// The storage keys of the entries with [`Scrubbed::Sweep`], and the size of each one's B-tree.
    paged: Vec<(Bytes, usize)>,
}

impl ScrubbedPage {
    fn read(
        contents: &dyn Contents,
        kind: RecordKind,
        after: Option<&[u8]>,
        long_ago: WallMs,
    ) -> Result<Self, StoreError> {
        let page = scan::page(contents, kind.keyspace(), after, PAGE)?;
        let gap = page.gap(contents, kind.keyspace(), after.unwrap_or_default())?;
        let mut scrubbed = Self {
            last: page.last().cloned(),
            entries: page.entries.len(),
            bytes: page.byte_len(),
            unreadable_gap: page.corruption.zip(gap),
            corrupt_keys: Vec::new(),
            reclaimable: Vec::new(),
            paged: Vec::new(),
        };
        for (storage_key, entry) in page.entries {
            match kind.schema().scrub(contents, &storage_key, entry, long_ago)? {
                Scrubbed::Nothing => {}
                Scrubbed::Repair => scrubbed.corrupt_keys.push(storage_key),
                Scrubbed::Reclaim => scrubbed.reclaimable.push(storage_key),
                Scrubbed::Sweep(len) => scrubbed.paged.push((storage_key, len)),
            }
        }
        Ok(scrubbed)
    }
}

/// Scans all entries at `bytes_per_s` (0 disables it), counts the pass in `passes`, and repeats after `pause`.
pub async fn run(replica: Rc<Replica>, bytes_per_s: u64, pause: Duration, passes: Rc<Cell<u64>>) {
    if bytes_per_s == 0 {
        return;
    }
    // If the saved position cannot be read, it is safe to start from the beginning.
    let saved = replica.read(|contents| read_note(contents, NOTE, Some)).await;
    let mut position: ScrubPosition = saved.ok().flatten().unwrap_or_default();
    loop {
        let next_kind = position.kind.saturating_add(1);
        let is_last = usize::from(next_kind) >= RecordKind::ALL.len();
        pass(&replica, position, bytes_per_s).await;
        position = ScrubPosition { kind: if is_last { 0 } else { next_kind }, after: None };
        replica.note_at_close(NOTE, note::encode(&position));
        if is_last {
            passes.set(passes.get() + 1);
            sleep(pause).await;
        }
    }
}

/// Scans the remaining entries of one kind.
async fn pass(replica: &Rc<Replica>, mut position: ScrubPosition, bytes_per_s: u64) {
    let Some(&kind) = RecordKind::ALL.get(usize::from(position.kind)) else { return };
    let pace = Pace::new(bytes_per_s);
    let entry_len_min =
        usize::try_from(bytes_per_s / ENTRIES_PER_S_MIN).unwrap_or(usize::MAX).min(ENTRY_LEN_MIN);
    let mut saved_at = Instant::now();
    // Consecutive unreadable partitions are logged once.
    let mut is_logged = false;
    loop {
        replica.note_at_close(NOTE, note::encode(&position));
        if saved_at.elapsed() >= SAVE_INTERVAL && replica.note(NOTE, &position).is_ok() {
            saved_at = Instant::now();
        }
        let after = &mut position.after;
        let reason = match read_page(replica, kind, after.as_deref()).await {
            Ok(ScrubbedPage { last: None, unreadable_gap: None, .. }) => break,
            Ok(ScrubbedPage { last, entries, bytes, unreadable_gap, corrupt_keys, reclaimable, paged }) => {
                is_logged &= last.is_none();
                *after = last.map(Vec::from).or(after.take());
                for storage_key in &corrupt_keys {
                    replica.handle_corrupt(kind, storage_key);
                }
                for storage_keys in reclaimable.chunks(PIECE_LEN) {
                    replica.keep_up(storage_keys.len(), None, reclaim(replica, storage_keys)).await;
                }
                for (storage_key, len) in paged {
                    pace.spend(len).await;
                    replica.ask_for_sweep(&key_at(&storage_key).unwrap_or_default());
                }
                pace.spend(bytes.max(entries * entry_len_min)).await;
                let Some((Corrupt(reason), gap)) = unreadable_gap else { continue };
                // Skip the unreadable partitions, and have their Merkle leaves rebuilt, so that anti-entropy repairs
                // them.
                *after = Some(start_of(Partition::new(*gap.end())).into());
                for partition in gap {
                    replica.invalidate(kind, Partition::new(partition));
                }
                reason
            }
            Err(error) => error.to_string(),
        };
        if !std::mem::replace(&mut is_logged, true) {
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

/// Reads a page, and retries with pauses while the disk's reads fail.
async fn read_page(
    replica: &Replica,
    kind: RecordKind,
    after: Option<&[u8]>,
) -> Result<ScrubbedPage, StoreError> {
    let mut tries = 1;
    loop {
        let after = after.map(Vec::from);
        let long_ago = replica.clock.long_ago();
        let page = replica
            .read(move |contents| ScrubbedPage::read(contents, kind, after.as_deref(), long_ago))
            .await;
        if page.is_ok() || tries == TRIES_MAX {
            return page;
        }
        tries += 1;
        sleep(ERROR_PAUSE).await;
    }
}

async fn reclaim(replica: &Rc<Replica>, storage_keys: &[Bytes]) {
    for key in storage_keys.iter().filter_map(key_at) {
        if let Err(error) = replica.load(&key).await.and_then(|()| replica.reclaim(&key)) {
            tracing::debug!(%error, "cannot free the space of an expired value now");
        }
    }
}

#[cfg(test)]
mod tests {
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
            pass(&life.replica, ScrubPosition::default(), 4 << 20).await;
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
                    let scrub =
                        run(life.replica.clone(), 100_000, Duration::from_secs(3_600), passes.clone());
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

                let passes = Rc::new(Cell::new(0));
                let pause = Duration::from_secs(1);
                let scrub = run(life.replica.clone(), 1 << 20, pause, passes.clone());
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
