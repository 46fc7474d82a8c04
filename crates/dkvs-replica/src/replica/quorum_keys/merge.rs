//! Merges the records of other servers into this server's. Like any [write](super::write), that needs the keys cached.
//!
//! An incoming record usually supersedes the local one, and so equals the result of the merge. It is then stored with
//! the bytes and the digest that it came with, which saves an encoding and a SHA-256.

use std::net::SocketAddr;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::Dot;
use dkvs_core::merkle::EntryHash;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::DigestedEntry;
use dkvs_proto::record;

use super::write::refusal;
use crate::disk::entry::Stored;
use crate::replica::durability::WriteOptions;
use crate::replica::free_space::Need;
use crate::replica::{Replica, ReplicaError};

/// The result of a merge.
#[derive(Clone, Debug)]
pub struct Merged {
    /// Events that this server had and the incoming record lacked; see [`Record::missed_by`].
    pub missed: Vec<Dot>,
    /// The commit that contains the merged record.
    pub commit: u64,
}

/// A record as its sender has stored it.
struct EncodedRecord<'a> {
    bytes: &'a [u8],
    digest: EntryHash,
}

impl Merged {
    /// The result of merging no record.
    pub const NOTHING: Self = Self { missed: Vec::new(), commit: 0 };

    /// Adds the result of another merge, for a reply about both.
    pub fn add(&mut self, other: Self) {
        self.missed.extend(other.missed);
        self.commit = self.commit.max(other.commit);
    }
}

impl Replica {
    /// Merges another server's record.
    pub fn merge(
        &self,
        key: &Bytes,
        theirs: &Record,
        options: WriteOptions,
        valid: &Lease,
    ) -> Result<Merged, ReplicaError> {
        self.admit(valid, Need::at_least(options.cause))?;
        self.merge_admitted(key, theirs, None, options)
    }

    /// Merges the records of a message, and advances the clock past their timestamps. `copies_of` gives a key's
    /// [copies](WriteOptions::copies). After an error, some may have been merged.
    pub fn merge_all(
        &self,
        from: SocketAddr,
        entries: &[DigestedEntry],
        options: WriteOptions,
        copies_of: impl Fn(&[u8]) -> u16,
        valid: &Lease,
    ) -> Result<Merged, ReplicaError> {
        // Nothing else can write between these merges, so one check of the lease covers them all.
        self.admit(valid, Need::at_least(options.cause))?;
        let mut merged = Merged::NOTHING;
        let mut no_space = None;
        for DigestedEntry { key, record: bytes, digest } in entries {
            let theirs = read_record(bytes)?;
            self.clock.observe(from, &theirs);
            let encoded = digest.map(|digest| EncodedRecord { bytes, digest });
            let options = WriteOptions { copies: copies_of(key), ..options };
            match self.merge_admitted(key, &theirs, encoded, options) {
                // Continue after a full disk, because a later record may be a deletion, which frees space.
                Err(error @ ReplicaError::Refused(Refusal::DiskFull { .. })) => no_space = Some(error),
                one => merged.add(one?),
            }
        }
        no_space.map_or(Ok(merged), Err)
    }

    fn merge_admitted(
        &self,
        key: &Bytes,
        theirs: &Record,
        encoded: Option<EncodedRecord<'_>>,
        options: WriteOptions,
    ) -> Result<Merged, ReplicaError> {
        let state = &mut *self.state.borrow_mut();
        let mut entry = state.quorum_keys.newest(key).entry();
        let siblings = entry.record.siblings().len();
        let missed = entry.record.missed_by(theirs);
        let is_news = entry.merge(theirs).map_err(|refused| refusal(refused, key, &entry, &self.config))?;
        if entry.ask_copies(options.copies) || is_news {
            self.admit_entry(state, key, &entry, options.cause)?;
            self.siblings.warn_if_many(self.config.siblings, key, siblings, entry.record.siblings().len());
            self.drop_expired(&mut entry);
            // The sender's bytes and digest are valid only for exactly the same record. An incomplete record needs a
            // salted digest.
            let is_theirs = is_news && !entry.is_incomplete && entry.record == *theirs;
            let stored = match encoded {
                Some(EncodedRecord { bytes, digest }) if is_theirs => {
                    Stored::with_record(&entry, digest, bytes)
                }
                Some(_) | None => Stored::new(key, &entry, self.salt),
            };
            self.stage_encoded(state, key, &stored);
            self.credit.earn_for(&entry);
        }
        // The reply waits even if nothing was new, because the earlier write that brought the same data may not be
        // committed yet.
        Ok(Merged { missed, commit: self.require_commit(state, state.quorum_keys.commit_of(key), options) })
    }
}

/// Decodes a record from a message. Empty input is the empty record.
pub fn read_record(bytes: &Bytes) -> Result<Record, ReplicaError> {
    if bytes.is_empty() {
        return Ok(Record::new());
    }
    let malformed = |error| Refusal::Invalid(format!("the record in the message cannot be read: {error}"));
    Ok(record::decode(bytes).map_err(malformed)?)
}
