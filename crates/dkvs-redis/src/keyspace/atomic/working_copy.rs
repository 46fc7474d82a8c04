//! The copy of a register on which transactions run. It has one key, or all those of a bundle.

use bytes::Bytes;
use dkvs::WallMs;
use dkvs_commands::transaction::{Bundle, Changes, Miss, RunPages, TreeTransaction};
use dkvs_commands::{Command, CommandError, Reply, Slot, StreamError};
use dkvs_core::register::state::Reading;
use dkvs_proto::message::register::Effect;

use crate::failure::Failure;

/// Values, with the pages that their changes have made.
pub(crate) struct WorkingCopy<'a> {
    keys: CopiedKeys<'a>,
    now: WallMs,
    uses_time: bool,
    pub(super) has_streams: bool,
}

#[expect(clippy::large_enum_variant, reason = "a batch has one, on its stack")]
enum CopiedKeys<'a> {
    One { slot: Slot, tree_transaction: TreeTransaction<'a>, saved: Option<Savepoint> },
    Bundle(Bundle<'a>),
}

struct Savepoint {
    slot: Slot,
    tree_transaction: usize,
}

impl<'a> WorkingCopy<'a> {
    pub(crate) fn new(slot: Slot, pages: Option<&'a RunPages>) -> Self {
        let now = slot.now;
        Self {
            keys: CopiedKeys::One { slot, tree_transaction: TreeTransaction::on(pages), saved: None },
            now,
            uses_time: false,
            has_streams: true,
        }
    }

    pub(super) fn of_bundle(slot: Slot, clock: Reading, pages: &'a RunPages) -> Self {
        Self {
            keys: CopiedKeys::Bundle(Bundle::new(slot.value, clock, pages)),
            now: slot.now,
            uses_time: false,
            has_streams: true,
        }
    }

    /// Outside a bundle, the caller has checked that `key` is the register's.
    pub(crate) fn run(&mut self, key: &Bytes, command: &Command) -> Reply {
        if !self.has_streams && command.is_for_streams() {
            return Reply::Error(StreamError::NotUpgraded.into());
        }
        self.uses_time |= command.needs_time();
        match &mut self.keys {
            CopiedKeys::One { slot, tree_transaction, .. } => tree_transaction.run(command, slot),
            CopiedKeys::Bundle(bundle) => bundle.run(key, command),
        }
    }

    /// Like [`run`](Self::run), but fails at a [limit](Failure::is_limit). The caller must then undo its transaction.
    pub(crate) fn run_within_limits(&mut self, key: &Bytes, command: &Command) -> Result<Reply, Failure> {
        let reply = self.run(key, command);
        if let Reply::Error(error) = reply
            && Failure::from(error).is_limit()
        {
            return Err(error.into());
        }
        Ok(reply)
    }

    pub(crate) fn bundle(&mut self) -> Option<&mut Bundle<'a>> {
        if let CopiedKeys::Bundle(bundle) = &mut self.keys { Some(bundle) } else { None }
    }

    /// The time at which the copy was read.
    pub(crate) fn use_time(&mut self) -> WallMs {
        self.uses_time = true;
        self.now
    }

    /// Whether a result since the last call has depended on that time.
    pub(super) fn take_time_use(&mut self) -> bool {
        std::mem::take(&mut self.uses_time) | self.bundle().is_some_and(Bundle::take_time_use)
    }

    /// It knows whether the run is void.
    pub(crate) fn tree_transaction(&self) -> &TreeTransaction<'a> {
        match &self.keys {
            CopiedKeys::One { tree_transaction, .. } => tree_transaction,
            CopiedKeys::Bundle(bundle) => bundle.tree_transaction(),
        }
    }

    pub(super) fn is_changed(&self) -> bool {
        match &self.keys {
            CopiedKeys::One { slot, .. } => slot.is_changed,
            CopiedKeys::Bundle(bundle) => bundle.is_changed(),
        }
    }

    /// What the writes since the last savepoint do to the disk, if there are any.
    pub(super) fn effect(&self) -> Option<Effect> {
        match &self.keys {
            CopiedKeys::One { slot, tree_transaction, saved } => {
                tree_transaction.effect(saved.as_ref()?.slot.value.as_ref(), slot.value.as_ref())
            }
            CopiedKeys::Bundle(bundle) => bundle.effect(),
        }
    }

    /// Whether further transactions should wait for the next commit.
    pub(super) fn is_full(&self) -> bool {
        match &self.keys {
            CopiedKeys::One { tree_transaction, .. } => tree_transaction.is_full(),
            CopiedKeys::Bundle(bundle) => bundle.is_full(),
        }
    }

    pub(super) fn savepoint(&mut self) {
        match &mut self.keys {
            CopiedKeys::One { slot, tree_transaction, saved } => {
                *saved =
                    Some(Savepoint { slot: slot.clone(), tree_transaction: tree_transaction.savepoint() });
            }
            CopiedKeys::Bundle(bundle) => bundle.savepoint(),
        }
    }

    /// Goes back to the last savepoint.
    pub(super) fn roll_back(&mut self) {
        match &mut self.keys {
            CopiedKeys::One { slot, tree_transaction, saved } => {
                let saved = saved.take().expect("each transaction begins with a savepoint");
                *slot = saved.slot;
                tree_transaction.roll_back(saved.tree_transaction);
            }
            CopiedKeys::Bundle(bundle) => bundle.roll_back(),
        }
    }

    pub(crate) fn finish(self) -> Result<(Slot, Changes), Unfinished> {
        match self.keys {
            CopiedKeys::One { slot, tree_transaction, .. } => {
                Ok((slot, tree_transaction.finish().map_err(Unfinished::PageMiss)?))
            }
            CopiedKeys::Bundle(mut bundle) => {
                bundle.settle().map_err(Unfinished::Refused)?;
                bundle.finish().map_err(Unfinished::PageMiss)
            }
        }
    }
}

/// Why a run has no result.
#[derive(Debug)]
pub(crate) enum Unfinished {
    PageMiss(Miss),
    /// Its changes together have met a limit.
    Refused(CommandError),
}
