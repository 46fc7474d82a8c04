//! Folds the shares of a number into one. A *share* is the sum of one actor's increments to an *element*, which holds
//! the number's start value. Each crash of a coordinator creates a new actor, so without folding a record would collect
//! shares without bound.
//!
//! A share cannot simply be added to another. Its actor may have written a later total that has not arrived yet, which
//! would then count twice. So the fold removes the share's element too, which invalidates any total that arrives late:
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
//! - A fold needs each owner's record, read after that owner held the newest element. An increment that these records
//!   lack is on no owner, so it was never acknowledged.
//! - Only the actor of the newest element folds. If it dies, the next actor seals that element too, and so invalidates
//!   a fold that arrives late.
//! - A put with an old context cannot remove the folded sum. So a later plain sibling (the result of a put or delete)
//!   invalidates a counter's *seals*, the elements that seal older ones.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::editor::Editor;
use super::merged_value::{MergedValue, is_seal, number, precedence};
use crate::causal::part::{Element, HeadId, Part, PartBody};
use crate::causal::version::{Dot, VersionVector};
use crate::register::Kind;

/// Elements with their dots.
type DottedElements<'a> = Vec<(Dot, &'a Element)>;

/// The sealed elements of a name, and the element that receives their sum.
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

    /// Folds the shares that this actor has sealed. Every owner must have known the events in `held_by_all`, and the
    /// record must include what each owner held after that.
    pub fn fold_shares(&mut self, held_by_all: &VersionVector) {
        let mut folds = self.folds();
        folds.retain(|fold| fold.sealed.iter().chain([&fold.newest]).all(|dot| held_by_all.covers(*dot)));
        let Some(merged) = MergedValue::of(self.record, self.now) else { return };
        if folds.is_empty() {
            return;
        }
        let heads = self.begin(merged.kind());

        let mut added: BTreeMap<Dot, i128> = BTreeMap::new();
        for share in self.record.parts().iter().filter_map(Part::share) {
            let sum = added.entry(share.element).or_default();
            *sum = sum.saturating_add(share.total);
        }
        let sealed: BTreeSet<Dot> = folds.iter().flat_map(|fold| &fold.sealed).copied().collect();
        self.record.remove_parts(|part| sealed.contains(&part.dot));
        self.remove_orphaned_shares();
        for Fold { sealed, newest, start } in folds {
            let shares = sealed.iter().filter_map(|element| added.get(element)).copied();
            self.add_to_share(newest, shares.fold(start.into(), i128::saturating_add));
        }
        self.finish(heads);
    }

    /// Writes a new element that seals `newest`, if this actor has no share in the number yet and another share would
    /// exceed `shares_max`. Returns the new element's dot.
    pub(super) fn seal_if_crowded(&mut self, newest: Dot, name: &[u8]) -> Option<Dot> {
        let rivals: DottedElements<'_> =
            self.dotted_elements().filter(|(_, element)| element.name == name).collect();
        let head = rivals.iter().find(|(dot, _)| *dot == newest)?.1.head;
        let is_of_number = |part: &&Part| {
            let mut of_head = rivals.iter().filter(|(_, element)| element.head == head);
            part.share().is_some_and(|share| of_head.any(|(dot, _)| *dot == share.element))
        };
        let actors: Vec<_> =
            self.record.parts().iter().filter(is_of_number).map(|part| part.dot.actor).collect();
        // An actor with a share seals nothing, or two datacenters would seal each other's elements with each increment.
        let has_share = self.actor.is_some_and(|own| actors.contains(&own));
        if has_share || actors.len() < self.shares_max {
            return None;
        }
        // A seal is useless unless the elements can be folded afterwards.
        self.start_of(head, &rivals)?;
        // The seal copies the timestamp of the latest value. As a zero it loses that tie, until the fold removes the
        // value.
        let written = latest_of(head, &rivals)?.written;
        let position = self.next_position();
        let name = Bytes::copy_from_slice(name);
        Some(self.write(PartBody::Element(Element { head, written, position, name, value: None })))
    }

    fn folds(&self) -> Vec<Fold> {
        // A fold needs at least two elements, one of them a zero that this actor has written.
        if self.dotted_elements().nth(1).is_none() || !self.dotted_elements().any(|one| self.is_own_zero(one))
        {
            return Vec::new();
        }
        let Some(merged) = MergedValue::of(self.record, self.now) else { return Vec::new() };
        let mut elements: DottedElements<'_> = self.dotted_elements().collect();
        elements.sort_unstable_by_key(|&(dot, element)| (&element.name, element.position, dot));
        let by_name = elements.chunk_by(|(_, one), (_, other)| one.name == other.name);
        let mut folds = Vec::new();
        for rivals in by_name.filter(|rivals| rivals.len() > 1) {
            // The elements of concurrent creators expire separately, so each head has its own fold.
            folds.extend(merged.heads.iter().filter_map(|head| self.fold_of(head.id, rivals)));
        }
        folds
    }

    /// Plans the fold of one name under `head`, if one is possible. `rivals` are all elements of that name, newest
    /// last.
    fn fold_of(&self, head: HeadId, rivals: &[(Dot, &Element)]) -> Option<Fold> {
        let mut sealed: DottedElements<'_> =
            rivals.iter().filter(|(_, element)| element.head == head).copied().collect();
        let (newest, element) = sealed.pop()?;
        if sealed.is_empty() || !self.is_own_zero((newest, element)) {
            return None;
        }
        // Only a seal may hold a counter's sum, and it must hide every plain sibling that the sealed elements hid.
        let is_latest = sealed.iter().all(|(_, older)| older.written <= element.written);
        if head.kind == Kind::STRING && !(is_seal(element) && is_latest) {
            return None;
        }
        let sealed = sealed.into_iter().map(|(dot, _)| dot).collect();
        Some(Fold { sealed, newest, start: self.start_of(head, rivals)? })
    }

    /// The value that a fold adds to the shares. `None` if the elements of this head cannot be folded.
    fn start_of(&self, head: HeadId, rivals: &[(Dot, &Element)]) -> Option<i64> {
        if self.has_base() {
            return None;
        }
        let mut values = rivals.iter().filter(|(_, element)| element.head == head && element.value.is_some());
        if values.next().is_none() {
            return Some(0);
        }
        // A start value competes with the values under other heads, and a counter's also with plain siblings. Folded
        // into a share, it would be added to them instead.
        let has_plain = head.kind == Kind::STRING && !self.record.siblings().is_empty();
        if has_plain || rivals.iter().any(|(_, element)| element.head != head) {
            return None;
        }
        latest_of(head, rivals)?.value.as_ref().map_or(Some(0), |value| number(value))
    }

    fn is_own_zero(&self, (dot, element): (Dot, &Element)) -> bool {
        Some(dot.actor) == self.actor && element.value.is_none()
    }

    fn dotted_elements(&self) -> impl Iterator<Item = (Dot, &Element)> {
        self.record.parts().iter().filter_map(|part| Some((part.dot, part.element()?)))
    }
}

/// The element of this head whose value a reader would see.
fn latest_of<'a>(head: HeadId, rivals: &[(Dot, &'a Element)]) -> Option<&'a Element> {
    let of_head = rivals.iter().filter(|(_, element)| element.head == head);
    of_head.min_by_key(|(dot, element)| (Reverse(precedence(element)), *dot)).map(|(_, element)| *element)
}
