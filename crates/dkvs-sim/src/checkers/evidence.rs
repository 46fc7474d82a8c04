//! The facts that a history proves about each key: its writes with their dots, its gets, and the times at
//! which a damaged disk excuses them.
//!
//! # Dots
//! A write is known by its number. Its dots are the dots under which its value was found on any disk. A write
//! may have several dots: a client may try several servers, and each execution of a put is one event, or two.
//! An execution begins, and so replaces other values, only before the client goes on. Its value may appear
//! later ([`Write::late_dots`]).
//!
//! Some dots may be missing. If another event replaces a value in the same commit, the value never reaches a
//! disk. But the events of an actor are numbered without gaps, so [`Key::covers_unseen_events`] can tell
//! whether a vector covers such events.
//!
//! # Damage
//! Overlapping quorums count copies. A disk that loses copies (emptied, restored, cut off before a flush,
//! flipped bits) makes the count wrong until the key is repaired, which means read from all its owners:
//!
//! ```text
//!   n = 3, w = r = 2        X     Y     Z
//!   put 1, acked by X, Y    1     1     -
//!   X is wiped              -     1     -      a get from X and Z may find nothing
//!   get with r = n          1     1     1      now it must find 1
//! ```
//!
//! [`Key::keeps`] says whether a second operation must see the effect of a first one. It must if their
//! quorums overlap, the first precedes the second, and no damage interferes:
//!
//! - The second operation does not touch an *unsettled* time of the key. Such a time lasts from the damage of
//!   an owner's disk until the end of the first repair that was called after it. Flipped bits do not unsettle
//!   gets: the owner notices its loss, and answers no get until it has the records of all other owners. It
//!   may take part in writes, which then replace less than they should. The same holds for a rollback that its
//!   server has to notice.
//! - The effect of the first operation is not *at risk* ([`Key::at_risk`]). It is at risk when as many owners
//!   were damaged since the call as had to hold it. After a repair, all N owners hold it. For a get, bits that
//!   flipped before the call count too, unless the key was repaired since: the owner may have answered from its cache.
//! - If the first operation is a get, no damage happened during it. An owner might have answered before the
//!   damage and been counted after it. A write may span a damage, because its coordinator holds it before any
//!   owner acknowledges, and a coordinator that loses its disk acknowledges nothing more. A coordinator with
//!   flipped bits does acknowledge, and may be repaired before the others have the write. So such a write
//!   counts only after a repair that began later.
//!
//! Where servers come and go, only whole disks are lost, and any server may own the key at that time. The server of a
//! lost disk counts in no quorum until it is replaced, and then all owners hold everything. So no time is unsettled.
//!
//! # Datacenters
//! Quorums overlap if they do among all owners, or in one datacenter ([`Operation::meets`]).
//!
//! # Sloppy requests
//! Their quorums need not overlap with others, so [`Key::keeps`] is never true for them. Strict requests for
//! the same key must still see each other. Stand-ins may hold the effect of a sloppy request, and a read from
//! all owners does not prove that they have delivered it. So a sloppy write is at risk when as many servers
//! were damaged since as had to hold it, regardless of repairs. The state that a sloppy get saw is at risk
//! after one damage, because a get does not make stand-ins agree.
//!
//! # Initial values
//! Values that servers get at their start are not writes: no client calls them, they have no place in time,
//! and every event of the key covers them. Each start sets them again, so only a flipped bit can lose them
//! ([`Key::given`]).
//!
//! # Expiry
//! Each server hides expired values by its own wall clock, and drops their bytes some time later. So a get
//! may hide any value that has expired by the clock of some server ([`Read::may_hide`]). [`super::clocks`]
//! knows how wrong the clocks were. Forgotten deletions may also be hidden ([`super::memory`]). The get's
//! context still covers hidden values.
//!
//! # Limits
//! The evidence takes every acknowledgement as durable. If a durability level may lose writes, the run must
//! report the loss as damage.

use std::collections::{BTreeMap, BTreeSet};

use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::ring::servers::ServerIndex;

use super::{clocks, memory};
use crate::history::{Action, Damage, Given, History, Micros, Operation, Outcome, Reaped, ValueId};

/// A history, sorted by key.
#[derive(Clone, Debug)]
pub struct Evidence<'a> {
    /// The history itself.
    pub history: &'a History,
    /// Every key that an operation used.
    pub keys: BTreeMap<&'a str, Key<'a>>,
}

/// The facts about one key.
#[derive(Clone, Debug, Default)]
pub struct Key<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its writes, in the order of their calls.
    pub writes: Vec<Write<'a>>,
    /// Its gets that were answered, in the order of their calls.
    pub reads: Vec<Read<'a>>,
    /// The key's initial values.
    pub given: Vec<&'a Given>,
    /// The deletions that servers have forgotten.
    pub forgotten: Record,
    /// Each removal of a forgotten record, in order of time.
    reaped: Vec<&'a Reaped>,
    /// The counters of all events that were seen.
    events: BTreeMap<Actor, BTreeSet<u64>>,
    by_number: BTreeMap<ValueId, usize>,
    by_value: BTreeMap<ValueId, usize>,
    /// Damage and repairs of the owners, for each n that a request used.
    care: BTreeMap<usize, Care>,
    /// Every loss of a disk, also of servers that do not own the key.
    damage: Vec<(Micros, ServerIndex)>,
}

/// A put or delete.
#[derive(Clone, Debug)]
pub struct Write<'a> {
    /// The operation.
    pub op: &'a Operation,
    /// The write's number.
    pub number: ValueId,
    /// The value; `None` for a deletion.
    pub value: Option<ValueId>,
    /// The context of the request; `None` for a blind write.
    pub context: Option<&'a VersionVector>,
    /// The events that wrote the value.
    pub dots: BTreeSet<Dot>,
    /// The outcome as the client knows it.
    pub fate: Fate<'a>,
    /// The time to live, in milliseconds.
    pub ttl_ms: Option<u64>,
}

/// The outcome of a write as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate<'a> {
    /// The write is acknowledged, with this context.
    Acknowledged(&'a VersionVector),
    /// The write may take effect now, later or never.
    Open,
    /// The write never has an effect.
    Failed,
}

/// A get that was answered.
#[derive(Clone, Debug)]
pub struct Read<'a> {
    /// The operation.
    pub op: &'a Operation,
    /// The siblings shown; `None` for a deletion.
    pub values: &'a [Option<ValueId>],
    /// The context returned.
    pub context: &'a VersionVector,
    /// The numbers of covered writes that the get may have hidden.
    hidden: BTreeSet<ValueId>,
}

/// Damage and repair of the owners of a key, for one n.
#[derive(Clone, Debug, Default)]
struct Care {
    damage: Vec<(Micros, ServerIndex)>,
    /// Times of call and return of reads from all owners, if no damage happened during them.
    repairs: Vec<(Micros, Micros)>,
    /// Times from a damage until the end of the next repair.
    unsettled: Vec<(Micros, Micros)>,
    /// The same, but only for damage that the owner does not notice.
    unsettled_for_gets: Vec<(Micros, Micros)>,
    /// Owners with flipped bits, and the times from the flip until the end of the next repair.
    flipped: Vec<(ServerIndex, (Micros, Micros))>,
}

/// Whether `first` certainly ended before `second` began.
#[must_use]
pub fn precedes(first: &Operation, second: &Operation) -> bool {
    first.returned.is_some_and(|returned| {
        returned < second.called
            || (returned == second.called && first.client == second.client && first.id < second.id)
    })
}

/// Describes an operation for a violation.
#[must_use]
pub fn in_words(op: &Operation) -> String {
    let what = match &op.action {
        Action::Write { value, write, context, ttl_ms } => {
            let kind = if value.is_some() { "put" } else { "delete" };
            let context = if context.is_some() { " with a context" } else { "" };
            let ttl = ttl_ms.map(|ttl_ms| format!(" for {ttl_ms} ms")).unwrap_or_default();
            format!("{kind} {write}{context}{ttl}")
        }
        Action::Read => "the get".to_owned(),
    };
    let Operation { id, client, key, n, quorum, called, .. } = op;
    let returned = op.returned.map_or("open".to_owned(), |returned| returned.to_string());
    let sloppy = if op.sloppy { ", sloppy" } else { "" };
    let scope = if op.counts.is_empty() { String::new() } else { format!(" in {:?}", op.counts) };
    format!(
        "{what} (#{id} of client {client}, key {key:?}, {quorum} of {n}{scope}{sloppy}, {called}..{returned} µs)"
    )
}

impl<'a> Evidence<'a> {
    /// Sorts a history by key.
    #[must_use]
    pub fn new(history: &'a History) -> Self {
        let mut keys: BTreeMap<&str, Key<'a>> = BTreeMap::new();
        for op in &history.operations {
            let key = keys.entry(op.key.as_str()).or_default();
            key.name = &op.key;
            key.add(op);
        }
        for key in keys.values_mut() {
            key.add_dots(history);
            key.add_hidden(history);
            key.forgotten = memory::forgotten(history, key.name, Micros::MAX);
            key.reaped = history.reaped.iter().filter(|reaped| reaped.key == key.name).collect();
            key.given = history.given.iter().filter(|given| given.key == key.name).collect();
            let asked: BTreeSet<usize> = key.operations().map(|op| op.n).collect();
            key.damage = history.damage.iter().filter_map(|damage| damaged(damage, key.name)).collect();
            key.care = asked.into_iter().map(|n| (n, Care::new(history, key, n))).collect();
        }
        Self { history, keys }
    }

    /// Whether the key belongs to a client, so that promises hold for it. The byzantine peer uses other keys.
    #[must_use]
    pub fn is_promised(&self, key: &str) -> bool {
        !self.history.has_byzantine_peer || self.keys.contains_key(key)
    }
}

impl<'a> Key<'a> {
    fn add(&mut self, op: &'a Operation) {
        match (&op.action, &op.outcome) {
            (Action::Read, Outcome::Read { values, context }) => {
                self.reads.push(Read { op, values, context, hidden: BTreeSet::new() });
            }
            (
                Action::Read,
                Outcome::Pending
                | Outcome::Written { .. }
                | Outcome::Failed
                | Outcome::Unknown
                | Outcome::NotShown
                | Outcome::Unavailable,
            ) => {}
            (&Action::Write { value, write: number, ref context, ttl_ms }, outcome) => {
                let fate = match outcome {
                    Outcome::Written { context } => Fate::Acknowledged(context),
                    Outcome::Failed => Fate::Failed,
                    Outcome::Pending
                    | Outcome::Read { .. }
                    | Outcome::NotShown
                    | Outcome::Unknown
                    | Outcome::Unavailable => Fate::Open,
                };
                let at = self.writes.len();
                self.by_number.insert(number, at);
                self.by_value.extend(value.map(|value| (value, at)));
                let context = context.as_ref();
                let dots = BTreeSet::new();
                self.writes.push(Write { op, number, value, context, dots, fate, ttl_ms });
            }
        }
    }

    fn add_dots(&mut self, history: &History) {
        for (&dot, ops) in history.dots.get(self.name).into_iter().flatten() {
            self.events.entry(dot.actor).or_default().insert(dot.counter);
            for number in ops.iter().filter_map(|op| history.ops.get(op)) {
                if let Some(&at) = self.by_number.get(number) {
                    self.writes[at].dots.insert(dot);
                }
            }
        }
    }

    /// Finds the writes that each get may have hidden.
    fn add_hidden(&mut self, history: &History) {
        for read in &mut self.reads {
            let ended = read.op.returned.unwrap_or(Micros::MAX);
            let forgotten = memory::forgotten(history, self.name, ended);
            let writes = self.writes.iter();
            let hidden = writes.filter(|write| write.dots.iter().any(|&dot| forgotten.holds(dot)));
            read.hidden = hidden.map(|write| write.number).collect();
        }
        let Some(expiries) = history.expiries.get(self.name) else { return };
        let expiring: Vec<&Write<'_>> = self.writes.iter().filter(|write| write.ttl_ms.is_some()).collect();
        for read in &mut self.reads {
            let ended = read.op.returned.unwrap_or(Micros::MAX);
            let (_, by_then) = clocks::of_read(history, read.op.called, ended);
            let dropped_before = clocks::latest(history, 0, ended).saturating_sub(history.bytes_kept_ms);
            let may_be_hidden = |dot: &Dot| {
                let mut seen = expiries.get(dot).into_iter().flatten().flatten();
                read.context.covers(*dot) && seen.any(|&at| at <= by_then || at <= dropped_before)
            };
            let hidden = expiring.iter().filter(|write| write.dots.iter().any(may_be_hidden));
            read.hidden.extend(hidden.map(|write| write.number));
        }
    }

    fn operations(&self) -> impl Iterator<Item = &'a Operation> + '_ {
        self.writes.iter().map(|write| write.op).chain(self.reads.iter().map(|read| read.op))
    }

    /// Returns the write with this number.
    #[must_use]
    pub fn write(&self, number: ValueId) -> Option<&Write<'a>> {
        self.by_number.get(&number).map(|&at| &self.writes[at])
    }

    /// Returns the write of this value.
    #[must_use]
    pub fn writer_of(&self, value: ValueId) -> Option<&Write<'a>> {
        self.by_value.get(&value).map(|&at| &self.writes[at])
    }

    /// Whether this is an initial value.
    #[must_use]
    pub fn is_given(&self, value: Option<ValueId>) -> bool {
        self.given.iter().any(|given| Some(given.value) == value)
    }

    /// Whether the write is a deletion that some server had forgotten by this time. Other servers may still
    /// show it beside later values.
    #[must_use]
    pub fn is_forgotten(&self, write: &Write<'_>, by: Micros) -> bool {
        let holds = |reaped: &&Reaped| write.dots.iter().any(|&dot| reaped.record.holds(dot));
        self.reaped.iter().filter(|reaped| reaped.at <= by).any(holds)
    }

    /// Whether the vector covers events that were never seen on a disk. Their writes are unknown.
    #[must_use]
    pub fn covers_unseen_events(&self, vv: &VersionVector) -> bool {
        vv.iter().filter(|last| !last.actor.is_initial()).any(|last| {
            let seen = self.events.get(&last.actor).map_or(0, |seen| seen.range(..=last.counter).count());
            (seen as u64) < last.counter
        })
    }

    /// Returns the events through which a get with the context `seen` can show `value`. A get does not say
    /// which deletion it shows, so it may be any covered one.
    #[must_use]
    pub fn bearers(&self, value: Option<ValueId>, seen: &VersionVector) -> Vec<(&Write<'a>, Dot)> {
        let writes: Vec<&Write<'a>> = match value {
            Some(value) => self.writer_of(value).into_iter().collect(),
            None => self.writes.iter().filter(|write| write.value.is_none()).collect(),
        };
        let dots = |write: &'_ Write<'a>| write.dots.clone();
        let pairs = writes.into_iter().flat_map(|write| dots(write).into_iter().map(move |dot| (write, dot)));
        pairs.filter(|&(_, dot)| seen.covers(dot)).collect()
    }

    /// Whether `second` must see the effect of `first`. The module's comment explains the rule.
    #[must_use]
    pub fn keeps(&self, first: &Operation, second: &Operation) -> bool {
        !(first.sloppy || second.sloppy)
            && first.meets(second)
            && precedes(first, second)
            && !self.is_unsettled(second)
            && !(self.spans_damage(first)
                && (first.action == Action::Read || !self.is_repaired_between(first, second)))
            && !self.at_risk(first, second.called)
    }

    /// Whether the effect of an operation may be lost by the time `until`.
    #[must_use]
    pub fn at_risk(&self, op: &Operation, until: Micros) -> bool {
        self.at_risk_from(op).is_some_and(|from| from <= until)
    }

    /// Returns the first time at which the effect of an operation may have been lost. By then as many owners
    /// were damaged as had to hold it, and no repair had brought it to all owners.
    #[must_use]
    pub fn at_risk_from(&self, op: &Operation) -> Option<Micros> {
        if op.sloppy {
            return self.sloppy_at_risk_from(op);
        }
        let care = self.care.get(&op.n).filter(|care| !care.damage.is_empty())?;
        let has_only_cached = |&&(_, (from, to)): &&(ServerIndex, (Micros, Micros))| {
            op.action == Action::Read && (from..to).contains(&op.called)
        };
        let mut hit: BTreeSet<_> = care.flipped.iter().filter(has_only_cached).map(|flip| flip.0).collect();
        let mut copies = op.quorum;
        if hit.len() >= copies {
            return Some(op.called);
        }
        let called_after = |&&(called, _): &&(Micros, Micros)| op.returned.is_some_and(|end| end < called);
        let mut repairs = care.repairs.iter().filter(called_after).peekable();
        for &(at, server) in care.damage.iter().filter(|&&(at, _)| op.called <= at) {
            while repairs.next_if(|&&(_, end)| end < at).is_some() {
                hit.clear();
                copies = op.n;
            }
            hit.insert(server);
            if hit.len() >= copies {
                return Some(at);
            }
        }
        None
    }

    fn sloppy_at_risk_from(&self, op: &Operation) -> Option<Micros> {
        let copies = if op.action == Action::Read { 1 } else { op.quorum };
        let mut hit = BTreeSet::new();
        let after = self.damage.iter().filter(|&&(at, _)| op.called <= at);
        after.filter(|&&(_, server)| hit.insert(server)).nth(copies - 1).map(|&(at, _)| at)
    }

    /// Whether the operation touched a time between a damage of the key and its repair. Gets ignore flipped
    /// bits, and the rollbacks that a server has to notice.
    #[must_use]
    pub fn is_unsettled(&self, op: &Operation) -> bool {
        self.care.get(&op.n).is_some_and(|care| match op.action {
            Action::Read => touches(op, &care.unsettled_for_gets),
            Action::Write { .. } => touches(op, &care.unsettled),
        })
    }

    /// Whether all owners were read between the two operations.
    #[must_use]
    pub fn is_repaired_between(&self, first: &Operation, second: &Operation) -> bool {
        let Some(returned) = first.returned else { return false };
        self.care.get(&first.n).is_some_and(|care| {
            care.repairs.iter().any(|&(called, end)| returned <= called && end <= second.called)
        })
    }

    /// Whether the key was damaged while the operation ran.
    #[must_use]
    pub fn spans_damage(&self, op: &Operation) -> bool {
        let inside = |&(at, _): &(Micros, ServerIndex)| {
            op.called <= at && op.returned.is_none_or(|returned| at <= returned)
        };
        self.care.get(&op.n).is_some_and(|care| care.damage.iter().any(inside))
    }
}

/// Whether an operation overlaps one of these times.
fn touches(op: &Operation, times: &[(Micros, Micros)]) -> bool {
    times.iter().any(|&(from, to)| op.called <= to && op.returned.is_none_or(|end| end >= from))
}

/// Whether the vector covers any put or delete, and not only initial values.
#[must_use]
pub fn knows_a_write(seen: &VersionVector) -> bool {
    seen.iter().any(|last| !last.actor.is_initial())
}

impl Care {
    fn new(history: &History, key: &Key<'_>, n: usize) -> Self {
        // The history has only the last owners. If servers changed, any server may have been one.
        let owners =
            if history.servers_change { None } else { history.owners.get(&(key.name.to_owned(), n)) };
        let is_owners =
            |(_, server): &(Micros, ServerIndex)| owners.is_none_or(|owners| owners.contains(server));
        let lost = history.damage.iter().filter_map(|damage| damaged(damage, key.name));
        let mut damage: Vec<(Micros, ServerIndex)> = lost.filter(is_owners).collect();
        damage.sort_unstable();

        let from_all = |op: &Operation| op.quorum == op.n && op.n >= n && !op.sloppy;
        let gets = key.reads.iter().filter(|read| from_all(read.op));
        let gets = gets.filter_map(|read| Some((read.op.called, read.op.returned?)));
        // The runner notes only the end of a repair. The repair began after the last damage before that.
        let named = history.repaired.iter().map(|&end| {
            let last = damage.iter().map(|&(at, _)| at).take_while(|&at| at < end).last();
            (last.map_or(0, |at| at + 1), end)
        });
        let clean = |&(called, end): &(Micros, Micros)| damage.iter().all(|&(at, _)| at < called || end < at);
        let mut repairs: Vec<(Micros, Micros)> = gets.chain(named).filter(clean).collect();
        repairs.sort_unstable_by_key(|&(called, end)| (end, called));

        let repaired_after = |at: Micros| {
            repairs
                .iter()
                .filter(|&&(called, _)| called > at)
                .map(|&(_, end)| end)
                .min()
                .unwrap_or(Micros::MAX)
        };
        if history.servers_change {
            return Self { damage, repairs, ..Self::default() };
        }
        let unsettled = damage.iter().map(|&(at, _)| (at, repaired_after(at))).collect();
        let is_unseen = |damage: &&Damage| match **damage {
            Damage::Wiped { .. } | Damage::Unflushed { .. } => true,
            Damage::Restored { guarded_n_max, .. } => n > guarded_n_max,
            Damage::Flipped { .. } => false,
        };
        let unseen = history.damage.iter().filter(is_unseen).filter_map(|damage| damaged(damage, key.name));
        let unsettled_for_gets = unseen.filter(is_owners).map(|(at, _)| (at, repaired_after(at))).collect();
        let flips = history.damage.iter().filter(|damage| matches!(damage, Damage::Flipped { .. }));
        let flips = flips.filter_map(|damage| damaged(damage, key.name)).filter(is_owners);
        let flipped = flips.map(|(at, server)| (server, (at, repaired_after(at)))).collect();
        Self { damage, repairs, unsettled, unsettled_for_gets, flipped }
    }
}

/// Returns when a disk lost something of the key, and which server has the disk.
fn damaged(damage: &Damage, name: &str) -> Option<(Micros, ServerIndex)> {
    match *damage {
        Damage::Wiped { server, at }
        | Damage::Restored { server, at, .. }
        | Damage::Unflushed { server, at } => Some((at, server)),
        Damage::Flipped { server, at, ref key } if key == name => Some((at, server)),
        Damage::Flipped { .. } => None,
    }
}

impl Write<'_> {
    /// Whether the request had no context.
    #[must_use]
    pub fn is_blind(&self) -> bool {
        self.context.is_none()
    }

    /// Whether the client got an acknowledgement.
    #[must_use]
    pub fn is_acknowledged(&self) -> bool {
        match self.fate {
            Fate::Acknowledged(_) => true,
            Fate::Open | Fate::Failed => false,
        }
    }

    /// Returns the events that may appear after the acknowledgement, because the returned context does not
    /// cover them. A client that hears nothing asks another server. The first server may have begun the put,
    /// and may spread the value much later.
    pub fn late_dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let known = match self.fate {
            Fate::Acknowledged(returned) => Some(returned),
            Fate::Open | Fate::Failed => None,
        };
        self.dots.iter().copied().filter(move |&dot| known.is_some_and(|known| !known.covers(dot)))
    }

    /// Returns the last time at which the write can replace anything, if there is one.
    #[must_use]
    pub fn over(&self) -> Option<Micros> {
        match self.fate {
            Fate::Acknowledged(_) => self.op.returned,
            Fate::Open => None,
            Fate::Failed => Some(self.op.called),
        }
    }

    /// Whether the value may appear again after it was replaced.
    #[must_use]
    pub fn may_surface(&self) -> bool {
        self.over().is_none() || self.late_dots().next().is_some()
    }

    /// Whether the two writes may have overlapped in time.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let ends_before = |one: &Self, other: &Self| one.over().is_some() && precedes(one.op, other.op);
        !ends_before(self, other) && !ends_before(other, self)
    }

    /// Whether the write may have taken effect.
    #[must_use]
    pub fn may_have_happened(&self, key: &Key<'_>) -> bool {
        self.fate != Fate::Failed && (!self.dots.is_empty() || self.may_have_unseen_events(key))
    }

    /// Whether another event of the key may have replaced the value in the same commit.
    #[must_use]
    pub fn may_have_unseen_events(&self, key: &Key<'_>) -> bool {
        let in_one_commit =
            |other: &Write<'_>| other.number != self.number && !other.dots.is_empty() && self.overlaps(other);
        self.fate != Fate::Failed && key.writes.iter().any(in_one_commit)
    }

    /// Whether this write may have replaced `other`. With a context, the context must cover `other`. Without
    /// one, this write must not have ended before `other` began.
    #[must_use]
    pub fn may_replace(&self, other: &Write<'_>) -> bool {
        if self.number == other.number || self.fate == Fate::Failed {
            return false;
        }
        match self.context {
            Some(context) => other.dots.iter().any(|&dot| context.covers(dot)),
            None => self.over().is_none() || !precedes(self.op, other.op),
        }
    }
}

impl Read<'_> {
    /// Whether the siblings include the value.
    #[must_use]
    pub fn shows(&self, value: Option<ValueId>) -> bool {
        self.values.contains(&value)
    }

    /// Whether the get covers the write, but may hide it because it had expired by some server's clock.
    #[must_use]
    pub fn may_hide(&self, write: &Write<'_>) -> bool {
        self.hidden.contains(&write.number)
    }

    /// Returns the numbers of all writes that the get may hide.
    #[must_use]
    pub fn hidden(&self) -> &BTreeSet<ValueId> {
        &self.hidden
    }
}
