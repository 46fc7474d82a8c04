//! Checks that siblings fit their context.
//!
//! Every get and every disk shows siblings together with a version vector. The vector covers all events
//! behind the siblings. An event adds its value and removes the values that its context covers. Records are
//! only merged.
//!
//! ```text
//!   A1 put, context {}      B1 put, context {}      A2 put, context {A1}
//!
//!   vector {A1, B1}   shows A1 B1        A1 ──> A2
//!   vector {A2, B1}   shows A2 B1        B1
//! ```
//!
//! So a single sight is enough for two checks. They need no times and no quorums. Damage is no excuse,
//! because an emptied or restored disk shows less, but never a mixture that no history explains:
//!
//! - No value is shown beside a write whose context covers it ([`Sight::returned`]).
//! - Every covered value is shown, unless it may have expired or a covered event may have replaced it
//!   ([`Sight::lost`]). Nobody knows which values a blind write replaced.
//!
//! The first check needs a write that is *shown*, not only covered. The context of a put names an event by
//! its number, and so covers all earlier events of the same actor. It does not cover the values that those
//! events had replaced. A replica that lags behind may learn the number first.
//!
//! [`accounted`] checks a whole history against its last record. Every missing write must have been replaced
//! by a write that is there, or by one that was itself replaced in this way. Two missing writes that replaced
//! each other are a violation.

use std::collections::BTreeSet;

use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Dot, VersionVector};

use super::evidence::{Fate, Key, Read, Write};
use crate::history::ValueId;

/// Siblings shown together with a vector: by a get or a disk.
#[derive(Clone, Debug)]
pub struct Sight<'a> {
    key: &'a Key<'a>,
    seen: &'a VersionVector,
    shown: Shown<'a>,
    /// Events that the contexts of all covered events cover.
    replaced: VersionVector,
    /// Whether the vector covers events that were never seen on a disk.
    unseen_events: bool,
    /// Events that the contexts of the shown writes cover.
    replaced_by_shown: VersionVector,
}

#[derive(Clone, Debug)]
enum Shown<'a> {
    /// Values, and the numbers of writes that may be hidden.
    Values(&'a [Option<ValueId>], &'a BTreeSet<ValueId>),
    Dots(BTreeSet<Dot>),
}

impl<'a> Sight<'a> {
    /// The siblings of a get.
    #[must_use]
    pub fn of_read(key: &'a Key<'a>, read: &'a Read<'a>) -> Self {
        Self::new(key, read.context, Shown::Values(read.values, read.hidden()))
    }

    /// The siblings on a disk.
    #[must_use]
    pub fn of_record(key: &'a Key<'a>, record: &'a Record) -> Self {
        let dots = record.siblings().iter().map(|sibling| sibling.dot).collect();
        Self::new(key, record.vv(), Shown::Dots(dots))
    }

    fn new(key: &'a Key<'a>, seen: &'a VersionVector, shown: Shown<'a>) -> Self {
        let mut sight = Self {
            key,
            seen,
            shown,
            unseen_events: key.covers_unseen_events(seen),
            replaced: VersionVector::new(),
            replaced_by_shown: VersionVector::new(),
        };
        for write in &key.writes {
            let Some(context) = write.context else { continue };
            if !covers_any(seen, write) {
                continue;
            }
            sight.replaced.merge(context);
            if sight.shows(write) {
                sight.replaced_by_shown.merge(context);
            }
        }
        sight
    }

    /// Returns each write that is shown although it was replaced, with a shown write that replaced it. The
    /// context of that write covers every event that could show the first one.
    #[must_use]
    pub fn returned(&self) -> Vec<(&'a Write<'a>, &'a Write<'a>)> {
        match &self.shown {
            Shown::Values(values, _) => {
                values.iter().filter_map(|&value| self.value_returned(value)).collect()
            }
            Shown::Dots(dots) => {
                let returned = |dot: &&Dot| self.replaced_by_shown.covers(**dot);
                let pair = |&dot: &Dot| Some((self.key.writes.iter().find(|w| w.dots.contains(&dot))?, dot));
                let pairs = dots.iter().filter(returned).filter_map(pair);
                pairs.filter_map(|(write, dot)| Some((write, self.replacer(write, dot)?))).collect()
            }
        }
    }

    fn value_returned(&self, value: Option<ValueId>) -> Option<(&'a Write<'a>, &'a Write<'a>)> {
        let bearers = self.key.bearers(value, self.seen);
        let &(write, dot) = bearers.first()?;
        let all_replaced = bearers.iter().all(|&(_, dot)| self.replaced_by_shown.covers(dot));
        if all_replaced { Some((write, self.replacer(write, dot)?)) } else { None }
    }

    fn replacer(&self, write: &Write<'_>, dot: Dot) -> Option<&'a Write<'a>> {
        let covers = |by: &Write<'_>| by.context.is_some_and(|context| context.covers(dot));
        let mut writes = self.key.writes.iter();
        writes.find(|by| by.number != write.number && covers(by) && self.shows(by))
    }

    /// Whether the sight certainly shows this write.
    fn shows(&self, write: &Write<'_>) -> bool {
        match &self.shown {
            Shown::Values(values, _) if write.value.is_some() => values.contains(&write.value),
            Shown::Values(values, _) => {
                let deletions = self.key.bearers(None, self.seen);
                values.contains(&None) && deletions.iter().all(|(other, _)| other.number == write.number)
            }
            Shown::Dots(dots) => write.dots.iter().any(|dot| dots.contains(dot)),
        }
    }

    /// Returns the covered writes that are missing without an explanation.
    #[must_use]
    pub fn lost(&self) -> Vec<(&'a Write<'a>, Dot)> {
        let writes = self.key.writes.iter().filter(|write| !self.may_show(write));
        writes.filter_map(|write| Some((write, self.unexplained(write)?))).collect()
    }

    /// Whether the sight may show the write. A get does not say which deletion it shows, or which values it
    /// hides.
    fn may_show(&self, write: &Write<'_>) -> bool {
        match &self.shown {
            Shown::Values(values, hidden) => values.contains(&write.value) || hidden.contains(&write.number),
            Shown::Dots(dots) => {
                write.dots.iter().any(|dot| dots.contains(dot) || self.key.forgotten.holds(*dot))
            }
        }
    }

    /// Returns a covered dot of the write that nothing replaced.
    fn unexplained(&self, write: &Write<'_>) -> Option<Dot> {
        let covered = || write.dots.iter().copied().filter(|&dot| self.seen.covers(dot));
        let by_context = |dot| self.replaced.covers(dot) || self.hidden_replacer(write, dot);
        if covered().all(by_context) || self.blind_replacer(write) {
            return None;
        }
        // One execution of a blind write may have replaced the other.
        if write.is_blind() && covered().any(by_context) {
            return None;
        }
        covered().find(|&dot| !by_context(dot))
    }

    fn blind_replacer(&self, write: &Write<'_>) -> bool {
        self.key.writes.iter().any(|by| {
            by.is_blind() && by.may_replace(write) && (covers_any(self.seen, by) || self.may_cover_unseen(by))
        })
    }

    fn hidden_replacer(&self, write: &Write<'_>, dot: Dot) -> bool {
        self.key.writes.iter().any(|by| {
            by.number != write.number
                && by.context.is_some_and(|context| context.covers(dot))
                && self.may_cover_unseen(by)
        })
    }

    /// Whether the vector may cover an event of this write that was never seen on a disk.
    fn may_cover_unseen(&self, write: &Write<'_>) -> bool {
        self.unseen_events && write.may_have_unseen_events(self.key)
    }
}

fn covers_any(seen: &VersionVector, write: &Write<'_>) -> bool {
    write.dots.iter().any(|&dot| seen.covers(dot))
}

/// Returns the writes that the siblings of `last` explain: the siblings themselves, and all writes that an
/// explained write may have replaced. Forgotten deletions count as siblings.
#[must_use]
pub fn accounted(key: &Key<'_>, last: &Record) -> BTreeSet<ValueId> {
    let stays = |dot| last.holds(dot) || key.forgotten.holds(dot);
    let alive = |write: &&Write<'_>| write.dots.iter().any(|&dot| stays(dot));
    let mut open: Vec<&Write<'_>> = key.writes.iter().filter(alive).collect();
    let mut accounted: BTreeSet<ValueId> = open.iter().map(|write| write.number).collect();
    while let Some(by) = open.pop() {
        for write in key.writes.iter().filter(|write| by.may_replace(write)) {
            if write.fate != Fate::Failed && write.may_have_happened(key) && accounted.insert(write.number) {
                open.push(write);
            }
        }
    }
    accounted
}
