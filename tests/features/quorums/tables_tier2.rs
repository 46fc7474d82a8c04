//! Exhaustive tests of puts and gets against counting oracles.
//!
//! A test visits every state that a strict put or get can reach with N owners. In each state it tries every event,
//! including duplicate answers, contradictory answers and answers from non-owners. After each event, the state machine
//! must agree with an oracle that knows only the definitions.
//!
//! Two states are the same when the fields of the put or get (its `Debug` text) and of the oracle are the
//! same. From [`RENAMED_FROM`] owners on, states that differ only in the owners' names are visited once. The
//! smaller tables show that names do not matter.

use std::collections::BTreeSet;
use std::fmt::Debug;

use bytes::Bytes;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{self, Body, OpId, Record};
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::quorum::read::{Read, ReadStep};
use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::write::{Write, WriteStep};
use dkvs_core::quorum::{Answer, Progress};
use dkvs_core::ring::servers::ServerIndex;

const RENAMED_FROM: usize = 4;
const OWNERS_MAX: usize = 5;

/// Owners have other numbers than their places in the table, so that the two cannot be confused.
fn server(owner: usize) -> ServerIndex {
    ServerIndex::new(u16::try_from(90 - 10 * owner).expect("few owners"))
}

fn stranger() -> ServerIndex {
    ServerIndex::new(7)
}

/// It owns nothing, so that all owners are alike.
fn coordinator() -> ServerIndex {
    ServerIndex::new(8)
}

fn slots(n: usize) -> Slots {
    Slots::strict(&(0..n).map(server).collect::<Vec<_>>())
}

/// Applies the definitions: enough, still possible, or not.
fn counted(have: usize, awaited: usize, needed: usize) -> Progress {
    match (have >= needed, have + awaited >= needed) {
        (true, _) => Progress::Reached,
        (false, true) => Progress::Pending,
        (false, false) => Progress::Unreachable,
    }
}

/// A put or get and its oracle, side by side.
trait Table: Clone {
    /// An event of one owner.
    type Event: Copy + Debug;
    /// The oracle's knowledge of one owner.
    type Facts: Clone + Ord + Debug;
    /// The rest of the oracle's knowledge.
    type Rest: Clone + Ord + Debug;

    /// Tells both of an event and compares all they say. `None` is a stranger.
    fn step(&mut self, owner: Option<usize>, event: Self::Event) -> Result<(), String>;
    fn facts(&self) -> (Vec<Self::Facts>, Self::Rest);
    /// The private state of the put or get.
    fn inside(&self) -> String;
}

/// Visits every state that can be reached from `start`; returns how many there are.
fn explore<T: Table>(start: T, events: &[T::Event]) -> usize {
    let n = start.facts().0.len();
    let mut seen: BTreeSet<(Vec<T::Facts>, T::Rest, String)> = BTreeSet::new();
    let mut open = vec![(start, Vec::new())];
    while let Some((state, path)) = open.pop() {
        for &event in events {
            for owner in (0..n).map(Some).chain([None]) {
                let mut next = state.clone();
                if let Err(difference) = next.step(owner, event) {
                    panic!("{difference}\nafter {path:?}\nthen {:?}", (owner, event));
                }
                if owner.is_none() {
                    assert_eq!(next.inside(), state.inside(), "a stranger changed something after {path:?}");
                    continue;
                }
                let (mut facts, rest) = next.facts();
                let inside = if n < RENAMED_FROM { next.inside() } else { String::new() };
                if n >= RENAMED_FROM {
                    facts.sort();
                }
                if seen.insert((facts, rest, inside)) {
                    let path = path.iter().copied().chain([(owner, event)]).collect();
                    open.push((next, path));
                }
            }
        }
    }
    seen.len()
}

fn same<A: PartialEq + Debug>(what: &str, told: A, oracle: A) -> Result<(), String> {
    if told == oracle { Ok(()) } else { Err(format!("{what}: it says {told:?}, the oracle {oracle:?}")) }
}

// ---------------------------------------------------------------------------------------------------- writes

#[derive(Clone, Copy, Debug)]
enum WriteEvent {
    Ack,
    /// With the reason.
    Fail(char),
}

#[derive(Clone)]
struct WriteTable {
    put: Write<char>,
    /// The same without a context.
    blind: Write<char>,
    w: usize,
    /// Whether the owner ever acknowledged, and the first reason it gave for not doing so.
    owners: Vec<(bool, Option<char>)>,
}

/// The dots that owner `i` reports because the write did not cover them. Some owners report none, some share
/// an actor, some have actors of their own.
fn missed_by(owner: usize) -> Vec<Dot> {
    let dot = |incarnation, counter| Dot { actor: Actor { incarnation, epoch: 1 }, counter };
    match owner {
        0 => vec![],
        1 => vec![dot(1, 1)],
        2 => vec![dot(1, 3), dot(2, 1)],
        other => vec![dot(other as u64, 1)],
    }
}

impl WriteTable {
    fn new(n: usize, w: usize) -> Self {
        let [put, blind] = [false, true].map(|is_blind| Write::new(slots(n), w, coordinator(), is_blind));
        Self { put, blind, w, owners: vec![(false, None); n] }
    }
}

impl Table for WriteTable {
    type Event = WriteEvent;
    type Facts = (bool, Option<char>);
    type Rest = ();

    fn step(&mut self, owner: Option<usize>, event: WriteEvent) -> Result<(), String> {
        let who = owner.map_or(stranger(), server);
        let before = self.put.progress();
        for put in [&mut self.put, &mut self.blind] {
            match event {
                WriteEvent::Ack => put.acked(who, &missed_by(owner.unwrap_or(9))),
                WriteEvent::Fail(reason) => put.failed(who, reason),
            }
        }
        if let Some(owner) = owner {
            match event {
                WriteEvent::Ack => self.owners[owner].0 = true,
                WriteEvent::Fail(reason) => self.owners[owner].1 = self.owners[owner].1.or(Some(reason)),
            }
        }
        let acked = self.owners.iter().filter(|(acked, _)| *acked).count();
        let silent = self.owners.iter().filter(|facts| **facts == (false, None)).count();
        let progress = counted(acked, silent, self.w);
        same("progress", self.put.progress(), progress)?;
        if before == Progress::Reached {
            same("what is reached stays reached", progress, before)?;
        }
        let ackers = (0..self.owners.len()).filter(|&owner| self.owners[owner].0);
        let missed: VersionVector = ackers.flat_map(missed_by).collect();
        let blind_step = match progress {
            Progress::Pending => None,
            Progress::Reached if !missed.is_empty() => Some(WriteStep::SecondEvent(missed)),
            Progress::Reached | Progress::Unreachable => Some(WriteStep::Answer),
        };
        same("the step of a blind put", decision(self.blind.clone()), blind_step)?;
        let mut expected: Vec<(ServerIndex, Answer<&char>)> = (0..self.owners.len())
            .map(|owner| match &self.owners[owner] {
                (true, _) => (server(owner), Answer::Ok),
                (false, Some(reason)) => (server(owner), Answer::Failed(reason)),
                (false, None) => (server(owner), Answer::Waiting),
            })
            .collect();
        expected.sort_by_key(|(server, _)| *server);
        same("answers", self.put.answers().collect::<Vec<_>>(), expected)
    }

    fn facts(&self) -> (Vec<Self::Facts>, ()) {
        (self.owners.clone(), ())
    }

    fn inside(&self) -> String {
        format!("{:?}", self.put)
    }
}

/// The first step that reports the result of the copies.
fn decision(mut put: Write<char>) -> Option<WriteStep> {
    loop {
        match put.next(|_| true) {
            WriteStep::Merge(_) | WriteStep::Relay(_) | WriteStep::StandIn { .. } => {}
            step @ (WriteStep::SecondEvent(_) | WriteStep::Answer) => return Some(step),
            WriteStep::Hint(_) | WriteStep::Wait | WriteStep::Done => return None,
        }
    }
}

#[test]
fn a_write_is_reached_exactly_when_w_distinct_owners_acked_whatever_else_happens() {
    let events = [WriteEvent::Ack, WriteEvent::Fail('x'), WriteEvent::Fail('y')];
    for n in 1..=OWNERS_MAX {
        for w in 1..=n {
            let states = explore(WriteTable::new(n, w), &events);
            assert!(states >= n, "n = {n}, w = {w}: only {states} states");
        }
    }
}

/// The same by brute force, owner by owner and order by order, without any sharing of states.
#[test]
fn a_write_counts_the_same_in_every_order_of_every_assignment_of_outcomes() {
    for n in 1..=OWNERS_MAX {
        for w in 1..=n {
            for outcomes in assignments(n, &[Some(WriteEvent::Ack), Some(WriteEvent::Fail('x')), None]) {
                let answering: Vec<usize> = (0..n).filter(|&owner| outcomes[owner].is_some()).collect();
                for order in orders(&answering) {
                    let mut table = WriteTable::new(n, w);
                    for &owner in &order {
                        let event = outcomes[owner].unwrap();
                        let steps = [Some(owner), None, Some(owner), Some(order[0])];
                        let events = [event, event, event, outcomes[order[0]].unwrap()];
                        for (who, event) in steps.into_iter().zip(events) {
                            table.step(who, event).unwrap_or_else(|e| panic!("{e}: {outcomes:?} {order:?}"));
                        }
                    }
                }
            }
        }
    }
}

fn assignments<T: Copy>(n: usize, outcomes: &[T]) -> Vec<Vec<T>> {
    (0..n).fold(vec![Vec::new()], |all, _| {
        let with = |list: &Vec<T>| -> Vec<Vec<T>> {
            outcomes.iter().map(|&o| list.iter().copied().chain([o]).collect()).collect()
        };
        all.iter().flat_map(with).collect()
    })
}

fn orders(of: &[usize]) -> Vec<Vec<usize>> {
    if of.is_empty() {
        return vec![Vec::new()];
    }
    let first_then_rest = |&first: &usize| {
        let rest: Vec<usize> = of.iter().copied().filter(|&other| other != first).collect();
        orders(&rest).into_iter().map(move |rest| [vec![first], rest].concat()).collect::<Vec<_>>()
    };
    of.iter().flat_map(first_then_rest).collect()
}

// ----------------------------------------------------------------------------------------------------- reads

/// The possible records of an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Held {
    UpToDate,
    Stale,
    Missing,
    Concurrent,
    /// All of the above.
    Newest,
}

#[derive(Clone, Copy, Debug)]
enum ReadEvent {
    Reply(Held),
    Fail,
    /// Acknowledges the target.
    Repaired,
}

fn put(record: &mut Record, incarnation: u64, counter: u64) {
    let dot = Dot { actor: Actor { incarnation, epoch: 1 }, counter };
    let op = OpId { client: incarnation, sequence: counter };
    let write =
        record::Write { op, hlc: Hlc::from_bits(counter), expires: None, body: Body::Value(Bytes::new()) };
    let context = record.vv().clone();
    record.event(&context, dot, write);
}

fn held(held: Held) -> Record {
    let mut record = Record::new();
    match held {
        Held::Missing => {}
        Held::Stale => put(&mut record, 1, 1),
        Held::UpToDate => {
            put(&mut record, 1, 1);
            put(&mut record, 1, 2);
        }
        Held::Concurrent => put(&mut record, 2, 1),
        Held::Newest => {
            record = self::held(Held::UpToDate);
            record.merge(&self::held(Held::Concurrent));
        }
    }
    record
}

/// The oracle's knowledge of an owner.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Owner {
    /// Its first reply.
    replied: Option<Held>,
    /// It was named as one to send the target to.
    asked: bool,
    /// It acknowledged the target.
    confirmed: bool,
    /// It failed when something was awaited of it: a reply, or the acknowledgement of the target.
    failed: bool,
}

#[derive(Clone)]
struct ReadTable {
    get: Read<&'static str>,
    r: usize,
    owners: Vec<Owner>,
    /// The replies that the target was made of.
    first: Vec<Held>,
    /// Made once for all steps: building records is most of the work.
    records: std::rc::Rc<Vec<(Held, Record)>>,
}

impl ReadTable {
    fn new(n: usize, r: usize) -> Self {
        let all = [Held::UpToDate, Held::Stale, Held::Missing, Held::Concurrent, Held::Newest];
        let records = std::rc::Rc::new(all.map(|kind| (kind, held(kind))).to_vec());
        let mut get = Read::new(slots(n), r, coordinator());
        assert_eq!(steps(&mut get).len(), n, "each owner is asked for its record");
        Self { get, r, owners: vec![Owner::default(); n], first: Vec::new(), records }
    }

    fn record(&self, held: Held) -> &Record {
        &self.records.iter().find(|(kind, _)| *kind == held).expect("every sort was made").1
    }

    fn target(&self) -> Option<Record> {
        if self.first.len() < self.r {
            return None;
        }
        let mut target = Record::new();
        self.first.iter().for_each(|&held| target.merge(self.record(held)));
        Some(target)
    }

    /// Whether a merge with the target would leave the owner's reply unchanged.
    fn replied_with(&self, owner: &Owner, target: &Record) -> bool {
        owner.replied.is_some_and(|held| {
            let mut merged = self.record(held).clone();
            merged.merge(target);
            merged == *self.record(held)
        })
    }

    fn holds(&self, owner: &Owner) -> bool {
        self.target().is_some_and(|target| owner.confirmed || self.replied_with(owner, &target))
    }

    /// Tells the oracle.
    fn learn(&mut self, owner: usize, event: ReadEvent) {
        let known = self.target().is_some();
        let holds = self.holds(&self.owners[owner]);
        let facts = &mut self.owners[owner];
        match event {
            ReadEvent::Reply(held) if facts.replied.is_none() && !holds => {
                facts.replied = Some(held);
                facts.failed = false;
                if !known {
                    self.first.push(held);
                }
            }
            ReadEvent::Reply(_) => {}
            ReadEvent::Fail => facts.failed |= !holds && (facts.replied.is_none() || known),
            ReadEvent::Repaired => {
                facts.confirmed |= known;
                facts.failed &= !known;
            }
        }
    }

    /// The owners that must be repaired now: they have replied with less than the target, and were not asked
    /// before.
    fn newly_asked(&mut self) -> Vec<ReadStep> {
        let Some(target) = self.target() else { return Vec::new() };
        let mut asked = Vec::new();
        for owner in 0..self.owners.len() {
            let facts = &self.owners[owner];
            let may_take_it = facts.replied.is_some() && !facts.asked && !facts.failed;
            if may_take_it && !facts.confirmed && !self.replied_with(facts, &target) {
                self.owners[owner].asked = true;
                asked.push(server(owner));
            }
        }
        asked.sort();
        asked.into_iter().map(ReadStep::Repair).collect()
    }
}

impl Table for ReadTable {
    type Event = ReadEvent;
    type Facts = Owner;
    type Rest = Vec<Held>;

    fn step(&mut self, owner: Option<usize>, event: ReadEvent) -> Result<(), String> {
        let who = owner.map_or(stranger(), server);
        let before = (self.get.progress(), self.get.target().cloned());
        match event {
            ReadEvent::Reply(held) => self.get.replied(who, self.record(held).clone()),
            ReadEvent::Fail => self.get.failed(who, "failed"),
            ReadEvent::Repaired => self.get.repaired(who),
        }
        if let Some(owner) = owner {
            self.learn(owner, event);
        }
        let holders = self.owners.iter().filter(|owner| self.holds(owner)).count();
        let lost = self.owners.iter().filter(|owner| owner.failed).count();
        let progress = counted(holders, self.owners.len() - holders - lost, self.r);
        same("progress", self.get.progress(), progress)?;
        same("target", self.get.target(), self.target().as_ref())?;
        if before.0 == Progress::Reached {
            same("what is reached stays reached", progress, before.0)?;
        }
        if before.1.is_some() {
            same("a target once fixed stays", self.get.target(), before.1.as_ref())?;
        }
        let repairs = if progress == Progress::Pending { self.newly_asked() } else { Vec::new() };
        same("repairs", steps(&mut self.get), repairs)?;
        same("repairs asked for twice", steps(&mut self.get), vec![])?;
        let mut expected: Vec<(ServerIndex, Answer<&&str>)> = Vec::new();
        for (i, owner) in self.owners.iter().enumerate() {
            let answer = match (owner.failed, owner.replied.is_some() || owner.confirmed) {
                (true, _) => Answer::Failed(&"failed"),
                (false, true) => Answer::Ok,
                (false, false) => Answer::Waiting,
            };
            expected.push((server(i), answer));
        }
        expected.sort_by_key(|(server, _)| *server);
        same("answers", self.get.answers().collect::<Vec<_>>(), expected)
    }

    fn facts(&self) -> (Vec<Owner>, Vec<Held>) {
        let mut first = self.first.clone();
        first.sort();
        (self.owners.clone(), first)
    }

    fn inside(&self) -> String {
        format!("{:?}", self.get)
    }
}

/// The steps until there is nothing to do.
fn steps(get: &mut Read<&'static str>) -> Vec<ReadStep> {
    let next = || Some(get.next(|_| true)).filter(|step| !matches!(step, ReadStep::Wait | ReadStep::Answer));
    std::iter::from_fn(next).collect()
}

/// Visits all states of reads of `n` owners.
fn explore_reads(n: usize, events: &[ReadEvent]) {
    for r in 1..=n {
        let states = explore(ReadTable::new(n, r), events);
        assert!(states >= n, "n = {n}, r = {r}: only {states} states");
    }
}

#[test]
fn a_read_is_reached_exactly_when_r_distinct_owners_hold_the_merge_of_the_first_r_replies() {
    use Held::{Concurrent, Missing, Newest, Stale, UpToDate};
    use ReadEvent::{Fail, Repaired, Reply};
    let all =
        [Reply(UpToDate), Reply(Stale), Reply(Missing), Reply(Concurrent), Reply(Newest), Fail, Repaired];
    (1..=3).for_each(|n| explore_reads(n, &all));
}

/// With fewer sorts of replies: all of them would take a minute.
#[test]
fn a_read_counts_the_same_with_more_owners() {
    use Held::{Concurrent, Newest, UpToDate};
    use ReadEvent::{Fail, Repaired, Reply};
    explore_reads(4, &[Reply(UpToDate), Reply(Concurrent), Reply(Newest), Fail, Repaired]);
    explore_reads(5, &[Reply(UpToDate), Reply(Concurrent), Fail, Repaired]);
}

#[test]
fn more_answers_than_there_are_owners_are_out_of_reach_from_the_start() {
    assert_eq!(Write::<()>::new(slots(2), 3, coordinator(), true).progress(), Progress::Unreachable);
    assert_eq!(Read::<()>::new(slots(0), 1, coordinator()).progress(), Progress::Unreachable);
}
