//! *Seals* a batch: makes the pages of its commit, among them the receipts of its relayed members.

use dkvs_commands::transaction::{AttemptPages, Changes, Miss, Note, WorkingCopy};
use dkvs_commands::{CommandError, Slot};
use dkvs_proto::message::register::Effect;
use dkvs_proto::message::relay::SessionId;

use super::{Batch, INLINE_LEN_MAX, Thread};

/// The result of a [`Batch`].
pub(crate) struct Sealed {
    pub(crate) slot: Slot,
    pub(crate) changes: Changes,
    /// Whether its only changes are deletions of a bundle's expired keys, so that the replies hold without a commit.
    pub(crate) has_only_read: bool,
    /// Whether the batch has found a key that expired so recently that another server may still consider it live.
    pub(crate) has_fresh_expiry: bool,
    /// How many more chunks of expired keys to purge, to keep pace with the keys with an expiry that the batch has
    /// written.
    pub(crate) chunks_owed: usize,
    /// How many keys the batch has deleted because they had expired.
    pub(crate) expired_count: u64,
    /// How many keys have an expiry afterwards, if that is known.
    pub(crate) expiring_count: Option<u64>,
    /// The keyspace events, and the reads and writes of keys that clients cache. They name a member by its index.
    pub(crate) notes: Vec<Note>,
    /// The sessions that the commit removes.
    pub(crate) forgotten: Vec<SessionId>,
}

impl Batch {
    /// The batch stays as it is, so that it can be sealed again after a page miss. `None` if that needs a worker. The
    /// inner error is a limit that the changes exceed together.
    pub(crate) fn seal(
        &mut self,
        pages: &AttemptPages,
        thread: Thread,
    ) -> Result<Option<Result<Sealed, CommandError>>, Miss> {
        let may_miss = self.is_changed() && self.rules.may_become_long();
        let spare = self.draft.as_ref().filter(|_| may_miss).cloned();
        let copy = self.resume(pages);
        let is_long = thread == Thread::Own && may_miss && copy.changed_len() > INLINE_LEN_MAX;
        let sealed = if is_long { Ok(None) } else { self.finish(copy).map(Some) };
        self.draft = spare;
        if pages.work_left().is_none() { Ok(None) } else { sealed }
    }

    pub(crate) fn is_purge(&self) -> bool {
        self.members.first().is_some_and(|first| first.queued.transaction.is_purge())
    }

    fn finish(&self, mut copy: WorkingCopy<'_>) -> Result<Result<Sealed, CommandError>, Miss> {
        let is_purge = self.is_purge();
        let stored =
            self.rules.term.as_ref().map(|term| term.sessions.store(&self.members, is_purge, &mut copy));
        let forgotten = match stored.transpose() {
            Ok(forgotten) => forgotten.unwrap_or_default(),
            Err(error) => return copy.discard().map(|()| Err(error)),
        };
        let effect = self.progress.effect;
        let has_only_read = copy.is_bundle() && effect.is_none() && !is_purge;
        let has_fresh_expiry = copy.has_fresh_expiry();
        let chunks_owed = copy.chunks_owed();
        let expired_count = copy.expired_count();
        let expiring_count = copy.expiring_count();
        let notes = copy.take_notes();
        Ok(copy.finish()?.map(|(slot, mut changes)| {
            // A checkpoint frees the log, although the bundle keeps its size.
            changes.effect = if is_purge { Some(Effect::Removal) } else { effect };
            Sealed {
                slot,
                changes,
                has_only_read,
                has_fresh_expiry,
                chunks_owed,
                expired_count,
                expiring_count,
                notes,
                forgotten,
            }
        }))
    }
}
