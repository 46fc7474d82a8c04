//! Edits: writes that replace only some parts of a record.
//!
//! Each edit first removes the parts that can never be visible again, then changes elements or shares, and then
//! rewrites the heads. The caller has checked that the edit fits the key's type. The [parent module](super) defines
//! heads, elements, shares and plain siblings.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::merged_value::{Member, MergedValue, is_seal, last_plain, number};
use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::part::{CrdtHeader, Element, HeadId, Part, PartBody, Share, united_heads};
use crate::causal::record::{Body, OpId, Record, Write};
use crate::causal::version::{Actor, Dot, VersionVector};
use crate::register::Kind;

/// Returns this server's next dot for a record with the given vector.
pub type NextDot<'a> = &'a mut dyn FnMut(&VersionVector) -> Dot;

/// Edits one record, at one moment.
pub struct Editor<'a> {
    pub(super) record: &'a mut Record,
    pub(super) now: WallMs,
    /// The timestamp of the present edit.
    hlc: Hlc,
    next_dot: NextDot<'a>,
    /// The actor of the next dot, if that is known.
    pub(super) actor: Option<Actor>,
    /// Parts that expired before this time have *ended*: no owner can have extended them, so edits may remove them.
    pub(super) ended_before: WallMs,
    /// The most shares that a number may have before an increment prepares to *fold* them, that is, to sum them into
    /// one.
    pub(super) shares_max: usize,
}

impl<'a> Editor<'a> {
    /// An editor whose edits get the timestamp `hlc`, or a later one if that is needed to follow all of the record's.
    pub fn new(record: &'a mut Record, now: WallMs, hlc: Hlc, next_dot: NextDot<'a>) -> Self {
        Self { record, now, hlc, next_dot, actor: None, ended_before: 0, shares_max: usize::MAX }
    }

    /// Sets the actor that the next dot will have, if the caller knows it.
    #[must_use]
    pub fn with_actor(self, actor: Option<Actor>) -> Self {
        Self { actor, ..self }
    }

    /// Lets edits remove the parts that expired before `time`. The record must include the copies of a majority in each
    /// datacenter, read when the cluster's time was well past `time`.
    #[must_use]
    pub fn with_ended_before(self, time: WallMs) -> Self {
        Self { ended_before: time, ..self }
    }

    /// Lets an increment prepare a fold once its number has `shares_max` shares.
    #[must_use]
    pub fn with_shares_max(self, shares_max: usize) -> Self {
        Self { shares_max, ..self }
    }

    /// The record with the edits so far.
    #[must_use]
    pub fn record(&self) -> &Record {
        self.record
    }

    /// The wall time against which expiries are checked.
    #[must_use]
    pub fn now(&self) -> WallMs {
        self.now
    }

    /// Replaces the whole record by a plain value or a tombstone.
    pub fn replace(&mut self, body: Body, expires: Option<WallMs>) {
        self.tick();
        self.write_plain(body, self.hlc, expires);
    }

    /// Adds to the number with this name, which is zero if it is absent.
    pub fn add(&mut self, kind: Kind, name: &[u8], by: i64) {
        // The zero of an absent field is timed to lose against any value that is set concurrently.
        let written = if kind == Kind::STRING { self.start_of_counter() } else { Hlc::default().next() };
        let heads = self.begin(kind);
        let element = match self.longest_lived(name, &heads) {
            Some(newest) => self.seal_if_crowded(newest, name).unwrap_or(newest),
            None => {
                let position = if kind == Kind::STRING { 0 } else { self.next_position() };
                let name = Bytes::copy_from_slice(name);
                self.write(PartBody::Element(Element {
                    head: heads[0].id,
                    written,
                    position,
                    name,
                    value: None,
                }))
            }
        };
        self.add_to_share(element, by.into());
        self.finish(heads);
    }

    /// Writes members with distinct names. An existing member is rewritten, so that it wins over a concurrent removal.
    pub fn insert(&mut self, kind: Kind, members: Vec<Member>) {
        let heads = self.begin(kind);
        let names: BTreeSet<&Bytes> = members.iter().map(|member| &member.name).collect();
        let mut positions = BTreeMap::new();
        // An expired member of a set is kept, since it may be alive on another owner and outlive the new one. An
        // expired value of another type is replaced, because an old value must not outlive a new one.
        let is_replaced = |element: &Element| {
            names.contains(&element.name) && (kind != Kind::SET || has_head(&heads, element.head))
        };
        for replaced in
            self.elements().filter(|element| is_replaced(element) && has_head(&heads, element.head))
        {
            let first = positions.entry(replaced.name.clone()).or_insert(u64::MAX);
            *first = replaced.position.min(*first);
        }
        let end = self.next_position();
        self.remove_elements(is_replaced);
        for (Member { name, value }, index) in members.into_iter().zip(0..) {
            let position = positions.get(&name).copied().unwrap_or(end.saturating_add(index));
            let element =
                Element { head: heads[0].id, written: self.hlc, position, name, value: Some(value) };
            self.write(PartBody::Element(element));
        }
        self.finish(heads);
    }

    /// Removes members by their names.
    pub fn remove(&mut self, kind: Kind, is_removed: impl Fn(&[u8]) -> bool) {
        let heads = self.begin(kind);
        // An expired element is removed only if it could bring a removed name back.
        let shown = self.elements().filter(|element| has_head(&heads, element.head));
        let names: BTreeSet<Bytes> =
            shown.filter(|element| is_removed(&element.name)).map(|element| element.name.clone()).collect();
        self.remove_elements(|element| names.contains(&element.name));
        self.finish(heads);
    }

    /// Removes the expired elements with these names, since they may still be alive on another owner.
    pub fn remove_expired(&mut self, kind: Kind, names: &BTreeSet<&[u8]>) {
        let expired = self.expired_heads(kind);
        let is_removed =
            |element: &Element| has_head(&expired, element.head) && names.contains(&element.name[..]);
        if !self.elements().any(is_removed) {
            return;
        }
        let Some(merged) = MergedValue::of(self.record, self.now).filter(|it| it.kind() == kind) else {
            return;
        };
        let heads = merged.heads;
        self.tick();
        self.keep_heads(|id| id.kind == kind);
        self.remove_elements(is_removed);
        self.finish(heads);
    }

    /// Sets or removes the expiry of a key that has a value.
    pub fn expire(&mut self, kind: Kind, expires: Option<WallMs>) {
        let is_text = |plain: &Write| plain.body.value().and_then(|value| number(value)).is_none();
        if let Some(Write { body, hlc, .. }) = self.plain_value().filter(is_text) {
            // The value keeps its old timestamp, so that it hides no concurrent write.
            return self.write_plain(body, hlc, expires);
        }
        let mut heads = self.begin(kind);
        // A plain number beside a counter would keep its own expiry.
        if let Some(beside) = self.plain_value() {
            heads.push(self.convert(beside));
        }
        for head in &mut heads {
            head.expires = expires;
            head.expiry_set = self.hlc;
        }
        self.finish(heads);
    }

    // ------------------------------------------------------------------------------------ the phases of an edit

    /// Starts an edit, and returns the unexpired heads, longest-lived first. Creates a head if there is none.
    pub(super) fn begin(&mut self, kind: Kind) -> Vec<CrdtHeader> {
        self.tick();
        let heads = MergedValue::of(self.record, self.now).map(|merged| merged.heads).unwrap_or_default();
        if heads.is_empty() {
            return vec![self.begin_anew(kind)];
        }
        // A later plain sibling, the counter's *base*, has invalidated its seals (see `fold.rs`).
        if self.has_base() {
            self.remove_elements(is_seal);
        }
        let expired = self.expired_heads_to_keep(kind);
        self.keep_heads(|id| has_head(&heads, id) || has_head(&expired, id));
        heads
    }

    /// Creates the head for a key that has no visible parts.
    fn begin_anew(&mut self, kind: Kind) -> CrdtHeader {
        if let Some(number) = self.plain_value() {
            self.record.discard(&self.record.vv().clone());
            return self.convert(number);
        }
        let expired = self.heads_in_doubt(kind);
        if expired.is_empty() && !self.has_plain_in_doubt(kind) {
            self.record.discard(&self.record.vv().clone());
        } else {
            self.keep_heads(|id| has_head(&expired, id));
        }
        new_head(kind, self.hlc, None)
    }

    /// Ends an edit: writes the heads that still have elements, or a tombstone if there are none. The heads get the
    /// edit's last dots, so that no context covers a head without its elements.
    pub(super) fn finish(&mut self, mut heads: Vec<CrdtHeader>) {
        self.record.remove_parts(|part| part.head().is_some_and(|copy| has_head(&heads, copy.id)));
        heads.retain(|head| self.elements().any(|element| element.head == head.id));
        if heads.is_empty() {
            // A tombstone would replace the expired elements that may be alive elsewhere. So their heads are rewritten
            // to record the edit instead.
            heads = united_heads(self.record.parts());
            self.record.remove_parts(|part| part.head().is_some());
        }
        if heads.is_empty() {
            self.write_plain(Body::Tombstone, self.hlc, None);
        }
        for head in heads {
            self.write(PartBody::Head(CrdtHeader { written: self.hlc, ..head }));
        }
    }

    pub(super) fn add_to_share(&mut self, element: Dot, by: i128) {
        let dot = self.draw_dot();
        let is_own = |part: &Part| {
            part.dot.actor == dot.actor && part.share().is_some_and(|share| share.element == element)
        };
        let own = self.record.parts().iter().find(|part| is_own(part)).and_then(Part::share);
        let total = own.map_or(0, |share| share.total).saturating_add(by);
        self.record.remove_parts(is_own);
        self.record.add_part(Part { dot, body: PartBody::Share(Share { element, total }) });
    }

    /// Converts a plain number to a counter. All servers derive the same head and start value from it, so concurrent
    /// conversions count the number once.
    fn convert(&mut self, Write { hlc, expires, body, .. }: Write) -> CrdtHeader {
        let head = new_head(Kind::STRING, hlc, expires);
        let value = body.value().cloned();
        self.write(PartBody::Element(Element {
            head: head.id,
            written: hlc,
            position: 0,
            name: Bytes::new(),
            value,
        }));
        head
    }

    /// Removes the heads that `stays` rejects, with their elements.
    fn keep_heads(&mut self, stays: impl Fn(HeadId) -> bool) {
        self.remove_elements(|element| !stays(element.head));
        self.record.remove_parts(|part| part.head().is_some_and(|head| !stays(head.id)));
    }

    fn remove_elements(&mut self, is_removed: impl Fn(&Element) -> bool) {
        self.record.remove_parts(|part| part.element().is_some_and(&is_removed));
        self.remove_orphaned_shares();
    }

    /// Removes the shares whose element is gone.
    pub(super) fn remove_orphaned_shares(&mut self) {
        let shared = self.record.parts().iter().filter_map(Part::share).map(|share| share.element);
        let gone: BTreeSet<Dot> = shared.filter(|element| !self.record.holds(*element)).collect();
        self.record.remove_parts(|part| part.share().is_some_and(|share| gone.contains(&share.element)));
    }

    pub(super) fn write(&mut self, body: PartBody) -> Dot {
        let dot = self.draw_dot();
        self.record.add_part(Part { dot, body });
        dot
    }

    pub(super) fn write_plain(&mut self, body: Body, hlc: Hlc, expires: Option<WallMs>) {
        let all = self.record.vv().clone();
        let dot = self.draw_dot();
        // An edit is never retried, so its operation id only has to differ from those of other actors.
        let op = OpId { client: dot.actor.incarnation, sequence: dot.actor.epoch.into() };
        self.record.event(&all, dot, Write { op, hlc, expires, body });
    }

    fn draw_dot(&mut self) -> Dot {
        let dot = (self.next_dot)(self.record.vv());
        self.actor = Some(dot.actor);
        dot
    }

    /// Moves the edit's timestamp past all of the record's.
    fn tick(&mut self) {
        self.hlc = self.hlc.max(self.record.last_written().unwrap_or_default().next());
    }

    // ------------------------------------------------------------------------------------ queries on the record

    /// The plain value that the key shows, or to which its counter adds.
    fn plain_value(&self) -> Option<Write> {
        let plain = match MergedValue::of(self.record, self.now) {
            Some(merged) => merged.live_base(),
            None => last_plain(self.record).filter(|plain| plain.is_live(self.now)),
        };
        plain.map(|plain| plain.write.clone())
    }

    pub(super) fn has_base(&self) -> bool {
        !self.record.siblings().is_empty()
            && MergedValue::of(self.record, self.now).is_some_and(|it| it.has_base())
    }

    /// The newest element called `name`, under the first of `heads` that has such an element.
    fn longest_lived(&self, name: &[u8], heads: &[CrdtHeader]) -> Option<Dot> {
        heads.iter().find_map(|head| {
            let all = self.record.parts().iter().filter_map(|part| Some((part.element()?, part.dot)));
            let wanted = all.filter(|(element, _)| element.head == head.id && element.name == name);
            wanted.map(|(element, dot)| (element.position, dot)).max().map(|(_, dot)| dot)
        })
    }

    /// The timestamp for the zero at which a new counter starts. The zero wins over what it replaces. It loses against
    /// a value that is set concurrently, and, since zero loses a tie, against a value that has expired only on this
    /// server.
    fn start_of_counter(&self) -> Hlc {
        let after_plain = match self.expired_plain() {
            Some(expired) => Some(expired.write.hlc),
            None => last_plain(self.record).map(|plain| plain.write.hlc.next()),
        };
        let in_doubt = self.heads_in_doubt(Kind::STRING);
        let replaced = self.elements().filter(|element| !has_head(&in_doubt, element.head));
        let after_elements = replaced.map(|element| element.written.next());
        after_elements.chain(after_plain).max().unwrap_or(Hlc::default().next())
    }

    pub(super) fn next_position(&self) -> u64 {
        self.elements().map(|element| element.position.saturating_add(1)).max().unwrap_or(0)
    }

    fn elements(&self) -> impl Iterator<Item = &Element> {
        self.record.parts().iter().filter_map(Part::element)
    }
}

fn has_head(heads: &[CrdtHeader], id: HeadId) -> bool {
    heads.iter().any(|head| head.id == id)
}

fn new_head(kind: Kind, created: Hlc, expires: Option<WallMs>) -> CrdtHeader {
    CrdtHeader {
        id: HeadId { kind, created },
        written: created,
        expires,
        expiry_set: created,
        is_marked: false,
    }
}
