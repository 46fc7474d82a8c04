//! Reads values that may be stored as a B-tree of [pages](crate::register::pages), for blocked commands.

use dkvs_commands::Slot;
use dkvs_core::register::Value;
use dkvs_core::register::state::Reading;

use crate::register::{Opened, PageReader, RegisterDriver};

impl RegisterDriver {
    /// Like [`open`](Self::open), but sends no request: `value` is what a read or a watch has already returned. The
    /// result's version and time are 0.
    #[must_use]
    pub fn open_known(&self, value: Option<Value>) -> Opened {
        let reader = PageReader::new(self.clone(), value.as_ref());
        Opened { slot: Slot::new(value, 0), version: 0, reader, clock: Reading::anonymous(0) }
    }
}
