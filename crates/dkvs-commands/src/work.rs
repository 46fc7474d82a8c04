//! Counts the work of a command, so that a long one leaves the event loop before it holds up other keys.
//!
//! The unit of work is one byte of cached pages. The *pager*, through which a command reads and makes B-tree pages,
//! counts those itself. A command is charged here for the work that pages do not reflect: arguments, counts, patterns,
//! sorting, and values that have no pages. It is charged before the work, and stops if the budget is exhausted.

use dkvs_core::register::{ELEMENT_LEN_MAX, VALUE_LEN_MAX};

use crate::error::CommandError;
use crate::tree::{Pager, SizeLimits};

/// The work of looking up, drawing or sorting one element.
const ELEMENT_WORK: usize = 128;

/// The budget to which a command's work is charged. Without a pager, all work is allowed.
#[derive(Clone, Copy)]
pub(crate) struct WorkBudget<'a>(pub(crate) Option<&'a Pager<'a>>);

impl<'a> WorkBudget<'a> {
    pub(crate) fn size_limits(self) -> &'a SizeLimits {
        self.0.map_or(&SizeLimits::SHORT, |pager| &pager.size_limits)
    }

    /// The longest element that a command may add.
    pub(crate) fn element_len_max(self) -> usize {
        if self.0.is_some() { ELEMENT_LEN_MAX } else { VALUE_LEN_MAX }
    }

    /// Charges the work of scanning `len` bytes.
    pub(crate) fn spend_bytes(self, len: usize) -> Result<(), CommandError> {
        let Some(pager) = self.0 else { return Ok(()) };
        pager.spend(len);
        // A command that only lacks pages continues, to find the other pages that it lacks.
        if pager.is_stopped() {
            pager.check()?;
        }
        Ok(())
    }

    /// Charges the work of copying `len` bytes in one piece, which is much faster than scanning them.
    pub(crate) fn spend_copy(self, len: usize) -> Result<(), CommandError> {
        self.spend_bytes(len / 16)
    }

    /// Charges the work of handling `count` elements one by one.
    pub(crate) fn spend_elements(self, count: usize) -> Result<(), CommandError> {
        self.spend_bytes(count.saturating_mul(ELEMENT_WORK))
    }
}
