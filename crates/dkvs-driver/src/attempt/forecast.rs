//! Where a register's next [transaction](super) gets its copy of the value.

use dkvs_core::register::Value;

/// Advice from one transaction to the next on the same register. It affects only speed.
#[derive(Clone, Debug, Default)]
pub struct Forecast {
    /// The version that this client has written last.
    pub(super) written: Option<u64>,
    pub(super) source: SnapshotSource,
}

#[derive(Clone, Debug, Default)]
pub(super) enum SnapshotSource {
    #[default]
    Read,
    /// Reserve the register at its proposer, so that other writers wait.
    Reservation,
    /// Assume that the register still has this value, which was written as the version `written`.
    Guess(Option<Value>),
}

impl Forecast {
    /// Begins with a reservation, for a transaction that is likely to conflict with other writers.
    pub const CONTENDED: Self = Self { written: None, source: SnapshotSource::Reservation };

    /// Whether the forecast has no advice.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.written.is_none() && matches!(self.source, SnapshotSource::Read)
    }

    /// The bytes of the value that it keeps.
    #[must_use]
    pub fn value_len(&self) -> usize {
        if let SnapshotSource::Guess(Some(value)) = &self.source { value.bytes.len() } else { 0 }
    }

    /// Drops the guess, for a transaction that will need a server's time.
    #[must_use]
    pub fn without_guess(self) -> Self {
        if matches!(self.source, SnapshotSource::Guess(_)) {
            Self { source: SnapshotSource::Read, ..self }
        } else {
            self
        }
    }
}
