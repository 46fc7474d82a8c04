//! The copy of a register's value on which transactions run.

use dkvs_commands::pages::{Changes, Journal, Miss, RunPages};
use dkvs_commands::{Command, Reply, Slot};

use crate::failure::Failure;

/// A value, with the pages that its changes have made.
pub(crate) struct WorkingCopy<'a> {
    pub(crate) slot: Slot,
    journal: Journal<'a>,
    /// Set when a result depends on the slot's time.
    pub(crate) uses_time: bool,
    /// Whether some command has lacked a page. The run then goes on only to find the other pages that it needs.
    pub(crate) has_missed: bool,
}

pub(super) struct Savepoint {
    slot: Slot,
    journal: usize,
}

impl<'a> WorkingCopy<'a> {
    pub(crate) fn new(slot: Slot, pages: Option<&'a RunPages>) -> Self {
        Self { slot, journal: Journal::on(pages), uses_time: false, has_missed: false }
    }

    pub(crate) fn run(&mut self, command: &Command) -> Reply {
        self.uses_time |= command.needs_time();
        let reply = self.journal.run(command, &mut self.slot);
        self.has_missed |= self.journal.is_last_void();
        reply
    }

    /// Like [`run`](Self::run), but fails at a [limit](Failure::is_limit). The caller must then undo its transaction.
    pub(crate) fn run_within_limits(&mut self, command: &Command) -> Result<Reply, Failure> {
        let reply = self.run(command);
        if let Reply::Error(error) = reply
            && Failure::from(error).is_limit()
        {
            return Err(error.into());
        }
        Ok(reply)
    }

    /// Whether the run is void, and finds no further pages that it lacks.
    pub(crate) fn is_futile(&self) -> bool {
        self.journal.is_futile()
    }

    /// Whether further transactions should wait for the next commit.
    pub(super) fn is_full(&self) -> bool {
        self.journal.is_full()
    }

    pub(super) fn savepoint(&self) -> Savepoint {
        Savepoint { slot: self.slot.clone(), journal: self.journal.savepoint() }
    }

    pub(super) fn roll_back(&mut self, savepoint: Savepoint) {
        self.slot = savepoint.slot;
        self.journal.roll_back(savepoint.journal);
    }

    pub(super) fn finish(self) -> Result<(Slot, Changes), Miss> {
        Ok((self.slot, self.journal.finish()?))
    }
}
