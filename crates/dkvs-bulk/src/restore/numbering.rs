//! Keeps the programs of an old backup from finding empty databases.
//!
//! Such a backup has keys under the numbers 0 to 15, which now have [other ones](dkvs_core::numbering). So a full
//! restore first closes 0 to 15, as an upgrade of the backup's cluster would have. So does that of a closed
//! cluster's backup, because only its operator may open them.

use dkvs::Numbering;
use dkvs_core::membership::features::ONE_NUMBERING_PROTOCOL;
use dkvs_core::numbering::{LOW_NUMBERS, number_of_stored};

use super::Restore;
use crate::error::Error;
use crate::format::Section;
use crate::terminal::note;

pub(super) const CLOSING: &str = "It will first close the Redis databases 0 to 15, so that a program with an old \
                                  number gets an error. The servers refuse that if evict_from names one of them. \
                                  With --new-numbers they stay open.";

impl Restore {
    /// Whether the restore will close the databases 0 to 15.
    pub fn closes_low_numbers(&self) -> bool {
        self.closes_low_numbers
    }

    /// Names the keys that get another number, and returns whether the restore must close the old ones.
    pub(super) async fn check_numbers(&self) -> Result<bool, Error> {
        let mut has_old_numbers = self.summary.header.is_of_closed_cluster();
        for keyspace in self.summary.keyspaces().filter(|keyspace| self.has(Section::of(*keyspace))) {
            if let Some(move_in_words) = self.summary.header.move_in_words(keyspace) {
                note(&move_in_words);
                has_old_numbers = true;
            }
        }
        let is_full = !self.selection.is_partial() && self.only.is_none();
        if !has_old_numbers || !is_full || self.selection.has_new_numbers {
            return Ok(false);
        }
        if self.cluster.decided_numbering().await? == Numbering::Closed {
            return Ok(false);
        }
        if !self.cluster.client.ring().features().speaks(ONE_NUMBERING_PROTOCOL) {
            return Err(Error::NotChanged(
                "these servers cannot close the old numbers of the backup: upgrade and start all servers first. Or \
                 give all programs the new numbers, and add --new-numbers"
                    .into(),
            ));
        }
        let in_use = self.cluster.bundles_in_use().await.map_err(Error::of_registers)?;
        match in_use.into_iter().map(number_of_stored).find(|number| LOW_NUMBERS.contains(number)) {
            None => Ok(true),
            Some(number) => Err(Error::NotChanged(format!(
                "the backup is from a cluster with old numbers, and these cannot be closed, because database {number} \
                 has keys here. Give all programs the new numbers, and add --new-numbers to replace those keys"
            ))),
        }
    }

    pub(super) async fn close_low_numbers(&self) -> Result<(), Error> {
        let client = &self.cluster.client;
        self.cluster.refresh().await?;
        client.renumber(client.ring().epoch(), Numbering::Closed).await?;
        self.cluster.refresh().await
    }
}
