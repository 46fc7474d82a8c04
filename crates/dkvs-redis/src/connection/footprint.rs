//! Decides which commands of a pipeline may run concurrently.
//!
//! Commands on the same key keep their order. That includes reads: if two went out as separate requests, the later one
//! could see the older value.

use std::hash::BuildHasher;

use bytes::Bytes;
use rustc_hash::FxBuildHasher;
use smallvec::SmallVec;

use crate::commands::spec::{Access, Spec};

/// A command with more keys than this waits for all others, because comparing the keys would take too long.
const KEYS_MAX: usize = 16;

/// The keys that a command touches, and how.
pub(crate) struct Footprint {
    access: Access,
    /// Hashes of the keys. A collision only makes a command wait for another of its own connection, so an unkeyed hash
    /// is safe.
    keys: SmallVec<[u64; 2]>,
    /// The [generation](crate::keyspace::quorum::Reads::generation) in which the command starts. Reads of a key in the
    /// same generation share one result, so they cannot be reordered. `None` for a multi-key command, which issues its
    /// reads later.
    generation: Option<u64>,
}

impl Footprint {
    pub(crate) fn new(spec: &Spec, access: Access, arguments: &[Bytes]) -> Self {
        let is_multi_key = usize::try_from(spec.keys.last) != Ok(spec.keys.first);
        let generation = if is_multi_key { None } else { Some(0) };
        Self { generation, ..Self::of(access, spec.keys.of(arguments)) }
    }

    pub(crate) fn of<'a>(access: Access, keys: impl IntoIterator<Item = &'a Bytes>) -> Self {
        let hash = |key| FxBuildHasher.hash_one(key);
        let keys: SmallVec<_> = keys.into_iter().take(KEYS_MAX + 1).map(hash).collect();
        let access = if keys.len() > KEYS_MAX { Access::All } else { access };
        Self { access, keys, generation: None }
    }

    /// Lets a command on one register join the transactions of its key, instead of waiting for them.
    pub(crate) fn join(&mut self) {
        if self.access == Access::Change && self.keys.len() == 1 {
            self.access = Access::Replace;
        }
    }

    /// Whether the command has joined the transactions of its key. Meaningful only for a command on registers.
    pub(crate) fn has_joined(&self) -> bool {
        self.access == Access::Replace
    }

    pub(crate) fn has_one_key(&self) -> bool {
        self.keys.len() == 1
    }

    pub(crate) fn has_keys_of(&self, other: &Self) -> bool {
        self.keys == other.keys
    }

    pub(crate) fn shares_key(&self, other: &Self) -> bool {
        self.keys.iter().any(|key| other.keys.contains(key))
    }

    /// Whether the command keeps its order with all other commands, whatever their keys.
    pub(crate) fn is_exclusive(&self) -> bool {
        matches!(self.access, Access::All | Access::Publish)
    }

    /// Records the generation in which the command would start now.
    pub(crate) fn begin_in(&mut self, generation: u64) {
        self.generation = self.generation.map(|_| generation);
    }

    /// Whether a later command has to wait for this one.
    pub(crate) fn excludes(&self, later: &Self) -> bool {
        match (self.access, later.access) {
            (Access::Replace, Access::Replace) | (Access::Publish, Access::Publish) => false,
            (Access::All | Access::Publish, _) | (_, Access::All | Access::Publish) => true,
            (Access::Read, Access::Read)
                if self.generation.is_some() && self.generation == later.generation =>
            {
                false
            }
            (
                Access::Read | Access::Replace | Access::Change,
                Access::Read | Access::Replace | Access::Change,
            ) => self.shares_key(later),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table::COMMANDS;

    fn read(command: &'static str, generation: u64) -> Footprint {
        let arguments: Vec<Bytes> = command.split(' ').map(Bytes::from).collect();
        let spec = COMMANDS.iter().find(|spec| spec.name == arguments[0]).unwrap();
        let mut footprint = Footprint::new(spec, Access::Read, &arguments);
        footprint.begin_in(generation);
        footprint
    }

    #[test]
    fn reads_of_one_key_run_side_by_side_only_if_they_share_their_result() {
        assert!(!read("get a", 1).excludes(&read("ttl a", 1)));
        assert!(!read("get a", 1).excludes(&read("get b", 2)));
        assert!(!read("mget a b", 1).excludes(&read("mget c d", 1)));
        assert!(read("get a", 1).excludes(&read("get a", 2)));
        assert!(read("mget b a", 1).excludes(&read("get a", 1)));
        assert!(read("exists a", 1).excludes(&read("mget a", 1)));
    }
}
