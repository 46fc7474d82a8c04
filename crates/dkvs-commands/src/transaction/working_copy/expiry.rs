//! Removes the expired keys of a bundle. No server does that, so an idle bundle keeps them until its next command.

use dkvs_core::register::state::EXPIRY_GRACE_MS;

use super::WorkingCopy;
use crate::collections::bundle::directory::Directory;
use crate::collections::bundle::entry::{KeyRecord, Timeline};
use crate::error::CommandError;

/// This long after an expiry, each server has ended the value: that covers its grace, a clock that is behind, and the
/// lateness of one that goes by the cluster's time.
const FRESH_MS: u64 = 3 * EXPIRY_GRACE_MS;

impl WorkingCopy<'_> {
    /// Deletes the first keys and placeholders that have expired. It uses the time if any is due.
    ///
    /// # Errors
    /// If the directory is malformed.
    pub fn purge(&mut self) -> Result<(), CommandError> {
        let earliest = self.clock.earliest;
        let both = |directory: &Directory<'_>| {
            Ok([Timeline::Values, Timeline::Placeholders]
                .map(|timeline| directory.first_due(timeline, earliest)))
        };
        let Some(names) = self.search(both)? else {
            self.prefetch.offer_due(earliest);
            return Ok(());
        };
        for name in names.iter().flatten() {
            if self.record(name)?.is_some_and(|record| self.has_expired(&record)) {
                self.write(name, None)?;
            }
        }
        Ok(())
    }

    /// Whether the run has found a key expired that another server may still take for live.
    #[must_use]
    pub fn has_fresh_expiry(&self) -> bool {
        self.has_fresh_expiry
    }

    pub(super) fn has_expired(&mut self, record: &KeyRecord) -> bool {
        let Some(expires) = record.value.expires else { return false };
        self.uses_time = true;
        self.has_fresh_expiry |= (expires..=expires.saturating_add(FRESH_MS)).contains(&self.clock.earliest);
        self.clock.has_passed(expires, record.timekeeper)
    }
}
