//! Puts and gets under every schedule of a small cluster.
//!
//! Each call of a put or get may succeed or fail, in any order, and the deadline may pass at any moment. The tests
//! visit every reachable state. They check the invariants, and that the request ends once all its calls have ended.

use std::collections::BTreeSet;
use std::fmt::Debug;

use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Actor, Dot};
use dkvs_core::quorum::Progress;
use dkvs_core::quorum::read::{Read, ReadStep};
use dkvs_core::quorum::slots::Slots;
use dkvs_core::quorum::write::{Write, WriteStep};
use dkvs_core::ring::servers::ServerIndex;

use crate::core::story::server;

/// Visits all states that can follow `start`, and returns how many there are.
fn explore<S: Debug>(start: S, next: impl Fn(&S) -> Vec<S>) -> usize {
    let mut seen = BTreeSet::from([format!("{start:?}")]);
    let mut open = vec![start];
    while let Some(state) = open.pop() {
        open.extend(next(&state).into_iter().filter(|state| seen.insert(format!("{state:?}"))));
    }
    seen.len()
}

/// The slots of owners A, B and C. D and E may stand in in a sloppy request.
fn slots(is_sloppy: bool, coordinator: ServerIndex) -> Slots {
    let [a, b, c, d, e] = ["A", "B", "C", "D", "E"].map(server);
    if is_sloppy { Slots::sloppy(&[a, b, c, d, e], 3, coordinator) } else { Slots::strict(&[a, b, c]) }
}

// ------------------------------------------------------------------------------------------------------ puts

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    OwnCommit,
    Merge(ServerIndex),
    StandIn { owner: ServerIndex, server: ServerIndex },
    SecondEvent,
}

#[derive(Clone, Debug)]
struct Put {
    write: Write<()>,
    coordinator: ServerIndex,
    /// The owner whose slot the coordinator fills.
    own_slot: ServerIndex,
    w: usize,
    calls: BTreeSet<Call>,
    is_second_round: bool,
    /// The owners whose slots are filled in this round.
    filled: BTreeSet<ServerIndex>,
    /// The owners that have acknowledged this round's record, or have a hint of it.
    seen_to: BTreeSet<ServerIndex>,
    /// The servers that were asked in this round.
    asked: BTreeSet<ServerIndex>,
    /// Whether an owner held a value that this round's record does not cover.
    has_missed: bool,
    told: Option<Progress>,
    is_done: bool,
    is_impatient: bool,
    is_time_up: bool,
}

impl Put {
    fn new(coordinator: &str, w: usize, is_sloppy: bool, is_blind: bool) -> Self {
        let coordinator = server(coordinator);
        let mut slots = slots(is_sloppy, coordinator);
        let own_slot = slots.take_over(coordinator).unwrap_or(coordinator);
        let mut put = Self {
            write: Write::new(slots, w, coordinator, is_blind),
            coordinator,
            own_slot,
            w,
            calls: BTreeSet::new(),
            is_second_round: !is_blind,
            filled: BTreeSet::new(),
            seen_to: BTreeSet::new(),
            asked: BTreeSet::new(),
            has_missed: false,
            told: None,
            is_done: false,
            is_impatient: false,
            is_time_up: false,
        };
        put.begin_round();
        put.go_on();
        put
    }

    fn begin_round(&mut self) {
        (self.filled, self.seen_to, self.has_missed) = Default::default();
        self.asked = BTreeSet::from([self.coordinator]);
        self.calls = BTreeSet::from([Call::OwnCommit]);
    }

    /// Carries out the steps of the put.
    fn go_on(&mut self) {
        loop {
            match self.write.next(|_| true) {
                WriteStep::Relay(_) => panic!("there are no datacenters"),
                WriteStep::Merge(owner) => {
                    assert!(self.asked.insert(owner) && !self.is_time_up, "{self:?}");
                    self.calls.insert(Call::Merge(owner));
                }
                WriteStep::StandIn { owner, server } => {
                    assert!(self.asked.insert(server) && self.told.is_none(), "{self:?}");
                    self.calls.insert(Call::StandIn { owner, server });
                }
                WriteStep::SecondEvent(_) => {
                    assert!(self.has_missed && !self.is_second_round && self.told.is_none(), "{self:?}");
                    self.calls.insert(Call::SecondEvent);
                }
                WriteStep::Answer => {
                    let progress = self.write.progress();
                    assert!(self.told.replace(progress).is_none() && progress != Progress::Pending);
                    if progress == Progress::Reached {
                        let replaces_all = self.is_second_round || !self.has_missed;
                        assert!(self.filled.len() >= self.w && replaces_all, "{self:?}");
                    }
                }
                WriteStep::Hint(owner) => assert!(self.seen_to.insert(owner), "{self:?}"),
                WriteStep::Wait => break,
                WriteStep::Done => {
                    self.is_done = true;
                    break;
                }
            }
        }
        assert!(self.is_done || !self.calls.is_empty(), "the put waits for nothing: {self:?}");
        if self.is_done {
            // The coordinator needs no hint for itself, nor for the owner for which it stands in.
            let has_copy = |owner| owner == self.own_slot || self.seen_to.contains(&owner);
            let is_complete = ["A", "B", "C"].map(server).into_iter().all(has_copy);
            assert!(is_complete && self.told.is_some(), "{self:?}");
        }
    }

    /// Everything that can happen now.
    fn next(&self) -> Vec<Self> {
        if self.is_done {
            return Vec::new();
        }
        let ends = self.calls.iter().flat_map(|&call| {
            [(true, false), (true, true), (false, false)].map(|(is_ok, has_missed)| {
                let mut next = self.clone();
                next.calls.remove(&call);
                next.end(call, is_ok, has_missed);
                next
            })
        });
        let mut all: Vec<_> = ends.collect();
        if !self.is_time_up {
            let mut next = self.clone();
            next.is_time_up = true;
            next.write.time_is_up();
            all.push(next);
        }
        if !self.is_impatient {
            let mut next = self.clone();
            next.is_impatient = true;
            next.write.impatient();
            all.push(next);
        }
        all.iter_mut().for_each(Self::go_on);
        all
    }

    fn end(&mut self, call: Call, is_ok: bool, has_missed: bool) {
        let dot = Dot { actor: Actor { incarnation: 1, epoch: 1 }, counter: 1 };
        let missed = if has_missed { &[dot][..] } else { &[] };
        let has_other_copy = is_ok && !matches!(call, Call::OwnCommit | Call::SecondEvent);
        self.has_missed |= has_missed && has_other_copy;
        match call {
            Call::OwnCommit => {
                if is_ok {
                    self.filled.insert(self.own_slot);
                }
                self.write.own_copy(if is_ok { Ok(()) } else { Err(()) });
            }
            Call::Merge(owner) if is_ok => {
                self.filled.insert(owner);
                self.seen_to.insert(owner);
                self.write.acked(owner, missed);
            }
            Call::Merge(owner) => self.write.failed(owner, ()),
            Call::StandIn { owner, server } if is_ok => {
                self.filled.insert(owner);
                self.write.stood_in(owner, server, missed);
            }
            Call::StandIn { owner, server } => self.write.stand_in_failed(owner, server),
            Call::SecondEvent if is_ok => {
                self.begin_round();
                self.is_second_round = true;
                self.write.second_event_made();
            }
            Call::SecondEvent => self.write.second_event_failed(()),
        }
    }
}

#[test]
#[ignore = "second tier"]
fn every_put_ends_and_leaves_its_record_or_a_hint_of_it_for_each_owner() {
    for coordinator in ["A", "E"] {
        for is_sloppy in [false, true].into_iter().filter(|&is_sloppy| is_sloppy || coordinator == "A") {
            for is_blind in [false, true] {
                for w in 1..=3 {
                    let states = explore(Put::new(coordinator, w, is_sloppy, is_blind), Put::next);
                    assert!(states > 50, "{states} states");
                }
            }
        }
    }
}

// ------------------------------------------------------------------------------------------------------ gets

#[derive(Clone, Debug)]
struct Get {
    read: Read<()>,
    calls: BTreeSet<(ServerIndex, GetCall)>,
    is_done: bool,
    is_impatient: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum GetCall {
    Fetch,
    HintsFor(ServerIndex),
    Repair,
}

impl Get {
    fn new(r: usize, is_sloppy: bool) -> Self {
        let coordinator = server("E");
        let read = Read::new(slots(is_sloppy, coordinator), r, coordinator);
        let mut get = Self { read, calls: BTreeSet::new(), is_done: false, is_impatient: false };
        get.go_on();
        get
    }

    fn go_on(&mut self) {
        loop {
            let call = match self.read.next(|_| true) {
                ReadStep::Fetch(owner) => (owner, GetCall::Fetch),
                ReadStep::FetchHints { owner, server } => (server, GetCall::HintsFor(owner)),
                ReadStep::Repair(owner) => (owner, GetCall::Repair),
                ReadStep::Wait => break,
                ReadStep::Answer => {
                    assert!(self.read.progress() != Progress::Pending);
                    self.is_done = true;
                    return;
                }
            };
            assert!(self.calls.insert(call), "{self:?}");
        }
        assert!(!self.calls.is_empty(), "the get waits for nothing: {self:?}");
    }

    fn next(&self) -> Vec<Self> {
        if self.is_done {
            return Vec::new();
        }
        let ends = self.calls.iter().flat_map(|&call| {
            [None, Some(0), Some(1), Some(2)].map(|found| {
                let mut next = self.clone();
                next.calls.remove(&call);
                next.end(call, found);
                next
            })
        });
        let mut all: Vec<_> = ends.collect();
        if !self.is_impatient {
            let mut next = self.clone();
            next.is_impatient = true;
            next.read.impatient();
            all.push(next);
        }
        all.iter_mut().for_each(Self::go_on);
        all
    }

    /// The call finds one of three records, or fails.
    fn end(&mut self, (server, call): (ServerIndex, GetCall), found: Option<u8>) {
        let record = |value| match value {
            0 => Record::new(),
            value => Record::initial(b"k", vec![value].into()),
        };
        match (call, found.map(record)) {
            (GetCall::Fetch, Some(record)) => self.read.replied(server, record),
            (GetCall::HintsFor(owner), Some(record)) => self.read.stood_in(owner, server, record),
            (GetCall::HintsFor(owner), None) => self.read.stand_in_failed(owner, server),
            (GetCall::Repair, Some(_)) => self.read.repaired(server),
            (GetCall::Fetch | GetCall::Repair, None) => self.read.failed(server, ()),
        }
    }
}

#[test]
#[ignore = "second tier"]
fn every_get_ends() {
    for is_sloppy in [false, true] {
        for r in 1..=3 {
            let states = explore(Get::new(r, is_sloppy), Get::next);
            assert!(states > 50, "{states} states");
        }
    }
}
