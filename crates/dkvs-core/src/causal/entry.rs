//! The entry that one server keeps for a key, and its changes.
//!
//! An [`Entry`] is the key's record and two notes of this server about it: the last event that it made
//! itself, so that it can count on, and whether something of the record was lost here.
//!
//! ```text
//!   put         new value, next dot of this server ──> the values that its context covers are gone
//!   supersede   the same value once more, with a later dot, in place of values that the put had missed
//!   merge       another server's record
//!   mend        the records of all other owners, for an entry that was lost
//! ```
//! Everything here is a function of its arguments: dots and timestamps come from the caller.
//!
//! The caller checks whether there is room on the disk, and whether the request has expired.

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::record::{Body, OpId, Record, Sibling, Write};
use crate::causal::version::{Dot, VersionVector};
use crate::limits::{RECORD_LEN_MAX, SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};

/// The entry that one server keeps for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The key's record.
    pub record: Record,
    /// The last event that this server made on the key.
    pub own: Option<Dot>,
    /// Whether this server has lost part of the record. The record then contains only later writes, and is
    /// not shown to readers.
    pub is_incomplete: bool,
    /// The most copies that a request has asked for, if these are more than the cluster's number; otherwise 0.
    pub copies: u16,
}

/// A put or delete, as a client asks for it.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The operation, the same in every retry.
    pub op: OpId,
    /// The value or deletion.
    pub body: Body,
    /// The versions that the client has seen. Without a context, the put replaces everything that this server
    /// holds.
    pub context: Option<VersionVector>,
    /// The time from which readers are not shown the value, unless an earlier copy of the put has chosen one.
    pub expires: Option<WallMs>,
}

/// An event that this server made.
#[derive(Clone, Debug)]
pub struct Event {
    /// Its name.
    pub dot: Dot,
    /// The value or deletion that it wrote.
    pub write: Write,
    /// The context for a client that knows of the event; see [`Record::seen_after`].
    pub seen: VersionVector,
}

/// Why an entry was left as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// All values together would be longer than a record may be.
    TooLong {
        /// Their length in bytes.
        len: usize,
    },
    /// Too many values would stand side by side.
    TooManySiblings {
        /// How many there are now.
        siblings: usize,
    },
    /// The record would name more versions than its layout holds. Another server or a context has named
    /// events that no server made.
    TooManyVersions,
}

impl Entry {
    /// Makes the event of a put. If an earlier copy of the put was done already, its event is returned.
    ///
    /// # Errors
    /// When the record would exceed a limit; see [`Refused`].
    pub fn put(
        &mut self,
        Wanted { op, body, context, expires }: Wanted,
        siblings_max: usize,
        hlc: Hlc,
        next_dot: impl FnOnce(&VersionVector, Option<Dot>) -> Dot,
    ) -> Result<Event, Refused> {
        let record = &self.record;
        // A coordinator that failed may have begun the put. If the put had a context, everything that it
        // replaces is gone. If not, it has replaced only the values that the coordinator held.
        let nothing_to_replace = || record.siblings().iter().all(|sibling| sibling.write.op == op);
        let begun = record.written_by(op);
        if let Some(begun) = begun
            && (context.is_some() || nothing_to_replace())
        {
            let context = context.unwrap_or_else(|| record.vv().clone());
            let seen = record.seen_after(&context, begun.dot);
            return Ok(Event { dot: begun.dot, write: begun.write.clone(), seen });
        }
        let expires = begun.map_or(expires, |begun| begun.write.expires);
        let context = context.unwrap_or_else(|| record.vv().clone());
        let kept = record.siblings().iter().filter(|sibling| !context.covers(sibling.dot));
        let len = body.len() + kept.map(|sibling| sibling.write.body.len()).sum::<usize>();
        if len > RECORD_LEN_MAX {
            return Err(Refused::TooLong { len });
        }
        self.admit(&context, siblings_max)?;
        let write = Write { op, hlc, expires, body };
        let dot = self.make_event(&context, write.clone(), next_dot)?;
        Ok(Event { dot, write, seen: self.record.seen_after(&context, dot) })
    }

    /// The second round of a put without a context: a second event that replaces the first one and all values
    /// that it had missed.
    ///
    /// It is made even if another put has replaced the first event meanwhile. That put may never be
    /// acknowledged, and then the missed values would stay.
    ///
    /// # Errors
    /// As [`Entry::put`].
    pub fn supersede(
        &mut self,
        first: &Event,
        missed: &VersionVector,
        next_dot: impl FnOnce(&VersionVector, Option<Dot>) -> Dot,
    ) -> Result<Event, Refused> {
        let mut context = missed.clone();
        context.add(first.dot);
        let dot = self.make_event(&context, first.write.clone(), next_dot)?;
        context.merge(&first.seen);
        Ok(Event { dot, write: first.write.clone(), seen: self.record.seen_after(&context, dot) })
    }

    /// Merges another server's record. Returns whether anything changed.
    ///
    /// # Errors
    /// When the record would exceed its layout.
    pub fn merge(&mut self, theirs: &Record) -> Result<bool, Refused> {
        if self.record.includes(theirs) {
            return Ok(false);
        }
        let mut merged = self.record.clone();
        merged.merge(theirs);
        if !merged.fits() {
            return Err(Refused::TooManyVersions);
        }
        self.record = merged;
        Ok(true)
    }

    /// Completes an entry of which something was lost, with the records of all other owners.
    ///
    /// # Errors
    /// As [`Entry::merge`].
    pub fn repair(&mut self, theirs: &Record) -> Result<(), Refused> {
        self.merge(theirs)?;
        self.is_incomplete = false;
        Ok(())
    }

    /// Notes that a request has asked for so many copies. Returns whether that is news.
    pub fn ask_copies(&mut self, copies: u16) -> bool {
        let is_more = copies > self.copies;
        self.copies = self.copies.max(copies);
        is_more
    }

    /// Whether there is nothing: a server then keeps nothing on its disk either.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        *self == Self { copies: self.copies, ..Self::default() }
    }

    /// Whether there is nothing in it but tombstones.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        !self.is_incomplete && self.record.is_deleted(0)
    }

    /// Whether a get would find a value. One that has expired counts until its bytes are dropped: how much a
    /// server holds must not change by itself.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.record.winner(0).is_some_and(|winner| winner.write.body != Body::Tombstone)
    }

    /// Refuses a put that would leave too many siblings, unless it leaves fewer than there are.
    fn admit(&self, context: &VersionVector, siblings_max: usize) -> Result<(), Refused> {
        let siblings = self.record.siblings();
        let stays = siblings.iter().filter(|sibling| stays(sibling, context)).count();
        if stays < siblings_max || stays + 1 < siblings.len() {
            return Ok(());
        }
        Err(Refused::TooManySiblings { siblings: siblings.len() })
    }

    fn make_event(
        &mut self,
        context: &VersionVector,
        write: Write,
        next_dot: impl FnOnce(&VersionVector, Option<Dot>) -> Dot,
    ) -> Result<Dot, Refused> {
        let Self { record, own, .. } = self;
        let mut known = record.vv().clone();
        known.merge(context);
        let dot = next_dot(&known, *own);
        known.add(dot);
        let siblings = record.siblings().iter().filter(|sibling| stays(sibling, context)).count() + 1;
        if known.len() > VERSION_VECTOR_LEN_MAX || siblings > SIBLINGS_LEN_MAX {
            return Err(Refused::TooManyVersions);
        }
        record.event(context, dot, write);
        *own = Some(dot);
        Ok(dot)
    }
}

/// Whether a value stays beside a new one whose put has this context. An event replaces initial values
/// whatever its context.
fn stays(sibling: &Sibling, context: &VersionVector) -> bool {
    !sibling.dot.actor.is_initial() && !context.covers(sibling.dot)
}
