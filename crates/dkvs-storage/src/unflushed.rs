//! The keys that the WAL has and the engine (the LSM trees) still lacks, as a Bloom filter for each segment of the WAL.
//!
//! The memtables belong to the follower thread, so a caller cannot consult them. For a key that is in no filter, the
//! engine alone has the answer, and the caller can [read it at once](crate::Store::get_now).

use std::collections::VecDeque;

use crate::Keyspace;
use crate::memtable::Memtable;
use crate::table::filter::{self, KeyHash};

/// A filter has space for one key per this many bytes of its segment. More keys only raise its false positive rate.
const BYTES_PER_KEY: u64 = 128;
const KEYS_MIN: usize = 1 << 10;
const KEYS_MAX: usize = 1 << 24;

pub(crate) struct UnflushedKeys {
    active: Vec<u8>,
    /// The filters of the full segments, oldest first, each with the number of the first commit after its segment.
    full: VecDeque<(u64, Vec<u8>)>,
}

impl UnflushedKeys {
    pub(crate) fn new(segment_len_max: u64) -> Self {
        let keys = usize::try_from(segment_len_max / BYTES_PER_KEY).unwrap_or(KEYS_MAX);
        Self { active: filter::new(keys.clamp(KEYS_MIN, KEYS_MAX)), full: VecDeque::new() }
    }

    pub(crate) fn add(&mut self, key: &[u8]) {
        filter::insert(&mut self.active, KeyHash::of(key));
    }

    pub(crate) fn add_all(&mut self, memtable: &Memtable) {
        let writes = Keyspace::ALL.into_iter().flat_map(|keyspace| memtable.after(keyspace, None));
        for (key, _) in writes {
            self.add(key);
        }
    }

    pub(crate) fn end_segment(&mut self, next_commit: u64) {
        let empty = vec![0; self.active.len()];
        self.full.push_back((next_commit, std::mem::replace(&mut self.active, empty)));
    }

    /// Drops the filters of the segments whose commits all come before `next_commit`.
    pub(crate) fn flushed(&mut self, next_commit: u64) {
        self.full.retain(|(end, _)| *end > next_commit);
    }

    pub(crate) fn may_have(&self, key: &[u8]) -> bool {
        let hash = KeyHash::of(key);
        self.full.iter().map(|(_, keys)| keys).chain([&self.active]).any(|keys| filter::may_have(keys, hash))
    }
}
