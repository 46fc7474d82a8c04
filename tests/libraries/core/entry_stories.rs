//! The entry that server A keeps for one key, told as stories. Each line says which values the entry holds
//! afterwards, in the order of their dots. `event A2` is the second event that server A made.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::causal::entry::{Entry, Event, Refused, Wanted};
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::{Body, OpId, Record, Write};
use dkvs_core::causal::version::{Actor, Dot, Dots, VersionVector};
use dkvs_core::limits::{RECORD_LEN_MAX, VERSION_VECTOR_LEN_MAX};

use crate::core::story::{play, server};

const STORIES: &[(&str, &str)] = &[
    // -------------------------------------------------------------------------------------------------- puts
    (
        "a put without a context replaces everything that the server holds",
        "
        B sends green                -> green
        put red                      -> event A1, red
        put blue                     -> event A2, blue
    ",
    ),
    (
        "a put with a context leaves the values that its client has not seen",
        "
        B sends green                -> green
        C sends blue                 -> green blue
        put red having seen green    -> event A1, red blue
        put pink having seen nothing -> event A2, red pink blue
    ",
    ),
    (
        "a repeated put is the same event",
        "
        put red                      -> event A1, red
        put red                      -> event A1, red
        put red having seen nothing  -> event A1, red
    ",
    ),
    (
        "a put that another server has begun is not made again if it has a context",
        "
        B sends red                  -> red
        C sends blue                 -> red blue
        put red having seen nothing  -> event B1, red blue
    ",
    ),
    (
        "nor is it made again if there is nothing to replace",
        "
        B sends red                  -> red
        put red                      -> event B1, red
    ",
    ),
    (
        "without a context it replaces the values that the other server did not know",
        "
        put blue                     -> event A1, blue
        B sends red                  -> blue red
        put red                      -> event A2, red
    ",
    ),
    // ----------------------------------------------------------------------------------------- second events
    (
        "a second event replaces the first one and the values that it had missed, and no others",
        "
        put red                      -> event A1, red
        B sends green                -> red green
        C sends blue                 -> red green blue
        red also replaces green      -> event A2, red blue
    ",
    ),
    (
        "a second event is made even if another put has replaced the first one",
        "
        put red                      -> event A1, red
        put blue                     -> event A2, blue
        B sends green                -> blue green
        red also replaces green      -> event A3, blue red
    ",
    ),
    (
        "a second event may replace values that this server never had",
        "
        put red                      -> event A1, red
        B has green                  ->
        red also replaces green      -> event A2, red
        B sends pink                 -> red pink
    ",
    ),
    // ------------------------------------------------------------------------------------------------ merges
    (
        "a merge drops the values that the other server has replaced, and keeps those it does not know",
        "
        put red                      -> event A1, red
        B sends green over red       -> green
        C sends blue                 -> green blue
        B sends pink over green      -> pink blue
        B sends its record again     -> nothing new
    ",
    ),
    // ----------------------------------------------------------------------------------------------- repair
    (
        "an entry that was lost gathers later writes, and is whole again with the record of another owner",
        "
        put red                      -> event A1, red
        B sends green over red       -> green
        the entry is lost            -> incomplete
        put blue                     -> event A1 of epoch 2, incomplete, blue
        C sends pink                 -> incomplete, blue pink
        B repairs                    -> blue green pink
    ",
    ),
];

#[test]
fn entries_change_as_their_stories_say() {
    for (title, story) in STORIES {
        let mut key = Key::default();
        play(title, story, |event| key.tell(event));
    }
}

/// One key: the entry of server A, and the records of the others.
struct Key {
    entry: Entry,
    dots: Dots,
    others: BTreeMap<String, Record>,
    /// The dots that carry a value, by its name.
    written: BTreeMap<String, VersionVector>,
    /// The puts that server A made.
    events: BTreeMap<String, Event>,
}

impl Default for Key {
    fn default() -> Self {
        let (others, written, events) = Default::default();
        Self { entry: Entry::default(), dots: Dots::new(actor("A").incarnation, 1), others, written, events }
    }
}

impl Key {
    fn tell(&mut self, event: &[&str]) -> Vec<String> {
        match event {
            ["put", value] => self.put(value, None),
            ["put", value, "having", "seen", "nothing"] => self.put(value, Some(VersionVector::new())),
            ["put", value, "having", "seen", seen @ ..] => self.put(value, Some(self.dots_of(seen))),
            [value, "also", "replaces", missed @ ..] => {
                let (first, missed) = (self.events[*value].clone(), self.dots_of(missed));
                let next_dot = |known: &VersionVector, own| self.dots.next(known, own).expect("a free dot");
                let second = self.entry.supersede_at(first.write.hlc, &first, &missed, next_dot);
                self.made(value, second.expect("a second event"))
            }
            [other, "has", value] => {
                self.write_elsewhere(other, value, &[]);
                Vec::new()
            }
            [other, "sends", "its", "record", "again"] => self.merge(other),
            [other, "sends", value] => {
                self.write_elsewhere(other, value, &[]);
                self.merge(other)
            }
            [other, "sends", value, "over", replaced @ ..] => {
                self.write_elsewhere(other, value, replaced);
                self.merge(other)
            }
            ["the", "entry", "is", "lost"] => {
                self.entry = Entry { is_incomplete: true, ..Entry::default() };
                self.shown()
            }
            [other, "repairs"] => {
                self.entry.repair(&self.others[*other]).expect("a record that fits");
                self.shown()
            }
            _ => panic!("{event:?} is no event"),
        }
    }

    fn put(&mut self, value: &str, context: Option<VersionVector>) -> Vec<String> {
        let Write { op, hlc, expires, body } = write(value);
        let next_dot = |known: &VersionVector, own| self.dots.next(known, own).expect("a free dot");
        let event = self.entry.put(Wanted { op, body, context, expires }, 100, hlc, next_dot);
        self.made(value, event.expect("an event"))
    }

    fn made(&mut self, value: &str, event: Event) -> Vec<String> {
        let Dot { actor, counter } = event.dot;
        let is_seen = |other: Dot| other != event.dot && event.seen.covers(other);
        assert!(
            !self.entry.record.siblings().iter().any(|sibling| is_seen(sibling.dot)),
            "the client's context covers a value that it has not seen: {event:?}"
        );
        self.written.entry(value.into()).or_default().add(event.dot);
        self.events.insert(value.into(), event);
        let server =
            ["A", "B", "C"].into_iter().find(|name| self::actor(name).incarnation == actor.incarnation);
        let epoch = if actor.epoch == 1 { String::new() } else { format!(" of epoch {}", actor.epoch) };
        let mut steps = vec![format!("event {}{counter}{epoch}", server.expect("one of three"))];
        steps.extend(self.shown());
        steps
    }

    /// Another server writes a value in place of some others.
    fn write_elsewhere(&mut self, server: &str, value: &str, replaced: &[&str]) {
        let context = self.dots_of(replaced);
        let record = self.others.entry(server.into()).or_default();
        let actor = actor(server);
        let dot = Dot { actor, counter: record.vv().counter(actor) + 1 };
        record.event(&context, dot, write(value));
        self.written.entry(value.into()).or_default().add(dot);
    }

    fn merge(&mut self, server: &str) -> Vec<String> {
        let has_changed = self.entry.merge(&self.others[server]).expect("a record that fits");
        if has_changed { self.shown() } else { vec!["nothing new".into()] }
    }

    fn dots_of(&self, values: &[&str]) -> VersionVector {
        values.iter().flat_map(|value| self.written[*value].iter()).collect()
    }

    /// `incomplete, red green`.
    fn shown(&self) -> Vec<String> {
        let text = |body: &Body| String::from_utf8_lossy(body.value().expect("a value")).into_owned();
        let values = self.entry.record.siblings().iter().map(|sibling| text(&sibling.write.body));
        let values = values.collect::<Vec<_>>().join(" ");
        let incomplete = self.entry.is_incomplete.then(|| "incomplete".into());
        incomplete.into_iter().chain(Some(values).filter(|values| !values.is_empty())).collect()
    }
}

/// The first actor of a server.
fn actor(name: &str) -> Actor {
    Actor { incarnation: u64::from(server(name).number()) + 1, epoch: 1 }
}

/// The operation that writes this value. The same value is the same operation.
fn write(value: &str) -> Write {
    let sequence = value.bytes().fold(0, |number, byte| number << 8 | u64::from(byte));
    let body = Body::Value(Bytes::copy_from_slice(value.as_bytes()));
    Write { op: OpId { client: 1, sequence }, hlc: Hlc::default(), expires: None, body }
}

// ---------------------------------------------------------------------------------------------------- limits

fn dot(number: usize) -> Dot {
    Dot { actor: Actor { incarnation: number as u64, epoch: 1 }, counter: 1 }
}

/// An entry with so many siblings, each by another server.
fn siblings(count: usize) -> Entry {
    let mut record = Record::new();
    (1..=count)
        .for_each(|number| record.event(&VersionVector::new(), dot(number), write(&number.to_string())));
    Entry { record, ..Entry::default() }
}

fn put(entry: &mut Entry, body: Body, context: Option<VersionVector>, max: usize) -> Result<Event, Refused> {
    let op = OpId { client: 2, sequence: 1 };
    let next = |known: &VersionVector, own| Dots::new(u64::MAX, 1).next(known, own).expect("a free dot");
    entry.put(Wanted { op, body, context, expires: None }, max, Hlc::default(), next)
}

/// At most 3 siblings are allowed. Merges may have left more.
#[test]
fn a_put_that_leaves_too_many_siblings_is_refused_unless_it_leaves_fewer_than_there_are() {
    #[rustfmt::skip]
    let table = [
        // siblings, of which the client has seen; siblings afterwards
        (0, 0, Some(1)),
        (2, 0, Some(3)),
        (3, 0, None),
        (3, 1, Some(3)),
        (9, 0, None),
        (9, 1, None),
        (9, 2, Some(8)),
        (9, 9, Some(1)),
    ];
    for (before, seen, expected) in table {
        let mut entry = siblings(before);
        let done = put(&mut entry, Body::Tombstone, Some((1..=seen).map(dot).collect()), 3);
        match expected {
            Some(after) => assert_eq!((done.is_ok(), entry.record.siblings().len()), (true, after)),
            None => {
                assert_eq!(done.unwrap_err(), Refused::TooManySiblings { siblings: before }, "{seen} seen");
                assert_eq!(entry, siblings(before));
            }
        }
    }
}

#[test]
fn all_values_together_have_a_longest_length_but_replaced_ones_do_not_count() {
    let half = Body::Value(vec![0; RECORD_LEN_MAX / 2 + 1].into());
    let mut entry = Entry::default();
    let first = put(&mut entry, half.clone(), None, 9).unwrap();
    let held = entry.clone();
    let write = |entry: &mut Entry, context| {
        let (op, body) = (OpId { client: 3, sequence: 1 }, half.clone());
        let wanted = Wanted { op, body, context: Some(context), expires: None };
        entry.put(wanted, 9, Hlc::default(), |_, _| dot(7)).map(|event| event.dot)
    };
    let too_long = Refused::TooLong { len: RECORD_LEN_MAX + 2 };
    assert_eq!(write(&mut entry, VersionVector::new()), Err(too_long));
    assert_eq!(entry, held);
    assert_eq!(write(&mut entry, first.seen), Ok(dot(7)));
}

/// Another server or a context may name events that no server made.
#[test]
fn an_entry_never_exceeds_its_layout() {
    let full: VersionVector = (1..=VERSION_VECTOR_LEN_MAX).map(dot).collect();
    let record = |vv: &VersionVector| Record::from_siblings(vv.clone(), Vec::new()).unwrap();
    let one_more = record(&[dot(VERSION_VECTOR_LEN_MAX + 1)].into_iter().collect());

    let mut entry = Entry { is_incomplete: true, ..Entry::default() };
    let first = put(&mut entry, Body::Tombstone, None, 9).unwrap();
    let held = entry.clone();
    assert_eq!(
        put(&mut siblings(1), Body::Tombstone, Some(full.clone()), 9).unwrap_err(),
        Refused::TooManyVersions
    );
    let second = entry.supersede_at(Hlc::default(), &first, &full, |_, _| dot(VERSION_VECTOR_LEN_MAX + 1));
    assert_eq!(second.unwrap_err(), Refused::TooManyVersions);
    assert_eq!(entry.merge(&record(&full)), Err(Refused::TooManyVersions));
    assert_eq!(entry.repair(&record(&full)), Err(Refused::TooManyVersions));
    assert_eq!(entry, held, "it is still incomplete");

    let mut entry = Entry::default();
    assert_eq!(entry.merge(&record(&full)), Ok(true));
    assert_eq!(entry.merge(&one_more), Err(Refused::TooManyVersions));
    assert!(put(&mut entry, Body::Tombstone, None, 9).is_err());
}

#[test]
fn a_value_keeps_the_expiry_that_the_first_server_chose() {
    let expiring = |expires: WallMs| Write { expires: Some(expires), ..write("red") };
    let mut entry = siblings(1);
    entry.record.event(&VersionVector::new(), dot(2), expiring(1_000));
    let Write { op, hlc, expires, body } = expiring(2_000);
    let event = entry.put(Wanted { op, body, context: None, expires }, 9, hlc, |_, _| dot(3)).unwrap();
    assert_eq!((event.dot, event.write.expires), (dot(3), Some(1_000)));
    let second = entry.supersede_at(hlc, &event, &VersionVector::new(), |_, _| dot(4)).unwrap();
    assert_eq!((second.dot, second.write), (dot(4), expiring(1_000)));
}

#[test]
fn any_put_replaces_initial_values() {
    let mut entry = Entry { record: Record::initial(b"k", "v".into()), ..Entry::default() };
    put(&mut entry, Body::Tombstone, Some(VersionVector::new()), 1).unwrap();
    assert_eq!(entry.record.siblings().len(), 1);
    assert!(entry.is_deleted() && !entry.is_live());
}
