//! Enforces the limits of an attempt on its transactions, and defines the limits of procedures such as scripts.
//!
//! A limit that is exceeded is only reported. The front end decides whether the transaction then runs again as a *long
//! step*, which has higher limits.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::WorkingCopy;
use crate::error::CommandError;
use crate::tree::SizeLimits;

/// The limits of the front end's own work on a working copy, such as a script. The front end sets and applies them.
#[derive(Clone, Copy, Debug)]
pub struct ProcedureLimits {
    /// The keys in the reply to `KEYS`.
    pub listed_keys_max: usize,
    /// The bytes that `BITOP` combines.
    pub bitop_len_max: usize,
    /// The bytes of all messages that a script publishes.
    pub messages_len_max: usize,
    /// The bytes of an attempt's events and other notes.
    pub journal_len_max: usize,
    /// The memory of a script, in bytes.
    pub script_memory_max: usize,
    /// Whether a script's work on data earns it further instructions and memory.
    pub renews_script_limits: bool,
}

impl ProcedureLimits {
    pub(super) const NONE: Self = Self {
        listed_keys_max: usize::MAX,
        bitop_len_max: usize::MAX,
        messages_len_max: usize::MAX,
        journal_len_max: usize::MAX,
        script_memory_max: usize::MAX,
        renews_script_limits: false,
    };
}

impl<'a> WorkingCopy<'a> {
    /// The flag with which another thread ends the attempt, if one can.
    #[must_use]
    pub fn cancellation(&self) -> Option<Arc<AtomicBool>> {
        self.tree.source().cancellation().cloned()
    }

    pub(in crate::transaction) fn limits(&self) -> &'a SizeLimits {
        self.tree.limits()
    }

    /// Checks the limits before each command. It may clear the map of touched keys, so the command must look up its
    /// keys afterwards.
    pub(super) fn begin_command(&mut self) -> Result<(), CommandError> {
        let limits = self.limits();
        let source = self.tree.source();
        self.command_count += 1;
        if self.command_count > limits.commands_max {
            return Err(CommandError::ChangeTooLarge);
        }
        if source.has_ended() {
            return Err(CommandError::TooMuchWork);
        }
        if self.growth.has_set
            && let Some(upload_effect) = source.upload_effect()
        {
            upload_effect.set(self.growth.effect());
        }
        self.drop_replaced_pages()?;
        let has_many_keys = self.contents.touched.len() > limits.touched_keys_max
            || self.totals.written_len > limits.touched_len_max;
        if self.is_bundle && has_many_keys {
            self.write_directory()?;
            // After a page miss the keys may be unwritten, and some belong to earlier transactions.
            if !self.has_missed() {
                self.contents.touched.clear();
            }
        }
        Ok(())
    }
}
