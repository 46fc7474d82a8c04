//! The writes of a connection that some owners may not have yet.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use dkvs_core::keyspace::{Keyspace, RegisterName};
use smallvec::SmallVec;

/// How many writes of quorum keys `WAIT` can recheck. For older writes it uses the acknowledgements that they had at
/// the time.
const KEYS_MAX: usize = 64;

/// The bytes of the names of changed registers. They suffice for 500 short keys.
const REGISTERS_LEN_MAX: usize = 48 << 10;

/// The bytes that a register's name takes beside its key.
const NAME_OVERHEAD_LEN: usize = 64;

/// A copy of a key, because a slice would pin the whole request buffer.
pub(crate) type WrittenKey = SmallVec<[u8; 32]>;

#[derive(Default)]
pub(crate) struct RecentWrites {
    /// The keys, and the number of owners that had acknowledged when the write was answered.
    pub(crate) keys: VecDeque<(WrittenKey, usize)>,
    /// The lowest such count among the writes dropped from `keys`.
    pub(crate) fewest_before: Option<usize>,
    pub(crate) registers: ChangedRegisters,
}

/// The registers and bundles that a connection has changed. A majority of the owners holds each such write.
#[derive(Default)]
pub(crate) struct ChangedRegisters {
    names: BTreeSet<RegisterName>,
    len: usize,
    /// Set once the names have exceeded their limit. The others then tell nothing more, so none is kept.
    has_overflowed: bool,
}

impl RecentWrites {
    pub(super) fn add(&mut self, key: &[u8], acked: usize) {
        self.keys.push_back((WrittenKey::from_slice(key), acked));
        if self.keys.len() > KEYS_MAX
            && let Some((_, acked)) = self.keys.pop_front()
        {
            self.add_unnamed(acked);
        }
    }

    /// Counts writes whose keys are not kept.
    pub(crate) fn add_unnamed(&mut self, acked: usize) {
        self.fewest_before = Some(self.fewest_before.map_or(acked, |fewest| fewest.min(acked)));
    }
}

impl ChangedRegisters {
    /// `None` if they were too many.
    pub(crate) fn names(&self) -> Option<Vec<RegisterName>> {
        (!self.has_overflowed).then(|| self.names.iter().cloned().collect())
    }

    /// Forgets a register whose changes all owners hold.
    pub(crate) fn remove(&mut self, name: &RegisterName) {
        if self.names.remove(name) {
            self.len -= NAME_OVERHEAD_LEN + name.key.len();
        }
    }

    pub(super) fn add(&mut self, db: u8, key: &[u8]) {
        if self.has_overflowed {
            return;
        }
        let bundle = Keyspace::stored(db).shared_register();
        let name = bundle.unwrap_or_else(|| RegisterName { db, key: Bytes::copy_from_slice(key) });
        let len = NAME_OVERHEAD_LEN + name.key.len();
        if self.names.insert(name) {
            self.len += len;
        }
        if self.len > REGISTERS_LEN_MAX {
            *self = Self { has_overflowed: true, ..Self::default() };
        }
    }
}
