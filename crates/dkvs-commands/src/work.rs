//! Counts the work of a command, so that a long one leaves the event loop before it holds up other keys.
//!
//! The unit is a byte of cached pages. The pager counts the pages that are read and made. A command pays here for all
//! that those do not show: arguments, counts, patterns, sorting and flat values. It pays first, and stops if refused.

use dkvs_core::register::{ELEMENT_LEN_MAX, VALUE_LEN_MAX};

use crate::error::CommandError;
use crate::tree::{Pager, RunLimits};

/// The work of looking up, drawing or sorting one element.
const ELEMENT_WORK: usize = 128;

/// Where a command pays. Without a pager, all work is allowed.
#[derive(Clone, Copy)]
pub(crate) struct WorkBudget<'a>(pub(crate) Option<&'a Pager<'a>>);

impl<'a> WorkBudget<'a> {
    pub(crate) fn run_limits(self) -> &'a RunLimits {
        self.0.map_or(&RunLimits::SHORT, |pager| &pager.run_limits)
    }

    /// The longest element that a command may add.
    pub(crate) fn element_len_max(self) -> usize {
        if self.0.is_some_and(|pager| pager.has_long_values) { ELEMENT_LEN_MAX } else { VALUE_LEN_MAX }
    }

    /// Pays for going through so many bytes.
    pub(crate) fn spend_bytes(self, len: usize) -> Result<(), CommandError> {
        let Some(pager) = self.0 else { return Ok(()) };
        pager.spend(len);
        // A command that only lacks pages goes on, to find the others that it lacks.
        if pager.is_stopped() {
            pager.check()?;
        }
        Ok(())
    }

    /// Pays for copying so many bytes in one piece, which is much faster.
    pub(crate) fn spend_copy(self, len: usize) -> Result<(), CommandError> {
        self.spend_bytes(len / 16)
    }

    /// Pays for handling so many elements one by one.
    pub(crate) fn spend_elements(self, count: usize) -> Result<(), CommandError> {
        self.spend_bytes(count.saturating_mul(ELEMENT_WORK))
    }
}
