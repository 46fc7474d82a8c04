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

use dkvs_core::register::{Kind, Value};
use dkvs_proto::message::register::Effect;
use dkvs_proto::page::Descriptor;

use super::WorkingCopy;
use crate::command::Command;
use crate::error::CommandError;

/// A bundle has two *reserves*, the last two GiB in the table above. Each is the limit divided by this.
const RESERVE_DIVISOR: usize = 32;

/// What the present transaction does to the size.
pub(super) struct Growth {
    /// How many reserves still fit the bundle's free space.
    reserves_left: usize,
    /// Whether the transaction has done something that the bundle is too full for.
    adds_work: bool,
    frees: bool,
    /// The bytes of the values that the transaction has replaced, and of the new values.
    len_before: usize,
    len_after: usize,
    /// Whether a command has written a key.
    pub(super) has_set: bool,
}

impl Growth {
    pub(super) fn new(len: usize, len_max: usize) -> Self {
        let reserves_left = len_max.saturating_sub(len) / (len_max / RESERVE_DIVISOR).max(1);
        Self { reserves_left, adds_work: false, frees: false, len_before: 0, len_after: 0, has_set: false }
    }

    pub(super) fn reset(&mut self) {
        self.adds_work = false;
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
        self.adds_work |= after.is_some_and(|after| match after.kind.shown() {
            Kind::LIST => self.reserves_left < 2 && change.is_gt(),
            _ if self.reserves_left > 0 => false,
            Kind::SORTED_SET => change.is_gt(),
            Kind::STRING | Kind::HASH => before.is_none() && after.expires.is_none(),
            _ => false,
        });
    }

    /// Records a command that changes a key. The growth of a stream does not identify a producer, because pending
    /// entries lengthen it too. So this looks for `XADD`.
    pub(super) fn note_change(&mut self, command: &Command) {
        self.adds_work |=
            self.reserves_left == 0 && matches!(command, Command::Collection(it) if it.adds_entry());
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

impl WorkingCopy<'_> {
    /// Checks, at the end of a transaction, that the bundle has the capacity for it.
    ///
    /// # Errors
    /// If the bundle is too full for it. The caller must then [roll back](Self::roll_back).
    pub fn check_capacity(&self) -> Result<(), CommandError> {
        let Growth { adds_work, frees, .. } = self.growth;
        if adds_work && !frees { Err(CommandError::BundleFull) } else { Ok(()) }
    }
}
