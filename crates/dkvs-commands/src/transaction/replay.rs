//! The commit of a transaction in a cluster below protocol 12, which has no page commits: it carries the commands, and
//! the proposer runs them again.
//!
//! The client's new pages are then only scratch, and are never sent. The proposer may divide the entries into pages
//! differently, but positions do not depend on that, so both get the same result.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;

use crate::command::Command;
use crate::error::CommandError;
use crate::items::{BULK_OVERHEAD, Item, Items};
use crate::tree::{Pager, READ_LEN_MAX, UNPAGED_LEN_MAX};

/// The commands that have changed a large collection, encoded.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplayLog {
    commands: Vec<Bytes>,
    len: usize,
}

impl ReplayLog {
    pub(super) fn push(&mut self, command: &Command, pager: &Pager<'_>) -> Result<(), CommandError> {
        let encoded = command.encode();
        let len = self.len + BULK_OVERHEAD + encoded.len();
        // Without page commits nothing prunes the scratch pages, so they need a limit too.
        if len > UNPAGED_LEN_MAX || pager.made_len.get() > READ_LEN_MAX {
            return Err(CommandError::ChangeTooLarge);
        }
        self.commands.push(encoded);
        self.len = len;
        Ok(())
    }

    pub(super) fn count(&self) -> usize {
        self.commands.len()
    }

    pub(super) fn truncate(&mut self, count: usize) {
        for command in self.commands.drain(count..) {
            self.len -= BULK_OVERHEAD + command.len();
        }
    }

    /// Whether further transactions should wait for the next commit.
    pub(super) fn is_full(&self) -> bool {
        self.len > UNPAGED_LEN_MAX / 4
    }

    pub(super) fn into_commit(self, now: WallMs) -> Command {
        let commands = self.commands.iter().map(|command| Item::Bulk(command));
        let changes = Items::pack_within(commands, UNPAGED_LEN_MAX).expect("the log keeps the limit");
        Command::Replay { changes, now }
    }
}
