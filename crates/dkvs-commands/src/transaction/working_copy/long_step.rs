//! Tells when a transaction must become a long step, and keeps a long one within its memory.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::WorkingCopy;
use crate::error::CommandError;

#[doc(hidden)]
impl WorkingCopy<'_> {
    /// Whether a transaction that is too large for this run may go on as a long step.
    #[must_use]
    pub fn may_become_long(&self) -> bool {
        self.tree.commands_max().is_some()
    }

    /// Whether it runs as one.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.tree.long_run().is_some()
    }

    /// In a long step, the flag with which another thread ends it.
    #[must_use]
    pub fn cancellation(&self) -> Option<Arc<AtomicBool>> {
        Some(self.tree.long_run()?.cancellation().clone())
    }

    /// The limit of a value that a command holds in one piece, given that in a short run.
    pub(in crate::transaction) fn flat_len_max(&self, short: usize) -> usize {
        self.tree.long_run().map_or(short, |run| run.value_len_max)
    }

    /// Comes before each command. Afterwards no key may be touched any more, so the command must look up its own.
    pub(super) fn begin_command(&mut self) -> Result<(), CommandError> {
        self.command_count += 1;
        if self.tree.commands_max().is_some_and(|max| self.command_count > max) {
            return Err(CommandError::ChangeTooLarge);
        }
        let Some(long_run) = self.tree.long_run() else { return self.drop_replaced_pages() };
        if long_run.is_over() {
            return Err(CommandError::TooMuchWork);
        }
        if self.growth.has_set {
            long_run.effect.set(self.growth.effect());
        }
        self.drop_replaced_pages()?;
        let has_many_keys = self.contents.touched.len() > long_run.limits.touched_keys_max
            || self.totals.written_len > long_run.limits.change_len_max();
        if self.is_bundle && has_many_keys {
            self.write_directory()?;
            self.contents.touched.clear();
        }
        Ok(())
    }
}
