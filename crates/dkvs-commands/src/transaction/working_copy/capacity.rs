//! Reserves the last part of a bundle's capacity for the job-queue workers that empty it.
//!
//! A job often grows before it ends: it gets a lock, a time and a result. If producers could fill a bundle to its
//! limit, no job would end any more. So a transaction that frees nothing is refused earlier:
//!
//! | beyond | if it | because |
//! |---|---|---|
//! | 30 GiB | lengthens a list | most producers do that, and their workers may record a job only after its pop |
//! | 31 GiB | lengthens a sorted set, adds to a stream, or makes a string or hash without an expiry | the other producers do that |
//! | 32 GiB | grows the bundle at all | the proposer has this limit for each register |
//!
//! Each collection in a bundle has the same reserves within its own limit: they begin at 960 MiB and at 992 MiB.

use dkvs_core::register::{Kind, Value};
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::Descriptor;

use super::WorkingCopy;
use crate::command::Command;
use crate::error::CommandError;

/// A bundle has two *reserves*, the last two GiB in the table above. Each is the limit divided by this.
const RESERVE_DIVISOR: usize = 32;

/// What the present transaction does to the size.
#[derive(Clone)]
pub(super) struct Growth {
    /// How many reserves still fit the bundle's free space.
    reserves_left: usize,
    /// The limit of each collection, if it is in a bundle whose own limit is higher.
    collection_len_max: Option<usize>,
    /// Set once the transaction has done something that the bundle or a collection is too full for.
    refusal: Option<CommandError>,
    frees: bool,
    /// The bytes of the values that the transaction has replaced, and of the new values.
    len_before: usize,
    len_after: usize,
    /// Whether a command has written a key.
    pub(super) has_set: bool,
}

impl Growth {
    pub(super) fn new(len: usize, len_max: usize, collection_len_max: Option<usize>) -> Self {
        Self {
            reserves_left: reserves_left(len, len_max),
            collection_len_max: collection_len_max.filter(|collection| *collection < len_max),
            refusal: None,
            frees: false,
            len_before: 0,
            len_after: 0,
            has_set: false,
        }
    }

    pub(super) fn reset(&mut self) {
        self.refusal = None;
        self.frees = false;
        self.len_before = 0;
        self.len_after = 0;
        self.has_set = false;
    }

    pub(super) fn note(&mut self, before: Option<&Value>, after: Option<&Value>) {
        let len_before = before.map(Descriptor::flat_len_of);
        let len_after = after.map(Descriptor::flat_len_of);
        let change = len_after.cmp(&len_before);
        self.len_before = self.len_before.saturating_add(len_before.unwrap_or(0));
        self.len_after = self.len_after.saturating_add(len_after.unwrap_or(0));
        self.has_set = true;
        self.frees |= change.is_lt();
        let Some(after) = after else { return };
        let reserves = match after.kind.shown() {
            Kind::LIST if change.is_gt() => 2,
            Kind::SORTED_SET if change.is_gt() => 1,
            Kind::STRING | Kind::HASH if before.is_none() && after.expires.is_none() => 1,
            _ => return,
        };
        self.require(reserves, len_before.unwrap_or(0));
    }

    /// Records a command that has changed a key to this value. The growth of a stream does not identify a producer,
    /// because pending entries lengthen it too. So this looks for `XADD`.
    pub(super) fn note_change(&mut self, command: &Command, value: Option<&Value>) {
        if matches!(command, Command::Collection(it) if it.adds_entry()) {
            self.require(1, value.map_or(0, Descriptor::flat_len_of));
        }
    }

    /// Records new work for a key of `len` bytes, which must leave this many reserves.
    fn require(&mut self, reserves: usize, len: usize) {
        if self.reserves_left < reserves {
            self.refusal = Some(CommandError::BundleFull);
        } else if self.collection_len_max.is_some_and(|len_max| reserves_left(len, len_max) < reserves) {
            self.refusal = Some(CommandError::CollectionFull);
        }
    }

    fn check(&self) -> Result<(), CommandError> {
        self.refusal.filter(|_| !self.frees).map_or(Ok(()), Err)
    }

    pub(super) fn note_flush(&mut self, len: usize) {
        self.frees = true;
        self.len_before = self.len_before.saturating_add(len);
    }

    /// A rough [`WorkingCopy::effect`], which needs no list of the keys.
    pub(super) fn effect(&self) -> Effect {
        if self.len_after <= self.len_before {
            Effect::Removal
        } else if self.frees {
            Effect::Job
        } else {
            Effect::Put
        }
    }
}

fn reserves_left(len: usize, len_max: usize) -> usize {
    len_max.saturating_sub(len) / (len_max / RESERVE_DIVISOR).max(1)
}

impl WorkingCopy<'_> {
    /// Checks, at the end of a transaction, that the bundle and its collections have the capacity for it.
    ///
    /// # Errors
    /// If one of them is too full for it. The caller must then [roll back](Self::roll_back).
    pub fn check_capacity(&self) -> Result<(), CommandError> {
        self.growth.check()
    }
}

#[cfg(test)]
mod tests {
    use dkvs_proto::page::{Child, PageIds};

    use super::*;

    const MIB: usize = 1 << 20;

    fn collection(kind: Kind, len: usize) -> Value {
        let root = Child { key: 0, id: PageIds::default().next(2), count: 1, len };
        Value { kind, bytes: Descriptor::for_bundle(root, 0).encode(), expires: None }
    }

    #[test]
    fn a_nearly_full_collection_in_a_roomy_bundle_refuses_producers_and_serves_workers() {
        let full = Err(CommandError::CollectionFull);
        for (kind, mib, expected) in [
            (Kind::LIST, 959, Ok(())),
            (Kind::LIST, 961, full),
            (Kind::SORTED_SET, 991, Ok(())),
            (Kind::SORTED_SET, 993, full),
            (Kind::HASH, 1_023, Ok(())),
        ] {
            let mut growth = Growth::new(mib * MIB, (32 << 10) * MIB, Some(1_024 * MIB));
            growth.note(Some(&collection(kind, mib * MIB)), Some(&collection(kind, mib * MIB + 100)));
            assert_eq!(growth.check(), expected, "{kind:?} of {mib} MiB");
            // A worker's move takes its job from another key.
            growth.note(Some(&collection(Kind::LIST, MIB)), Some(&collection(Kind::LIST, MIB - 100)));
            assert_eq!(growth.check(), Ok(()));
        }
    }
}
