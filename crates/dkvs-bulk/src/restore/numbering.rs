//! A full restore brings back the numbering of the backup's cluster, so that programs find their keys at their URLs.
//!
//! The bundles of the databases 0 to 15 have no number in the old numbering. So that numbering ends before the first
//! write, and returns after the last one. Then an interrupted restore leaves no key without a number.

use dkvs::Numbering;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::membership::features::NUMBERING_PROTOCOL;
use dkvs_core::numbering::LOW_NUMBERS;

use super::Restore;
use crate::error::Error;
use crate::format::{Section, number_of};
use crate::numbers::{no_number, note_number, old_numbers};
use crate::terminal::note;

impl Restore {
    /// The numbering that the restore will give the cluster, if that has another one.
    pub fn new_numbering(&self) -> Option<Numbering> {
        self.new_numbering
    }

    /// The cluster's numbering after the restore.
    pub(super) fn numbering(&self) -> Numbering {
        self.new_numbering.unwrap_or_else(|| self.cluster.client.numbering())
    }

    /// Decides whether the numbering changes.
    pub(super) async fn choose_numbering(&self) -> Result<Option<Numbering>, Error> {
        let header = &self.summary.header;
        let is_full = !self.selection.is_partial() && self.only.is_none() && !header.registers_left_out;
        let has_low_numbers = self.summary.keyspaces().any(|keys| LOW_NUMBERS.contains(&header.number(keys)));
        let Some(saved) = header.numbering().filter(|_| is_full && has_low_numbers) else { return Ok(None) };
        let differs = self.cluster.decided_numbering().await? != saved;
        // During an upgrade, no command can change the numbering yet.
        let can_change = self.cluster.client.ring().features().speaks(NUMBERING_PROTOCOL);
        if !differs || !can_change {
            return Ok(None);
        }
        self.check_caches(saved).await?;
        Ok(Some(saved))
    }

    /// Fails if the numbering `saved` might let a server evict keys that nobody meant as a cache.
    async fn check_caches(&self, saved: Numbering) -> Result<(), Error> {
        let reports = old_numbers(&self.cluster.client).await?;
        let Some((name, _)) = reports.iter().find(|(_, report)| report.are_caches) else { return Ok(()) };
        // The bundles 0 to 15 of a new backup have no number in a cluster that keeps the old numbering.
        let other_cure = if saved.is_old() { ", or keep the numbering and restore with --db" } else { "" };
        Err(Error::NotChanged(format!(
            "the backup has another numbering, in which evict_from of {name} would name other keys: take the \
             databases 0 to 15 out of it and restart the server{other_cure}"
        )))
    }

    /// Fails before the first write if some keys would end up without a number. Names the keys that get another one.
    pub(super) async fn check_numbers(&self) -> Result<(), Error> {
        let header = &self.summary.header;
        for keyspace in self.summary.keyspaces().filter(|keyspace| self.has(Section::of(*keyspace))) {
            let in_file = header.number(keyspace);
            if self.numbering().number(keyspace).is_none() {
                let reason = no_number(&self.cluster.client);
                return Err(Error::NotChanged(format!("database {in_file} cannot be restored: {reason}")));
            }
            note_number(keyspace, in_file, self.numbering());
        }
        // The restore of any other file empties the bundles that the file lacks.
        if !header.with_bundles {
            self.check_none_hidden().await?;
        }
        Ok(())
    }

    /// Gives the cluster the numbering of the backup.
    pub(super) async fn renumber(&self, numbering: Numbering) -> Result<(), Error> {
        self.cluster.refresh().await?;
        self.check_none_hidden().await?;
        let client = &self.cluster.client;
        client.renumber(client.ring().epoch(), numbering).await?;
        for name in client.await_numbering(numbering).await {
            note(&format!("{name} has not confirmed the backup's numbers: look at 'dkvs-client status'"));
        }
        self.cluster.refresh().await
    }

    /// Fails if the change of the numbering would take its number from a bundle that has keys.
    async fn check_none_hidden(&self) -> Result<(), Error> {
        let Some(numbering) = self.new_numbering else { return Ok(()) };
        let in_use = self.cluster.bundles_in_use().await.map_err(Error::of_registers)?;
        match in_use.into_iter().find(|db| numbering.number(Keyspace::Bundle(*db)).is_none()) {
            Some(db) => Err(Error::NotChanged(format!(
                "the backup has the old numbering, in which the keys that database {} has here would have no number. \
                 Stop its programs and run FLUSHDB in it, or keep the numbering and restore with --db",
                number_of(db)
            ))),
            None => Ok(()),
        }
    }
}

/// The line of a plan that names the change.
pub(super) fn change_in_words(to: Numbering) -> String {
    let meaning = match to {
        Numbering::Old(db0) => format!("the old numbering, with database 0 in the mode {}", db0.name()),
        Numbering::Bundles | Numbering::Undecided => "the new numbering, in which 0 to 31 are bundles".into(),
    };
    format!(
        "It will also give the cluster {meaning}.\nThe numbers 0 to 15 in Redis URLs and in credentials then mean what \
         they did in the backup."
    )
}
