//! The copy of a register that a [transaction](super) gets.

use dkvs_commands::transaction::{RunPages, WorkingCopy};
use dkvs_commands::tree::PageLimits;
use dkvs_commands::{Reply, Slot};
use dkvs_core::register::state::Reading;
use dkvs_core::register::{Kind, Value};
use dkvs_proto::page::Descriptor;

use crate::error::Error;
use crate::register::unexpected;

/// What a transaction runs on: a register as of one version.
#[derive(Clone, Debug)]
pub struct RegisterSnapshot {
    /// The value and the time.
    pub slot: Slot,
    /// The version of the value.
    pub version: u64,
    /// Whether the value was not read, but guessed from this client's last write. The time in `slot` is then only the
    /// client's own, so the caller must discard a run that has used it.
    pub is_guess: bool,
    /// The clock reading that the slot's time comes from. A bundle needs it, because its transactions expire its keys.
    pub clock: Reading,
    /// Whether the register is a bundle.
    pub is_bundle: bool,
}

impl RegisterSnapshot {
    /// Begins a run. `pages` is `None` in a cluster without pages, which has no bundles.
    #[must_use]
    pub fn working_copy<'a>(&self, pages: Option<&'a RunPages>) -> WorkingCopy<'a> {
        match pages {
            Some(pages) if self.is_bundle => {
                WorkingCopy::of_bundle(self.slot.value.clone(), self.clock, pages)
            }
            Some(_) | None => WorkingCopy::of_register(self.slot.clone(), pages),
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

