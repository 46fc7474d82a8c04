//! Writes to quorum keys.
//!
//! A write applies at once to the newest entry, which must be cached. It returns the commit that its acknowledgement
//! must wait for. The lease is checked right before the write, so that a paused server cannot replace newer data. An
//! *event* is a put or delete with its dot.

use bytes::Bytes;
use dkvs_core::causal::entry::{Entry, Event, Refused, Wanted};
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, OpId, Sibling};
use dkvs_core::causal::version::VersionVector;
use dkvs_core::merkle::EntryHash;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{Expiry, Token};
use dkvs_proto::message::replica::Cause;
use dkvs_storage::Keyspace;

use crate::disk::entry::Stored;
use crate::disk::expiry::Expiring;
use crate::replica::durability::WriteOptions;
use crate::replica::free_space::Need;
use crate::replica::{Replica, ReplicaConfig, ReplicaError, ReplicaState};

/// The refusal message for a record that exceeds the format's limits.
pub const TOO_MANY_VERSIONS: &str = "the key's record would have more versions than a record can hold";

/// What is too long, in the refusal of a put whose siblings have too many bytes.
const SIBLINGS_TOGETHER: &str = "key with all its siblings (to resolve them, put with the context of a get)";

/// A client's put or delete.
#[derive(Clone, Debug)]
pub struct ClientWrite {
    /// The operation ID.
    pub op: OpId,
    /// The value, or the deletion.
    pub body: Body,
    /// The events that the client has seen; `None` if it sent no context.
    pub context: Option<VersionVector>,
    /// When the value expires.
    pub expires: Option<Expiry>,
    /// The original timestamp, if an existing value is being rewritten.
    pub written: Option<Hlc>,
}

/// The result of a coordinated write.
#[derive(Clone, Debug)]
pub struct Made {
    /// The event.
    pub event: Event,
    /// The encoded record, including the event.
    pub record: Bytes,
    /// The commit that has the record.
    pub commit: u64,
}

impl Replica {
    /// Makes the event of a put or delete that this server coordinates.
    pub fn put(
        &self,
        key: &Bytes,
        write: ClientWrite,
        options: WriteOptions,
        valid: &Lease,
    ) -> Result<Made, ReplicaError> {
        self.admit_client()?;
        self.admit(valid, Need::at_least(options.cause))?;
        let state = &mut *self.state.borrow_mut();
        let mut entry = state.quorum_keys.newest(key).entry();
        let siblings = entry.record.siblings().len();
        let own = entry.own;
        let has_expired = self.has_expired_value(&entry) && !self.has_live_value(&entry);
        let event = self.make_event(state, key, &mut entry, write)?;
        self.siblings.warn_if_many(self.config.siblings, key, siblings, entry.record.siblings().len());
        // A retry of a put that was already applied gets no new dot, and needs no write.
        if entry.ask_copies(options.copies) || entry.own != own {
            self.admit_entry(state, key, &entry, options.cause)?;
            self.stage(state, key, &mut entry);
            self.credit.earn_for(&entry);
            if has_expired && !self.has_expired_value(&entry) {
                self.count_expired_key();
            }
        }
        Ok(self.made(state, key, event, options))
    }

    /// Replaces this server's `first` event with a second one that also supersedes the `missed` values. Refused once
    /// the lease has expired, because the missed values may then be newer.
    pub fn supersede(
        &self,
        key: &Bytes,
        first: &Event,
        missed: &VersionVector,
        options: WriteOptions,
        valid: &Lease,
    ) -> Result<Made, ReplicaError> {
        // This checks only the lowest level of free space. `admit_entry` checks what the result needs.
        self.admit(valid, Need::Reclaim)?;
        let state = &mut *self.state.borrow_mut();
        let mut entry = state.quorum_keys.newest(key).entry();
        let identity = &mut state.identity;
        let event =
            entry.supersede_at(self.clock.tick(), first, missed, |known, own| identity.next_dot(known, own));
        let event = event.map_err(|refused| refusal(refused, key, &entry, &self.config))?;
        self.admit_entry(state, key, &entry, Cause::Background)?;
        self.stage(state, key, &mut entry);
        Ok(self.made(state, key, event, options))
    }

    /// Whether the record still has the bytes of a value that readers no longer see.
    fn has_expired_value(&self, entry: &Entry) -> bool {
        let is_expired =
            |sibling: &Sibling| sibling.write.body != Body::Tombstone && sibling.is_expired(self.clock.now());
        entry.record.has_expiry() && entry.record.siblings().iter().any(is_expired)
    }

    fn has_live_value(&self, entry: &Entry) -> bool {
        let now = self.clock.now();
        entry.record.siblings().iter().any(|sibling| sibling.is_live(now))
    }

    fn made(&self, state: &mut ReplicaState, key: &Bytes, event: Event, options: WriteOptions) -> Made {
        let record = state.quorum_keys.newest(key).record_bytes();
        Made { event, record, commit: self.require_commit(state, state.quorum_keys.commit_of(key), options) }
    }

    /// The digest of a cached key's newest record, which a put has just [made](Made). `None` if that is incomplete.
    pub fn newest_digest(&self, key: &[u8]) -> Option<EntryHash> {
        let stored = self.state.borrow_mut().quorum_keys.newest(key);
        if stored.is_incomplete() {
            // Its digest has this server's salt, so no peer may store it.
            return None;
        }
        Some(stored.fingerprint())
    }

    pub(in crate::replica) fn make_event(
        &self,
        state: &mut ReplicaState,
        key: &[u8],
        entry: &mut Entry,
        ClientWrite { op, body, context, expires, written }: ClientWrite,
    ) -> Result<Event, ReplicaError> {
        let expires = expires.map(|expiry| match expiry {
            Expiry::After(ttl_ms) => self.clock.latest().saturating_add(ttl_ms),
            Expiry::At(time) => time,
        });
        let identity = &mut state.identity;
        let next_dot = |known: &VersionVector, own| identity.next_dot(known, own);
        // A value that is rewritten keeps its time, but must not be dated ahead of this server's clock.
        let now = self.clock.tick();
        let hlc = written.map_or(now, |written| written.min(now));
        let len_before = entry.record.value_len();
        let made = entry.put(Wanted { op, body, context, expires }, self.config.siblings.max, hlc, next_dot);
        let event = made.map_err(|refused| refusal(refused, key, entry, &self.config))?;
        let len = entry.record.value_len();
        let len_max = self.config.siblings.len_max.max(len_before).max(event.write.body.len());
        // A restore or a change of the expiry rewrites siblings one by one, and must not stop halfway.
        if len > len_max && written.is_none() {
            return Err(refusal(Refused::TooLong { len }, key, entry, &self.config));
        }
        Ok(event)
    }

    pub(in crate::replica) fn stage(&self, state: &mut ReplicaState, key: &Bytes, entry: &mut Entry) {
        self.drop_expired(entry);
        self.stage_encoded(state, key, &Stored::new(key, entry, self.salt));
    }

    /// Each write of an entry drops the bytes of its long-expired values.
    pub(in crate::replica) fn drop_expired(&self, entry: &mut Entry) {
        if entry.record.has_expiry() {
            entry.record.drop_expired(self.clock.surely_long_ago());
        }
    }

    pub(in crate::replica) fn stage_encoded(&self, state: &mut ReplicaState, key: &Bytes, stored: &Stored) {
        self.stage_same_record(state, key, stored);
        self.in_use.note_change(key);
    }

    /// Stages an entry that has the same digest as the previous one, so tombstone GC keeps watching the key.
    fn stage_same_record(&self, state: &mut ReplicaState, key: &Bytes, stored: &Stored) {
        if state.corruption.waiting > 0 {
            state.replace_if_corrupt(key);
        }
        state.change_bytes += key.len() + stored.len();
        let commit = state.commits.next();
        state.quorum_keys.common.cache.stage(key, stored.bytes().clone(), commit);
        self.wake_commit_task();
    }

    /// Drops the bytes of long-expired values, and adds a deleted record to the tombstone index.
    pub(crate) fn reclaim(&self, key: &Bytes) -> Result<(), ReplicaError> {
        self.admit_reclaim()?;
        let state = &mut *self.state.borrow_mut();
        let stored = state.quorum_keys.newest(key);
        let mut entry = stored.entry();
        if entry.record.drop_expired(self.clock.surely_long_ago()) || entry.is_deleted() {
            self.stage(state, key, &mut entry);
        } else if let Some(time) = stored.next_expiry() {
            // The expiry index may have lost this entry. Noting its time makes the expiry task ask a peer for the time.
            self.note_expiry(time);
        }
        Ok(())
    }

    /// Drops the expired values that a row of the expiry index names, and returns whether those were the key's last
    /// values. Deletes the row if corruption has left it stale.
    pub(crate) fn expire(&self, expiring: &Expiring) -> Result<bool, ReplicaError> {
        self.admit_reclaim()?;
        let state = &mut *self.state.borrow_mut();
        let stored = state.quorum_keys.newest(&expiring.key);
        if stored.next_expiry() == Some(expiring.time) {
            let mut entry = stored.entry();
            let has_dropped = entry.record.drop_expired(self.clock.surely_long_ago());
            // The digest stays the same, because it does not cover the bytes of values.
            let dropped = Stored::with_digest(&entry, stored.fingerprint());
            self.stage_same_record(state, &expiring.key, &dropped);
            Ok(has_dropped && !self.has_live_value(&entry))
        } else {
            state.notes.delete(Keyspace::Expiries, expiring.indexed.clone());
            self.wake_commit_task();
            Ok(false)
        }
    }

    /// Removes a key that this server no longer owns. The key stays if a request has asked for more than N copies, and
    /// `reach`, given that number, says that this server holds one of them.
    pub(crate) fn leave(&self, key: &Bytes, reach: impl Fn(u16) -> bool) -> Result<(), ReplicaError> {
        self.admit_reclaim()?;
        let state = &mut *self.state.borrow_mut();
        let entry = state.quorum_keys.newest(key).entry();
        if !reach(entry.copies) && !entry.is_nothing() {
            self.stage(state, key, &mut Entry::default());
        }
        Ok(())
    }
}

pub(in crate::replica) fn too_many_versions() -> ReplicaError {
    ReplicaError::Refused(Refusal::invalid(TOO_MANY_VERSIONS))
}

pub(in crate::replica) fn refusal(
    refused: Refused,
    key: &[u8],
    entry: &Entry,
    config: &ReplicaConfig,
) -> ReplicaError {
    let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
    ReplicaError::Refused(match refused {
        Refused::TooManyVersions => return too_many_versions(),
        Refused::TooLong { len } => Refusal::TooLong {
            what: SIBLINGS_TOGETHER.into(),
            len: len as u64,
            len_max: config.siblings.len_max as u64,
        },
        Refused::TooManySiblings { siblings } => Refusal::TooManySiblings {
            siblings: count(siblings),
            siblings_max: count(config.siblings.max),
            context: Token(config.keys.contexts().encode(key, entry.record.vv())),
        },
    })
}
