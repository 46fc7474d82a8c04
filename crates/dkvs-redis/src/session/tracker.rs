//! The options of `CLIENT TRACKING`, which choose the commands whose keys are tracked.

use std::sync::Arc;

use crate::clients::Client;
use crate::tracking::{Reader, TrackedCommand, Tracking};

/// A connection's tracking state. Dropping it turns tracking off.
pub(crate) struct Tracker {
    tracking: Arc<Tracking>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) mode: TrackingMode,
    /// Whether `CLIENT CACHING` has overridden the mode for the next command or transaction.
    pub(crate) has_exception: bool,
    /// `NOLOOP`: whether the client wants no invalidations for its own writes.
    pub(crate) has_no_loop: bool,
    /// The number of the present command.
    pub(crate) command: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// All reads are tracked.
    Always,
    /// Only the reads after `CLIENT CACHING YES` are tracked.
    OptIn,
    /// All reads are tracked except those after `CLIENT CACHING NO`.
    OptOut,
    /// No read is tracked, because the client hears of all writes.
    Broadcast,
}

impl Tracker {
    pub(crate) fn new(tracking: Arc<Tracking>, client: Arc<Client>, mode: TrackingMode) -> Self {
        let reader = tracking.admit(client);
        Self { tracking, reader, mode, has_exception: false, has_no_loop: false, command: 0 }
    }

    /// Numbers the next command, and returns it if its reads or its writes matter to tracking.
    pub(crate) fn next_command(&mut self) -> Option<TrackedCommand> {
        self.command += 1;
        let is_cached = match self.mode {
            TrackingMode::Always => true,
            TrackingMode::OptIn => self.has_exception,
            TrackingMode::OptOut => !self.has_exception,
            TrackingMode::Broadcast => false,
        };
        (is_cached || self.has_no_loop).then(|| TrackedCommand {
            reader: self.reader.clone(),
            number: self.command,
            is_cached,
            has_no_loop: self.has_no_loop,
        })
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.tracking.forget(&self.reader);
    }
}
