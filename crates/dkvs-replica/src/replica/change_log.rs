//! The change log: lists the keys for which a *direct read*, a client's read of this server's own copy, now returns a
//! new answer. Front ends fetch it with read barriers, to invalidate their caches.
//!
//! Invariant: whenever the answer to a direct read changes, the key is added to the log, or the log is reset,
//! atomically with that change. A key that was logged before the change would let a front end cache the old answer
//! again. Front ends do not cache refusals, so the end of a refusal needs no entry. They check expiry themselves. In
//! the table, a *recovery* is an operator's order to go on without the register states that were lost.
//!
//! | what changes the answer | the log |
//! |---|---|
//! | a commit ends. Puts, votes, repairs, hints, transfers, expiry, GC and cleanup all commit | gets its keys |
//! | a load finds corruption. Scans and the scrubber report theirs by a load or a commit | gets the key |
//! | a corrupt register that a recovery has given up is readable again | has got the name with each read |
//! | a start, a view, a recovery, or a change of the right to vote | is reset |
//! | new secrets, which sign the contexts in answers | is reset by the next barrier |
//! | the store fails, so that an evicted entry may come back different | answers no more |
//!
//! A commit that hangs changes nothing: its entries stay cached, and readers see their committed versions.

use std::collections::VecDeque;
use std::sync::Arc;

use dkvs_core::merkle::EntryHash;
use dkvs_proto::context::ContextKeys;
use dkvs_proto::message::barrier::{ChangeCursor, KeyHash};

use crate::kind::RecordKind;

pub(super) struct ChangeLog {
    end: ChangeCursor,
    /// The last changes before `end`, the oldest first.
    recent: VecDeque<KeyHash>,
    len_max: usize,
    /// The keys that signed contexts at the last barrier.
    contexts: Arc<ContextKeys>,
}

impl ChangeLog {
    /// Creates an empty log. `salt` must be random, and new at each start.
    pub(super) fn new(salt: EntryHash, contexts: Arc<ContextKeys>, len_max: usize) -> Self {
        let [a, b, c, d, e, f, g, h, ..] = *salt.as_bytes();
        let end = ChangeCursor { log: u64::from_be_bytes([a, b, c, d, e, f, g, h]), count: 0 };
        Self { end, recent: VecDeque::new(), len_max, contexts }
    }

    pub(super) fn end(&self) -> ChangeCursor {
        self.end
    }

    /// The changes after a cursor. `None` unless the log has them all.
    pub(super) fn since(&self, cursor: ChangeCursor) -> Option<Vec<KeyHash>> {
        if cursor.log != self.end.log {
            return None;
        }
        let missed = usize::try_from(self.end.count.checked_sub(cursor.count)?).ok()?;
        let first = self.recent.len().checked_sub(missed)?;
        Some(self.recent.range(first..).copied().collect())
    }

    /// Notes a change of a quorum key, or of the register with this name.
    pub(super) fn push(&mut self, kind: RecordKind, key: &[u8]) {
        if self.recent.len() == self.len_max {
            self.recent.pop_front();
        }
        self.recent.push_back(match kind {
            RecordKind::QuorumKey => KeyHash::of_quorum_key(key),
            RecordKind::Register => KeyHash::of_register(key),
        });
        self.end.count += 1;
    }

    /// Notes that any answer may have changed.
    pub(super) fn reset(&mut self) {
        self.end = ChangeCursor { log: self.end.log.wrapping_add(1), count: 0 };
        self.recent.clear();
    }

    /// Resets the log if the secrets were reloaded. A cached context could otherwise outlive its secret.
    pub(super) fn follow_secrets(&mut self, contexts: Arc<ContextKeys>) {
        if !Arc::ptr_eq(&self.contexts, &contexts) {
            self.contexts = contexts;
            self.reset();
        }
    }
}
