//! Records, as *notes*, what clients must be notified of once a batch of transactions (a *run*) on a bundle is
//! committed: its keyspace events, and its reads and writes of *tracked* keys, which clients cache.
//!
//! A run that nobody listens to notes nothing. A rollback drops the notes of its transaction.

use bytes::Bytes;

use super::WorkingCopy;
use crate::collections::bundle::entry::{ABSENT_REVISION, KeyRecord};
use crate::error::CommandError;
use crate::events::{Event, EventFlags};

/// Something that a run has done. A run's notes are in the order of its actions.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The transaction with this index in its batch has read a key for a client that caches.
    Read(usize, Bytes, Sighting),
    /// A key was written or deleted.
    Written(Bytes),
    /// Any key may have been written.
    AllWritten,
    /// An event of a key, and the flags that have chosen it.
    Event(Event, Bytes, EventFlags),
    /// Further events did not fit the memory.
    EventsLost,
}

/// The state in which a read has found a key.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// The key's revision, which each write changes. All absent keys have the same.
    pub revision: u64,
    /// The time until it expires.
    pub ttl_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct Journal {
    notes: Vec<Note>,
    size: JournalSize,
    has_writes: bool,
    /// The index of the present transaction, if its reads are tracked.
    reader: Option<usize>,
}

/// How far a journal is filled, which is all that a savepoint needs of it.
#[derive(Clone, Copy, Default)]
pub(super) struct JournalSize {
    count: usize,
    len: usize,
    has_overflowed: bool,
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
}

impl WorkingCopy<'_> {
    /// Makes the run record its writes, because some keys are tracked.
    #[doc(hidden)]
    pub fn note_writes(&mut self) {
        self.journal.has_writes = self.is_bundle;
    }

    /// Sets the batch index under which the next transaction's reads are tracked. `None` turns that off.
    #[doc(hidden)]
    pub fn track_reads(&mut self, index: Option<usize>) {
        self.journal.reader = index.filter(|_| self.is_bundle);
        self.journal.has_writes |= self.journal.reader.is_some();
    }

    /// Whether [`note_read`](Self::note_read) does anything.
    #[doc(hidden)]
    #[must_use]
    pub fn tracks_reads(&self) -> bool {
        self.journal.reader.is_some()
    }

    /// Notes that the reply of the last command depends on a key.
    ///
    /// # Errors
    /// If the run has noted too much.
    #[doc(hidden)]
    pub fn note_read(&mut self, name: &Bytes) -> Result<(), CommandError> {
        let Some(index) = self.journal.reader else { return Ok(()) };
        let sighting = self.sight(name)?;
        self.note(name, Note::Read(index, name.clone(), sighting));
        if self.journal.size.has_overflowed { Err(CommandError::ReadTooLarge) } else { Ok(()) }
    }

    /// The present state of a key.
    ///
    /// # Errors
    /// If its name is too long, or the directory is malformed.
    #[doc(hidden)]
    pub fn sight(&mut self, name: &Bytes) -> Result<Sighting, CommandError> {
        let record = self.record(name)?.filter(|record| !record.is_placeholder());
        let expires = record.as_ref().and_then(|record| record.value.expires);
        Ok(Sighting {
            revision: record.map_or(ABSENT_REVISION, |record| record.revision),
            ttl_ms: expires.map(|expires| expires.saturating_sub(self.clock.now)),
        })
    }

    /// Takes the notes of the whole run.
    #[doc(hidden)]
    pub fn take_notes(&mut self) -> Vec<Note> {
        let Journal { mut notes, size, .. } = std::mem::take(&mut self.journal);
        if size.has_overflowed {
            notes.push(Note::AllWritten);
            notes.extend((!self.totals.event_flags.is_empty()).then_some(Note::EventsLost));
        }
        notes
    }

    pub(in crate::transaction) fn note_event(&mut self, event: Event, name: &Bytes) {
        let flags = self.totals.event_flags;
        if flags.publishes(event) {
            self.note(name, Note::Event(event, name.clone(), flags));
        }
    }

    /// Records a write, before the key gets the record `after`. The placeholders that `WATCH` writes for absent keys
    /// are invisible to clients, and so are not recorded.
    pub(super) fn note_write(&mut self, name: &Bytes, after: Option<&KeyRecord>) {
        if !self.journal.has_writes {
            return;
        }
        let before = self.contents.touched.get(name).and_then(|key| key.record.as_ref());
        if before.into_iter().chain(after).any(|record| !record.is_placeholder()) {
            self.note(name, Note::Written(name.clone()));
        }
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
