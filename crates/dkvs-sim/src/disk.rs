//! The disk of a simulated server: a [fake disk](dkvs_fake_disk) whose records the checkers can read.

mod pages;
mod recording;
mod registers;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_fake_disk::{DiskConditions, Tree};
use dkvs_replica::{Kept, StoredRecord};
use dkvs_storage::Keyspace;
use rand::RngExt;
use rand::rngs::StdRng;

use self::recording::Recording;
use crate::history::{DiskCensus, Micros};
use crate::names::name_of;
use crate::plan::{DISK_FREE_BYTES_MIN, KEY_PREFIX};
use crate::recorder::Recorder;
use crate::trace::Trace;

/// A copy of a disk, to be put back later.
#[derive(Clone, Debug)]
pub struct Copy {
    tree: Tree,
    /// The time of the copy.
    pub at: Micros,
    /// What a snapshot keeps beyond the data. `None` for a copy of the files.
    marks: Option<Marks>,
}

/// What tells a starting server about the past of its directory.
#[derive(Clone, Copy, Debug)]
struct Marks {
    is_clean: bool,
    is_copy: bool,
}

impl Copy {
    /// Whether a server that starts on this copy can tell that it is one.
    pub(crate) fn is_evident(&self) -> bool {
        self.marks.is_none()
    }
}

/// The disk of a server. Clones are the same disk.
#[derive(Clone, Debug)]
pub struct Disk(dkvs_fake_disk::Disk);

impl Deref for Disk {
    type Target = dkvs_fake_disk::Disk;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Disk {
    /// Creates an empty, unused disk for the server with this number.
    #[must_use]
    pub fn new(
        server: u16,
        flush_interval: Duration,
        random: StdRng,
        recorder: Arc<Recorder>,
        trace: Arc<Trace>,
    ) -> Self {
        let recording = Recording { server: ServerIndex::new(server), recorder, trace };
        Self(dkvs_fake_disk::Disk::observed(flush_interval, random, Arc::new(recording)))
    }

    /// Marks the last stop as clean.
    pub fn mark_clean(&self) {
        self.lock().is_clean = true;
    }

    /// Whether the server takes no more writes until its next start.
    #[must_use]
    pub fn is_poisoned(&self) -> bool {
        self.lock().poison.is_some()
    }

    /// Copies the disk, as a backup would.
    #[must_use]
    pub fn copy(&self, at: Micros) -> Copy {
        Copy { tree: self.lock().visible.clone(), at, marks: None }
    }

    /// Takes a snapshot of the disk, as a volume manager would. It keeps even the mark of a clean stop.
    pub(crate) fn snapshot(&self, at: Micros) -> Copy {
        let platter = self.lock();
        let marks = Marks { is_clean: platter.is_clean, is_copy: platter.is_copy };
        Copy { tree: platter.visible.clone(), at, marks: Some(marks) }
    }

    /// Puts an older copy on the disk of a stopped server.
    pub fn restore(&self, copy: &Copy) {
        self.0.restore(copy.tree.clone());
        if let Some(Marks { is_clean, is_copy }) = copy.marks {
            let mut platter = self.lock();
            platter.is_clean = is_clean;
            platter.is_copy = is_copy;
        }
    }

    /// Whether a starting server could prove that its directory is no copy.
    #[must_use]
    pub fn is_original(&self) -> bool {
        !self.lock().is_copy
    }

    /// Notes that a server has started. From now on its directory is the original.
    pub fn mark_running(&self) {
        self.lock().is_copy = false;
    }

    /// Flips bits in a record of a client's key, or of the key `only`. Returns the key; `None` if there is no
    /// such record.
    #[must_use]
    pub fn flip_record(&self, only: Option<&str>) -> Option<Bytes> {
        let mut platter = self.lock();
        // Leave out initial pairs. This server may have the only copy.
        let is_elsewhere = |place: &Bytes, value: &Bytes| {
            dkvs_replica::decode_entry(place, value).is_some_and(|StoredRecord { record, .. }| {
                record.siblings().iter().all(|sibling| !sibling.dot.actor.is_initial())
            })
        };
        let is_wanted =
            |key: &[u8]| only.map_or(name_of(key).starts_with(KEY_PREFIX), |only| name_of(key) == only);
        let is_clients = |((keyspace, place), value): &(&(Keyspace, Bytes), &Bytes)| {
            *keyspace == Keyspace::Records && is_wanted(&place[2..]) && is_elsewhere(place, value)
        };
        let keys: Vec<_> =
            platter.visible.iter().filter(is_clients).map(|(place, _)| place.clone()).collect();
        if keys.is_empty() {
            return None;
        }
        let place = keys[platter.random.random_range(0..keys.len())].clone();
        platter.flip(&place);
        Some(place.1.slice(2..))
    }

    /// Returns all readable records, and the keys of corrupt ones.
    #[must_use]
    pub fn census(&self) -> (DiskCensus, Vec<String>) {
        let (mut records, mut damaged) = (DiskCensus::new(), Vec::new());
        for ((keyspace, store_key), value) in &self.lock().visible {
            if *keyspace != Keyspace::Records {
                continue;
            }
            match dkvs_replica::decode_entry(store_key, value) {
                Some(StoredRecord { key, record, .. }) => _ = records.insert(name_of(&key), record),
                None => damaged.push(name_of(&store_key[2.min(store_key.len())..])),
            }
        }
        (records, damaged)
    }

    /// Returns the hints on the disk. Only keys of this run's clients count.
    #[must_use]
    pub fn kept(&self) -> Vec<Kept> {
        let platter = self.lock();
        let entries = platter.visible.iter().filter(|((keyspace, _), _)| *keyspace == Keyspace::Hints);
        let kept = entries.filter_map(|((_, place), value)| dkvs_replica::decode_kept(place, value));
        kept.filter(|kept| name_of(&kept.key).starts_with(KEY_PREFIX)).collect()
    }

    /// Whether the disk may delay its server's reads or writes now.
    #[must_use]
    pub fn is_hindered(&self) -> bool {
        self.lock().conditions != DiskConditions::healthy()
    }

    /// Whether there is too little space even for background writes, such as hints.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.lock().conditions.free < DISK_FREE_BYTES_MIN / 4
    }

    /// Returns the size of all records in bytes.
    #[must_use]
    pub fn record_bytes(&self) -> u64 {
        let platter = self.lock();
        let records = platter.visible.iter().filter(|((keyspace, _), _)| *keyspace == Keyspace::Records);
        records.map(|((_, place), value)| (place.len() + value.len()) as u64).sum()
    }

    /// The time since which the server takes no more writes; `None` if it does.
    #[must_use]
    pub fn poisoned_at(&self) -> Option<Micros> {
        self.lock().poison.as_ref().map(|(_, at)| *at)
    }
}
