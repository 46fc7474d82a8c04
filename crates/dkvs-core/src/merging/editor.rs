//! Edits: writes that replace only some parts of a record.
//!
//! Each edit first removes the parts that no longer count, then changes elements or shares, and then writes the heads
//! again. The caller has checked that the edit fits the key's type.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::reading::{Member, Reading, is_live, last_plain, number};
use crate::causal::hlc::{Hlc, WallMs};
use crate::causal::part::{Element, Head, HeadId, Part, PartBody, Share};
use crate::causal::record::{Body, OpId, Record, Write};
use crate::causal::version::{Dot, VersionVector};
use crate::register::Kind;

/// Gives this server's next dot on a record with this vector.
pub type NextDot<'a> = &'a mut dyn FnMut(&VersionVector) -> Dot;

/// Edits one record, at one moment.
pub struct Editor<'a> {
    record: &'a mut Record,
    now: WallMs,
    /// The timestamp of the present edit.
    hlc: Hlc,
    next_dot: NextDot<'a>,
}

impl<'a> Editor<'a> {
    /// The edits are dated `hlc`, or later than all that the record holds.
    pub fn new(record: &'a mut Record, now: WallMs, hlc: Hlc, next_dot: NextDot<'a>) -> Self {
        Self { record, now, hlc, next_dot }
    }

    /// The record with the edits so far.
    #[must_use]
    pub fn record(&self) -> &Record {
        self.record
    }

    /// The time by which values have expired.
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
        // A new counter must beat what it replaces, but no value that is set concurrently.
        let replaced = self.last_value_written().filter(|_| kind == Kind::STRING);
        let heads = self.begin(kind);
        let element = self.longest_lived(name, &heads).unwrap_or_else(|| {
            self.write(PartBody::Element(Element {
                head: heads[0].id,
                written: replaced.unwrap_or_default().next(),
                position: self.next_position(),
                name: Bytes::copy_from_slice(name),
                value: None,
            }))
        });
        let dot = (self.next_dot)(self.record.vv());
        let is_own = |part: &Part| {
            part.dot.actor == dot.actor && part.share().is_some_and(|share| share.element == element)
        };
        let own = self.record.parts().iter().find(|part| is_own(part)).and_then(Part::share);
        let total = own.map_or(0, |share| share.total).saturating_add(by.into());
        self.record.remove_parts(is_own);
        self.record.add_part(Part { dot, body: PartBody::Share(Share { element, total }) });
        self.finish(heads);
    }

    /// Writes members with distinct names. One that exists is written anew, so that it beats a concurrent removal.
    pub fn insert(&mut self, kind: Kind, members: Vec<Member>) {
        let heads = self.begin(kind);
        let names: BTreeSet<&Bytes> = members.iter().map(|member| &member.name).collect();
        let mut positions = BTreeMap::new();
        for replaced in self.elements().filter(|element| names.contains(&element.name)) {
            let first = positions.entry(replaced.name.clone()).or_insert(u64::MAX);
            *first = replaced.position.min(*first);
        }
        let end = self.next_position();
        self.remove_elements(|element| positions.contains_key(&element.name));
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
        self.remove_elements(|element| is_removed(&element.name));
        self.finish(heads);
    }

    /// Sets or removes the expiry of a key that has a value.
    pub fn expire(&mut self, kind: Kind, expires: Option<WallMs>) {
        let is_text = |plain: &Write| plain.body.value().and_then(|value| number(value)).is_none();
        if let Some(Write { body, hlc, .. }) = self.plain_value().filter(is_text) {
            // With its old timestamp, it hides no concurrent write.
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

    // ------------------------------------------------------------------------------------- the steps of an edit

    /// Returns the heads that count, the one that lives longest first. If there is none, it makes one.
    fn begin(&mut self, kind: Kind) -> Vec<Head> {
        self.tick();
        let heads = Reading::of(self.record, self.now).map(|reading| reading.heads).unwrap_or_default();
        if heads.is_empty() {
            let plain = self.plain_value();
            self.record.discard(&self.record.vv().clone());
            return vec![match plain {
                Some(number) => self.convert(number),
                None => new_head(kind, self.hlc, None),
            }];
        }
        // An expired counter may still hide a plain sibling.
        let keeps_expired = kind == Kind::STRING && !self.record.siblings().is_empty();
        let stays = |id: HeadId| heads.iter().any(|head| head.id == id) || (keeps_expired && id.kind == kind);
        self.remove_elements(|element| !stays(element.head));
        self.record.remove_parts(|part| part.head().is_some_and(|head| !stays(head.id)));
        heads
    }

    /// Writes the heads that still have elements, or else a tombstone. They get the edit's last dots, so that no
    /// context covers a head without its elements.
    fn finish(&mut self, mut heads: Vec<Head>) {
        self.record
            .remove_parts(|part| heads.iter().any(|head| part.head().is_some_and(|copy| copy.id == head.id)));
        heads.retain(|head| self.elements().any(|element| element.head == head.id));
        if heads.is_empty() {
            self.write_plain(Body::Tombstone, self.hlc, None);
        }
        for head in heads {
            self.write(PartBody::Head(Head { written: self.hlc, ..head }));
        }
    }

    /// Makes a counter of a plain number. All servers make the same head and value of it, so it counts once.
    fn convert(&mut self, Write { hlc, expires, body, .. }: Write) -> Head {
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

    /// Also removes all shares that have no element then.
    fn remove_elements(&mut self, is_removed: impl Fn(&Element) -> bool) {
        self.record.remove_parts(|part| part.element().is_some_and(&is_removed));
        let shared = self.record.parts().iter().filter_map(Part::share).map(|share| share.element);
        let gone: BTreeSet<Dot> = shared.filter(|element| !self.record.holds(*element)).collect();
        self.record.remove_parts(|part| part.share().is_some_and(|share| gone.contains(&share.element)));
    }

    fn write(&mut self, body: PartBody) -> Dot {
        let dot = (self.next_dot)(self.record.vv());
        self.record.add_part(Part { dot, body });
        dot
    }

    fn write_plain(&mut self, body: Body, hlc: Hlc, expires: Option<WallMs>) {
        let all = self.record.vv().clone();
        let dot = (self.next_dot)(&all);
        // No edit is ever repeated, so its operation only has to differ from those of other actors.
        let op = OpId { client: dot.actor.incarnation, sequence: dot.actor.epoch.into() };
        self.record.event(&all, dot, Write { op, hlc, expires, body });
    }

    fn tick(&mut self) {
        self.hlc = self.hlc.max(self.record.last_written().unwrap_or_default().next());
    }

    // ----------------------------------------------------------------------------------- questions to the record

    /// The plain value that the key shows, or to which its counter adds.
    fn plain_value(&self) -> Option<Write> {
        let plain = match Reading::of(self.record, self.now) {
            Some(reading) => reading.live_base(),
            None => last_plain(self.record).filter(|plain| is_live(plain, self.now)),
        };
        plain.map(|plain| plain.write.clone())
    }

    /// Of the elements with a name, the one with the earliest of these heads.
    fn longest_lived(&self, name: &[u8], heads: &[Head]) -> Option<Dot> {
        heads.iter().find_map(|head| {
            let is_wanted = |element: &Element| element.head == head.id && element.name == name;
            Some(self.record.parts().iter().find(|part| part.element().is_some_and(is_wanted))?.dot)
        })
    }

    fn last_value_written(&self) -> Option<Hlc> {
        let plain = self.record.siblings().iter().map(|sibling| sibling.write.hlc);
        plain.chain(self.elements().map(|element| element.written)).max()
    }

    fn next_position(&self) -> u64 {
        self.elements().map(|element| element.position.saturating_add(1)).max().unwrap_or(0)
    }

    fn elements(&self) -> impl Iterator<Item = &Element> {
        self.record.parts().iter().filter_map(Part::element)
    }
}

fn new_head(kind: Kind, created: Hlc, expires: Option<WallMs>) -> Head {
    Head { id: HeadId { kind, created }, written: created, expires, expiry_set: created, is_marked: false }
}
