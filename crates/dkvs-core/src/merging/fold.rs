//! Folds the shares of a number into one, so that it does not grow with each crash of its coordinators.
//!
//! A share cannot simply be added to another. Its actor may have written a later total that has not arrived yet, which
//! would then count twice. So the fold removes the share's element too, which voids all that comes late:
//!
//! ```text
//!   at first        element "10"   shares: A +2, B +5
//!   C seals it      element "10"   shares: A +2, B +5       element zero   shares: C +1
//!   C folds it                                              element zero   shares: C +18
//! ```
//! An increment always goes to the newest element of its name. So an owner that holds C's element adds nothing more to
//! the older ones: they are *sealed*.
//!
//! # Invariants
//! - A fold needs the records that all owners had after they held the newest element. What those lack is on no owner,
//!   so it was never acknowledged.
//! - Only the actor of the newest element folds. If it dies, the next one seals that element too, and so voids a fold
//!   that comes late.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::editor::Editor;
use super::reading::{Reading, number, precedence};
use crate::causal::part::{Element, Part};
use crate::causal::version::{Dot, VersionVector};
use crate::register::Kind;

/// Elements with their dots.
type DottedElements<'a> = Vec<(Dot, &'a Element)>;

/// The sealed elements of a name, and the element that takes their sum.
struct Fold {
    sealed: Vec<Dot>,
    newest: Dot,
    start: i64,
}

impl Editor<'_> {
    /// Whether this actor has sealed shares that it has not folded yet.
    #[must_use]
    pub fn has_sealed_shares(&self) -> bool {
        !self.folds().is_empty()
    }

    /// Folds what this actor has sealed. All owners have known the events `held_by_all`, and the record includes what
    /// each of them held afterwards.
    pub fn fold_shares(&mut self, held_by_all: &VersionVector) {
        let mut folds = self.folds();
        folds.retain(|fold| fold.sealed.iter().chain([&fold.newest]).all(|dot| held_by_all.covers(*dot)));
        let Some(reading) = Reading::of(self.record, self.now) else { return };
        if folds.is_empty() {
            return;
        }
        let heads = self.begin(reading.kind());

        let mut added: BTreeMap<Dot, i128> = BTreeMap::new();
        for share in self.record.parts().iter().filter_map(Part::share) {
            let sum = added.entry(share.element).or_default();
            *sum = sum.saturating_add(share.total);
        }
        let sealed: BTreeSet<Dot> = folds.iter().flat_map(|fold| &fold.sealed).copied().collect();
        self.record.remove_parts(|part| sealed.contains(&part.dot));
        self.remove_void_shares();
        for Fold { sealed, newest, start } in folds {
            let shares = sealed.iter().filter_map(|element| added.get(element)).copied();
            self.add_to_share(newest, shares.fold(start.into(), i128::saturating_add));
        }
        self.finish(heads);
    }

    /// Writes a new element for a number, if this actor's first share of it would be one too many.
    pub(super) fn seal_if_crowded(&mut self, name: &[u8]) -> Option<Dot> {
        let rivals: DottedElements<'_> =
            self.dotted_elements().filter(|(_, element)| element.name == name).collect();
        let is_of_name = |part: &&Part| {
            part.share().is_some_and(|share| rivals.iter().any(|(dot, _)| *dot == share.element))
        };
        let actors: Vec<_> =
            self.record.parts().iter().filter(is_of_name).map(|part| part.dot.actor).collect();
        // An actor with a share seals nothing, or two datacenters would take turns with each increment.
        let has_share = self.actor.is_some_and(|own| actors.contains(&own));
        if has_share || actors.len() < self.shares_max {
            return None;
        }
        self.start_of(&rivals)?;
        let latest = latest_of(&rivals)?;
        // It has the timestamp of the latest value, and loses against that until the fold has replaced it.
        Some(self.write_zero(latest.head, name, latest.written))
    }

    fn folds(&self) -> Vec<Fold> {
        let is_own_zero =
            |&(dot, element): &(Dot, &Element)| Some(dot.actor) == self.actor && element.value.is_none();
        if self.dotted_elements().nth(1).is_none() || !self.dotted_elements().any(|one| is_own_zero(&one)) {
            return Vec::new();
        }
        let Some(reading) = Reading::of(self.record, self.now) else { return Vec::new() };
        let mut elements: DottedElements<'_> = self.dotted_elements().collect();
        elements.sort_unstable_by_key(|&(dot, element)| (&element.name, element.position, dot));
        let fold = |rivals: &[(Dot, &Element)]| {
            let (newest, sealed) = rivals.split_last()?;
            let is_alive = reading.heads.iter().any(|head| head.id == newest.1.head);
            if sealed.is_empty() || !is_own_zero(newest) || !is_alive || !outranks_plain(newest.1, rivals) {
                return None;
            }
            let sealed = sealed.iter().map(|(dot, _)| *dot).collect();
            Some(Fold { sealed, newest: newest.0, start: self.start_of(rivals)? })
        };
        elements.chunk_by(|(_, one), (_, other)| one.name == other.name).filter_map(fold).collect()
    }

    /// The value that a fold adds to the shares. `None` if these elements cannot be folded.
    fn start_of(&self, rivals: &[(Dot, &Element)]) -> Option<i64> {
        let latest = latest_of(rivals)?;
        // The elements of concurrent creators expire separately.
        if rivals.iter().any(|(_, element)| element.head != latest.head) {
            return None;
        }
        let Some(value) = &latest.value else { return Some(0) };
        // A plain sibling competes with a counter's value, and could not replace it within a share.
        if latest.head.kind == Kind::STRING && !self.record.siblings().is_empty() {
            return None;
        }
        number(value)
    }

    fn dotted_elements(&self) -> impl Iterator<Item = (Dot, &Element)> {
        self.record.parts().iter().filter_map(|part| Some((part.dot, part.element()?)))
    }
}

/// The element whose value a reading shows.
fn latest_of<'a>(rivals: &[(Dot, &'a Element)]) -> Option<&'a Element> {
    let latest = rivals.iter().min_by_key(|(dot, element)| (Reverse(precedence(element)), *dot));
    latest.map(|(_, element)| *element)
}

/// Whether the newest element alone still hides each plain sibling that the elements of a counter hide together.
fn outranks_plain(newest: &Element, rivals: &[(Dot, &Element)]) -> bool {
    newest.head.kind != Kind::STRING || rivals.iter().all(|(_, rival)| rival.written <= newest.written)
}
