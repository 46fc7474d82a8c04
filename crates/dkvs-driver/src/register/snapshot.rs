//! The copy of a register that a transaction gets.

use dkvs_commands::transaction::{AttemptPages, WorkingCopy};
use dkvs_commands::{Reply, Slot};
use dkvs_core::register::Value;
use dkvs_core::register::state::Reading;

use crate::error::Error;
use crate::register::unexpected;

/// What a transaction runs on: a register as of one version.
#[derive(Clone, Debug)]
pub struct RegisterSnapshot {
    /// The value and the time.
    pub slot: Slot,
    /// The version of the value.
    pub version: u64,
    /// The clock reading that the slot's time comes from. A bundle needs it, because its transactions expire its keys.
    pub clock: Reading,
    /// Whether the register is a bundle.
    pub is_bundle: bool,
}

impl RegisterSnapshot {
    /// Begins an attempt on the snapshot.
    #[must_use]
    pub fn working_copy<'a>(&self, pages: &'a AttemptPages) -> WorkingCopy<'a> {
        if self.is_bundle {
            WorkingCopy::of_bundle(self.slot.value.clone(), self.clock, pages)
        } else {
            WorkingCopy::of_register(self.slot.clone(), pages)
        }
    }
}

/// The value and the time in an owner's reply.
pub fn with_clock(reply: Reply) -> Result<(Option<Value>, Reading), Error> {
    if let Reply::Clocked(read) = reply {
        return Ok((read.value, read.clock));
    }
    let Reply::Timed(value, now) = reply else { return Err(unexpected(&reply)) };
    Ok((value, Reading::anonymous(now)))
}
