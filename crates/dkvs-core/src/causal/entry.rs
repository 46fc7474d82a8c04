//! One server's copy of a key, and the operations that change it.
//!
//! An [`Entry`] is the key's record plus local metadata: the last dot that this server issued, whether data was lost to
//! corruption, and the number of copies requested.
//!
//! ```text
//!   put         adds a value under this server's next dot, and drops the values that its context covers
//!   supersede   rewrites that value under a later dot and timestamp, and drops the values that the put missed
//!   merge       merges another server's record
//!   repair      rebuilds a corrupt entry from the records of all other owners
//! ```
//! The caller supplies dots and timestamps. It also checks free disk space and the request's deadline.

use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::record::{Body, OpId, Record, Sibling, Write};
use crate::causal::version::{Dot, VersionVector};
use crate::limits::{RECORD_LEN_MAX, SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};
use crate::merging::MergedValue;

/// The entry that one server keeps for a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The key's record.
    pub record: Record,
    /// The last dot that this server issued for the key.
    pub own: Option<Dot>,
    /// Whether this server lost part of the record to corruption. The entry then holds only later writes, and is hidden
    /// from readers.
    pub is_incomplete: bool,
    /// The largest N that a request has asked for, if it exceeds the cluster's N; otherwise 0.
    pub copies: u16,
}

/// A put or delete, as a client asks for it.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The operation, the same in every retry.
    pub op: OpId,
    /// The value or deletion.
    pub body: Body,
    /// The versions that the client has seen. Without a context, the put replaces all that this server holds.
    pub context: Option<VersionVector>,
    /// The expiry time. A retry keeps the time that its first attempt chose.
    pub expires: Option<WallMs>,
}

/// A write that this server has applied, with the dot that it issued for it.
#[derive(Clone, Debug)]
pub struct Event {
    /// The event's dot.
    pub dot: Dot,
    /// The value or deletion that the event wrote.
    pub write: Write,
    /// The context for a client that knows of the event; see [`Record::seen_after`].
    pub seen: VersionVector,
}

/// Why a change was refused. The entry is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The siblings' total size would exceed the record limit.
    TooLong {
        /// The total size, in bytes.
        len: usize,
    },
    /// The put would leave too many siblings.
    TooManySiblings {
        /// The current number of siblings.
        siblings: usize,
    },
    /// The record would exceed the limits of its format: a peer or a context named events that no server made.
    TooManyVersions,
}

impl Entry {
    /// Applies a put and returns its event. A retry of a put that was already applied returns the original event.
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
        // A failed coordinator may have applied this put already. If the put has a context, that attempt replaced all
        // that it had to. A put without a context replaced only the values that the failed coordinator held.
        let nothing_to_replace =
            || record.parts().is_empty() && record.siblings().iter().all(|sibling| sibling.write.op == op);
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

    /// Makes the second event of a *blind* put, which is a put without a context. It replaces the `first` event, and
    /// the values in `missed`, which other owners held and the coordinator had not seen.
    ///
    /// The event is made even if another put has replaced the first one meanwhile. That put may never be acknowledged,
    /// and the missed values would then survive.
    ///
    /// The new event has the timestamp `now`, because it may replace writes that began after the first event. With the
    /// first event's timestamp, an older sibling that had lost to such a write would be the latest again.
    ///
    /// # Errors
    /// The same errors as [`Entry::put`].
    pub fn supersede_at(
        &mut self,
        now: Hlc,
        first: &Event,
        missed: &VersionVector,
        next_dot: impl FnOnce(&VersionVector, Option<Dot>) -> Dot,
    ) -> Result<Event, Refused> {
        let mut context = missed.clone();
        context.add(first.dot);
        let write = Write { hlc: now.max(first.write.hlc), ..first.write.clone() };
        let dot = self.make_event(&context, write.clone(), next_dot)?;
        context.merge(&first.seen);
        Ok(Event { dot, write, seen: self.record.seen_after(&context, dot) })
    }

    /// Merges another server's record. Returns whether anything changed.
    ///
    /// # Errors
    /// When the record would exceed the limits of its format.
    pub fn merge(&mut self, theirs: &Record) -> Result<bool, Refused> {
        if self.record.includes(theirs) {
            return Ok(false);
        }
        if !self.record.fits_with(theirs) {
            return Err(Refused::TooManyVersions);
        }
        self.record.merge(theirs);
        Ok(true)
    }

    /// Completes an entry after corruption. `theirs` is the merge of all other owners' records.
    ///
    /// # Errors
    /// The same errors as [`Entry::merge`].
    pub fn repair(&mut self, theirs: &Record) -> Result<(), Refused> {
        self.merge(theirs)?;
        self.is_incomplete = false;
        Ok(())
    }

    /// Records that a request asked for N = `copies`. Returns whether that raised the stored number.
    pub fn ask_copies(&mut self, copies: u16) -> bool {
        let is_more = copies > self.copies;
        self.copies = self.copies.max(copies);
        is_more
    }

    /// Whether the entry is empty. An empty entry is not stored.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        *self == Self { copies: self.copies, ..Self::default() }
    }

    /// Whether the entry is complete and holds only tombstones.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        !self.is_incomplete && self.record.is_deleted(0)
    }

    /// Whether the entry holds a value. An expired value counts until its bytes are dropped, so that key counts do not
    /// depend on the clock.
    #[must_use]
    pub fn is_live(&self) -> bool {
        match MergedValue::of(&self.record, 0) {
            Some(merged) => !merged.has_expired(),
            None => self.record.winner(0).is_some_and(|winner| winner.write.body != Body::Tombstone),
        }
    }

    /// Refuses a put that would leave too many siblings, unless it reduces their number.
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
        // The context may name dots that this copy lacks. The new dot must differ from those too.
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

/// Whether a sibling survives a put with this context. Initial values, from a server's command line, never do.
fn stays(sibling: &Sibling, context: &VersionVector) -> bool {
    !sibling.dot.actor.is_initial() && !context.covers(sibling.dot)
}
