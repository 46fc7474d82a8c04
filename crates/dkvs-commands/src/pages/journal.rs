//! Runs the commands of a transaction in a client, and notes its changes for the proposer to replay.

use bytes::Bytes;
use dkvs_core::register::Value;
use dkvs_proto::page::{Descriptor, PageId, PageIds};
use dkvs_proto::{codec, wire};
use serde::{Deserialize, Serialize};

use super::pager::{PageLimits, PageMap, PageSource, Pager, READ_LEN_MAX, UNPAGED_LEN_MAX};
use crate::command::Command;
use crate::error::{CommandError, LONG_REPLY_LEN_MAX};
use crate::items::{BULK_OVERHEAD, ITEMS_LEN_MAX, Item, Items};
use crate::reply::{Class, Reply};
use crate::slot::{Slot, optional_value};

/// Limits for the commands that a server runs to prefetch their pages.
const PREFETCH_COMMANDS_MAX: usize = 128;
const PREFETCH_LEN_MAX: usize = 32 << 10;

/// One run of a transaction.
pub struct Journal<'a> {
    /// `None` in a cluster without pages.
    pager: Option<Pager<'a>>,
    changes: Vec<Bytes>,
    changes_len: usize,
    /// The first commands that have missed a page.
    voided: Prefetch,
    is_last_void: bool,
}

/// The changes of a run, encoded.
#[derive(Clone, Debug, Default)]
pub struct Changes(Vec<Bytes>);

/// What a void run needs.
#[derive(Clone, Debug)]
pub struct Miss {
    /// The pages that it has not found. The next run may find that it needs more.
    pub ids: Vec<PageId>,
    /// With this, [`prefetch`] reads most of those too.
    pub prefetch: Bytes,
}

#[derive(Default, Serialize, Deserialize)]
struct Prefetch {
    #[serde(with = "optional_value")]
    basis: Option<Value>,
    #[serde(with = "wire::keys")]
    commands: Vec<Bytes>,
}

impl<'a> Journal<'a> {
    /// `pages` are those fetched so far. Without them, collections stay within 1 MiB.
    #[must_use]
    pub fn new(pages: Option<&'a PageMap>) -> Self {
        Self {
            pager: pages.map(|pages| Pager::new(pages, PageLimits::default(), PageIds::default())),
            changes: Vec::new(),
            changes_len: 0,
            voided: Prefetch::default(),
            is_last_void: false,
        }
    }

    /// Like [`Command::run`], for any collection.
    pub fn run(&mut self, command: &Command, slot: &mut Slot) -> Reply {
        self.is_last_void = false;
        let Some(pager) = &self.pager else { return command.run_with(slot, None) };
        let is_paged = Descriptor::root_of(slot.value.as_ref()).is_some();
        if !is_paged {
            return command.run_with(slot, Some(pager));
        }
        if self.voided.basis.is_none() {
            self.voided.basis = slot.value.clone();
        }
        let encoded = command.encode();
        let changes_len = self.changes_len + BULK_OVERHEAD + encoded.len();
        let is_spent = changes_len > UNPAGED_LEN_MAX || pager.made_len.get() > READ_LEN_MAX;
        if is_spent && command.class() != Class::Read {
            return Reply::Error(CommandError::ChangeTooLarge);
        }
        let was_changed = std::mem::take(&mut slot.is_changed);
        let reply = pager.guard(slot, LONG_REPLY_LEN_MAX, |slot| command.run_with(slot, Some(pager)));
        self.is_last_void = pager.is_void() && !pager.missing.borrow().is_empty();
        if slot.is_changed {
            self.changes.push(encoded);
            self.changes_len = changes_len;
        } else if self.is_last_void && self.voided.has_room_for(&encoded) {
            self.voided.commands.push(encoded);
        }
        slot.is_changed |= was_changed;
        reply
    }

    /// Whether the last command has missed a page. Its reply means nothing then, so a script must stop.
    #[must_use]
    pub fn is_last_void(&self) -> bool {
        self.is_last_void
    }

    /// Whether further transactions should wait for the next commit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.changes_len > UNPAGED_LEN_MAX / 4 || self.pager.as_ref().is_some_and(Pager::is_full)
    }

    /// A point to [roll back](Self::roll_back) to.
    #[must_use]
    pub fn savepoint(&self) -> usize {
        self.changes.len()
    }

    /// Forgets the changes since a savepoint. The caller goes back to its slot of that time.
    pub fn roll_back(&mut self, savepoint: usize) {
        for change in self.changes.drain(savepoint..) {
            self.changes_len -= BULK_OVERHEAD + change.len();
        }
    }

    /// Ends the run.
    ///
    /// # Errors
    /// If it is void.
    pub fn finish(self) -> Result<Changes, Miss> {
        let ids: Vec<_> = self.pager.into_iter().flat_map(|pager| pager.missing.take()).collect();
        if ids.is_empty() {
            Ok(Changes(self.changes))
        } else {
            Err(Miss { ids, prefetch: codec::to_vec(&self.voided).into() })
        }
    }
}

impl Changes {
    /// The command that commits a run which has ended with this slot.
    #[must_use]
    pub fn into_commit(self, slot: &Slot) -> Command {
        if Descriptor::root_of(slot.value.as_ref()).is_none() {
            return Command::Store { value: slot.value.clone(), ttl_ms: None };
        }
        let changes = Items::pack_within(self.0.iter().map(|change| Item::Bulk(change)), UNPAGED_LEN_MAX);
        Command::Replay { changes: changes.expect("the journal keeps the limit"), now: slot.now }
    }
}

impl Prefetch {
    fn has_room_for(&self, command: &Bytes) -> bool {
        self.commands.len() < PREFETCH_COMMANDS_MAX
            && self.commands.iter().chain([command]).map(Bytes::len).sum::<usize>() <= PREFETCH_LEN_MAX
    }
}

/// Runs the commands of a [`Miss`] and drops their results. `source` sees which pages they read.
pub fn prefetch(encoded: &[u8], source: &dyn PageSource) {
    let Ok(Prefetch { basis, commands }) = codec::decode(encoded) else { return };
    let pager = Pager::new(source, PageLimits::default(), PageIds::default());
    let mut slot = Slot::new(basis, 0);
    for command in commands.iter().take(PREFETCH_COMMANDS_MAX).filter_map(|command| Command::decode(command))
    {
        if Descriptor::root_of(slot.value.as_ref()).is_none() || pager.is_void() || pager.is_full() {
            return;
        }
        pager.guard(&mut slot, ITEMS_LEN_MAX, |slot| command.run_with(slot, Some(&pager)));
    }
}
