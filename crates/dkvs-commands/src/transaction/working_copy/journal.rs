//! Records, as *notes*, what clients must be notified of once a batch of transactions on a bundle is
//! committed: its keyspace events, and its reads and writes of *tracked* keys, which clients cache.
//!
//! An attempt that nobody listens to notes nothing. A rollback drops the notes of its transaction.

use bytes::Bytes;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use super::WorkingCopy;
use crate::collections::bundle::entry::KeyRecord;
use crate::error::CommandError;
use crate::events::{Event, EventFlags};

/// Something that an attempt has done. An attempt's notes are in the order of its actions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    /// A transaction has read a key for a client that caches.
    Read(KeyUse),
    /// A key was written or deleted.
    Written(#[serde(with = "wire::bytes")] Bytes),
    /// Like `Written`, by a transaction whose client wants no invalidations for its own writes.
    OwnWrite(KeyUse),
    /// Any key may have been written.
    AllWritten,
    /// An event of a key, and the flags that have chosen it. Only the writer publishes it, so it is never relayed.
    #[serde(skip)]
    Event(Event, Bytes, EventFlags),
    /// Further events of this kind did not fit the memory.
    #[serde(skip)]
    EventsLost(Event, EventFlags),
}

/// A key that a transaction has read or written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    /// The number by which the caller knows the transaction.
    pub transaction: u64,
    /// The key's name.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The time until the key expires, afterwards.
    pub ttl_ms: Option<u64>,
}

#[derive(Clone, Default)]
pub(super) struct Journal {
    notes: Vec<Note>,
    size: JournalSize,
    has_writes: bool,
    /// The number of the present transaction, if its reads are tracked.
    reader: Option<u64>,
    /// The number of the present transaction, if its writes are noted as its own.
    writer: Option<u64>,
}

/// How far a journal is filled, which is all that a savepoint needs of it.
#[derive(Clone, Copy, Default)]
pub(super) struct JournalSize {
    count: usize,
    len: usize,
    has_overflowed: bool,
    has_lost_events: bool,
}

impl Journal {
    pub(super) fn size(&self) -> JournalSize {
        self.size
    }

    pub(super) fn roll_back(&mut self, size: JournalSize) {
        self.notes.truncate(size.count);
        self.size = size;
    }

    /// Moves the notes between two savepoints behind the later ones.
    pub(super) fn postpone(&mut self, start: JournalSize, end: JournalSize) {
        self.notes[start.count..].rotate_left(end.count - start.count);
    }

    /// A full journal takes only losses, and each kind once, so they are its last few notes.
    fn note_loss(&mut self, loss: Note) {
        self.size.has_lost_events = true;
        let mut losses = self.notes.iter().rev().take_while(|note| matches!(note, Note::EventsLost(..)));
        if !losses.any(|noted| *noted == loss) {
            self.notes.push(loss);
            self.size.count += 1;
        }
    }
}

impl WorkingCopy<'_> {
    /// Makes the attempt record its writes, because some keys are tracked.
    pub fn note_writes(&mut self) {
        self.journal.has_writes = self.is_bundle;
    }

    /// Sets the number under which the next transaction's reads are tracked. `None` turns that off.
    pub fn track_reads(&mut self, number: Option<u64>) {
        self.journal.reader = number.filter(|_| self.is_bundle);
        self.journal.has_writes |= self.journal.reader.is_some();
    }

    /// Sets the number under which the next transaction's writes are noted as its own. `None` turns that off.
    pub fn track_own_writes(&mut self, number: Option<u64>) {
        self.journal.writer = number;
    }

    /// Whether [`note_read`](Self::note_read) does anything.
    #[must_use]
    pub fn tracks_reads(&self) -> bool {
        self.journal.reader.is_some()
    }

    /// Notes that the reply of the last command depends on a key.
    ///
    /// # Errors
    /// If the attempt has noted too much.
    pub fn note_read(&mut self, name: &Bytes) -> Result<(), CommandError> {
        let Some(transaction) = self.journal.reader else { return Ok(()) };
        let record = self.record(name)?;
        self.note(name, Note::Read(self.key_use(transaction, name, record.as_ref())));
        if self.journal.size.has_overflowed { Err(CommandError::ReadTooLarge) } else { Ok(()) }
    }

    fn key_use(&self, transaction: u64, name: &Bytes, record: Option<&KeyRecord>) -> KeyUse {
        let expires = record.filter(|record| record.is_expiring()).and_then(|record| record.value.expires);
        let ttl_ms = expires.map(|expires| expires.saturating_sub(self.clock.now));
        KeyUse { transaction, key: name.clone(), ttl_ms }
    }

    /// Whether the attempt has had more events than fit its memory.
    #[must_use]
    pub fn has_lost_events(&self) -> bool {
        self.journal.size.has_lost_events
    }

    /// Takes the notes of the whole attempt.
    pub fn take_notes(&mut self) -> Vec<Note> {
        let Journal { mut notes, size, .. } = std::mem::take(&mut self.journal);
        if size.has_overflowed {
            notes.push(Note::AllWritten);
        }
        notes
    }

    pub(in crate::transaction) fn note_event(&mut self, event: Event, name: &Bytes) {
        let flags = self.totals.event_flags;
        if !flags.publishes(event) {
            return;
        }
        self.note(name, Note::Event(event, name.clone(), flags));
        if self.journal.size.has_overflowed {
            self.journal.note_loss(Note::EventsLost(event, flags));
        }
    }

    /// Records a write, before the key gets the record `after`. Placeholders are invisible to clients, and so are
    /// not recorded.
    pub(super) fn note_write(&mut self, name: &Bytes, after: Option<&KeyRecord>) {
        if !self.journal.has_writes {
            return;
        }
        let before = self.contents.touched.get(name).and_then(|key| key.record.as_ref());
        if before.into_iter().chain(after).all(KeyRecord::is_placeholder) {
            return;
        }
        // The deletion of an expired key is no client's own write, whichever command has found it.
        let is_expiry = before.filter(|record| !record.is_placeholder()).is_some_and(|record| {
            record.value.expires.is_some_and(|expires| self.clock.has_passed(expires, record.timekeeper))
        });
        let note = match self.journal.writer {
            Some(transaction) if !is_expiry => Note::OwnWrite(self.key_use(transaction, name, after)),
            Some(_) | None => Note::Written(name.clone()),
        };
        self.note(name, note);
    }

    pub(super) fn note_flush(&mut self) {
        if self.journal.has_writes {
            self.note(b"", Note::AllWritten);
        }
    }

    /// Runs two operations in order, and records their notes in the opposite order.
    pub(in crate::transaction) fn noting_in_reverse<A, E>(
        &mut self,
        first: impl FnOnce(&mut Self) -> Result<A, E>,
        second: impl FnOnce(&mut Self, &A) -> Result<(), E>,
    ) -> Result<A, E> {
        let start = self.journal.size();
        let result = first(self)?;
        let end = self.journal.size();
        second(self, &result)?;
        self.journal.postpone(start, end);
        Ok(result)
    }

    fn note(&mut self, name: &[u8], note: Note) {
        let Journal { notes, size, .. } = &mut self.journal;
        size.len += size_of::<Note>() + name.len();
        size.has_overflowed |= size.len > self.procedure_limits.journal_len_max;
        if !size.has_overflowed {
            notes.push(note);
            size.count += 1;
        }
    }
}
