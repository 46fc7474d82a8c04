//! The proposer's steps, in stories and under random schedules of rival proposers.

use std::collections::BTreeMap;
use std::time::Duration;

use dkvs_core::register::acceptor::{Highest, Promises};
use dkvs_core::register::proposer::{Base, Promise, Proposer, ProposerStep as Step, Rounds};
use dkvs_core::register::{Ballot, Round};
use dkvs_core::ring::groups::{Acceptors, Group};
use dkvs_core::ring::servers::ServerIndex;
use proptest::prelude::*;

const A: ServerIndex = ServerIndex::new(0);
const B: ServerIndex = ServerIndex::new(1);
const C: ServerIndex = ServerIndex::new(2);
const ROUND: Round = Round { number: 8, random: 0 };

fn group() -> Group {
    Group::new(0, vec![Acceptors { owners: vec![A, B, C], copies: 3 }])
}

fn ballot(number: u64, step: u64) -> Ballot {
    Ballot { round: Round { number, random: 0 }, step }
}

fn holds(number: u64, state: &'static str) -> Promise<&'static str> {
    Promise { ballot: Some(ballot(number, 0)), state: Some(state), floor: 0 }
}

fn absent(floor: u64) -> Promise<&'static str> {
    Promise { ballot: None, state: None, floor }
}

/// A proposer in its first phase, which has its own promise.
fn preparing<'a>(group: &'a Group, own: Promise<&'static str>) -> Proposer<'a, &'static str> {
    let mut proposer = Proposer::new(group, ROUND, Some(own.clone()), false);
    assert_eq!(next(&mut proposer), Step::Prepare { known: own.ballot });
    proposer.promised(A, own);
    assert_eq!(next(&mut proposer), Step::Wait);
    proposer
}

fn next(proposer: &mut Proposer<'_, &'static str>) -> Step<&'static str> {
    proposer.next(&mut Rounds::default())
}

#[test]
fn a_change_builds_on_the_newest_state_and_is_answered_when_a_quorum_has_accepted_it() {
    let group = group();
    let mut proposer = preparing(&group, holds(5, "old"));
    proposer.promised(C, holds(7, "new"));
    assert_eq!(next(&mut proposer), Step::Apply(Base::Held("new")));
    proposer.applied(true);
    assert_eq!(next(&mut proposer), Step::Accept(ballot(8, 1)));
    // Neither a late promise nor a second copy of a vote counts.
    proposer.promised(C, holds(7, "new"));
    proposer.accepted(B);
    proposer.accepted(B);
    assert_eq!(next(&mut proposer), Step::Wait);
    proposer.accepted(A);
    assert_eq!(next(&mut proposer), Step::Answer);
}

#[test]
fn a_read_writes_only_a_state_that_no_quorum_is_known_to_hold() {
    let group = group();
    for (theirs, then) in [(holds(5, "v"), Step::Answer), (absent(0), Step::Accept(ballot(8, 1)))] {
        let mut proposer = preparing(&group, holds(5, "v"));
        proposer.promised(B, theirs);
        assert_eq!(next(&mut proposer), Step::Apply(Base::Held("v")));
        proposer.applied(false);
        assert_eq!(next(&mut proposer), then);
    }
}

#[test]
fn the_last_proposal_saves_a_change_its_first_phase_but_not_a_read_nor_a_proposer_that_is_cut_off() {
    let group = group();
    let prepare = Step::Prepare { known: Some(ballot(8, 0)) };
    for (must_write, then) in [(true, Step::Accept(ballot(8, 1))), (false, prepare.clone())] {
        let mut proposer = Proposer::new(&group, ROUND, Some(holds(8, "last")), false);
        assert_eq!(next(&mut proposer), Step::Apply(Base::Held("last")));
        proposer.applied(must_write);
        assert_eq!(next(&mut proposer), then);
    }
    let mut cut_off = Proposer::new(&group, ROUND, Some(holds(8, "last")), true);
    assert_eq!(next(&mut cut_off), prepare);
    cut_off.time_is_up();
    assert_eq!(next(&mut cut_off), Step::NoQuorum { is_final: true });
}

#[test]
fn an_absent_key_begins_at_the_highest_floor() {
    let group = group();
    let mut proposer = preparing(&group, absent(3));
    proposer.promised(B, absent(9));
    assert_eq!(next(&mut proposer), Step::Apply(Base::Absent { floor: 9 }));
}

#[test]
fn an_attempt_ends_without_a_quorum_and_says_whether_another_may_help() {
    let group = group();
    let end = |events: fn(&mut _)| {
        let mut proposer = preparing(&group, absent(0));
        events(&mut proposer);
        next(&mut proposer)
    };
    assert_eq!(end(|proposer: &mut Proposer<'_, _>| proposer.failed(B)), Step::Wait);
    assert_eq!(end(Proposer::outbid), Step::Outbid);
    assert_eq!(end(Proposer::time_is_up), Step::NoQuorum { is_final: false });
    let withheld = end(|proposer| {
        proposer.failed(B);
        proposer.promised(C, Promise { state: None, ..holds(7, "new") });
    });
    assert_eq!(withheld, Step::NoQuorum { is_final: true });
}

// ------------------------------------------------------------------------------------------ random schedules

/// A register's state: the commands that were applied, in their order.
type Log = Vec<usize>;

struct Server<'a> {
    promises: Promises,
    held: Option<(Ballot, Log)>,
    rounds: Rounds,
    attempt: Option<Attempt<'a>>,
}

struct Attempt<'a> {
    /// Also the command, if it appends.
    id: usize,
    appends: bool,
    round: Round,
    proposer: Proposer<'a, Log>,
    result: Log,
    /// The longest log that was answered before the attempt began.
    answered_before: usize,
}

#[derive(Clone)]
enum Message {
    Prepare(Round),
    Accept(Ballot, Log),
    Promised(Promise<Log>),
    Accepted,
    TooLate(Round),
}

#[derive(Clone)]
struct Envelope {
    proposer: usize,
    acceptor: usize,
    attempt: usize,
    message: Message,
}

struct World<'a> {
    group: &'a Group,
    servers: Vec<Server<'a>>,
    network: Vec<Envelope>,
    attempts: usize,
    /// The longest log that was answered.
    answered: Log,
    states: BTreeMap<Ballot, Log>,
}

impl Server<'_> {
    fn vote(&mut self, question: Message) -> Message {
        let held = self.held.as_ref().map(|(ballot, _)| *ballot);
        let voted = if let Message::Prepare(round) = question {
            let state = self.held.as_ref().map(|(_, log)| log.clone());
            self.promises
                .prepare(0, round, held)
                .map(|()| Message::Promised(Promise { ballot: held, state, floor: 0 }))
        } else {
            let Message::Accept(ballot, log) = question else { unreachable!("only questions get votes") };
            self.promises.accept(0, ballot, held).map(|()| {
                self.held = Some((ballot, log));
                Message::Accepted
            })
        };
        voted.unwrap_or_else(|too_late| Message::TooLate(too_late.0))
    }
}

impl<'a> World<'a> {
    fn new(group: &'a Group) -> Self {
        let server = |_| Server {
            promises: Promises::new(Highest::default()),
            held: None,
            rounds: Rounds::default(),
            attempt: None,
        };
        let servers = (0..3).map(server).collect();
        Self {
            group,
            servers,
            network: Vec::new(),
            attempts: 0,
            answered: Vec::new(),
            states: BTreeMap::new(),
        }
    }

    /// Begins an attempt. An earlier one is abandoned, and its messages stay in the network.
    fn begin(&mut self, at: usize, appends: bool) {
        self.attempts += 1;
        let id = self.attempts;
        let server = &mut self.servers[at];
        let promised = server.promises.promised(0);
        let round = server.rounds.round(0, promised, Duration::MAX, || id as u64).expect("the pause is over");
        server.attempt = None;
        match server.vote(Message::Prepare(round)) {
            Message::Promised(own) => {
                let proposer = Proposer::new(self.group, round, Some(own), false);
                let answered_before = self.answered.len();
                server.attempt =
                    Some(Attempt { id, appends, round, proposer, result: Vec::new(), answered_before });
                self.take_steps(at);
            }
            Message::TooLate(later) => drop(server.rounds.refused(0, later, Duration::ZERO, 0)),
            Message::Prepare(_) | Message::Accept(..) | Message::Accepted => {
                unreachable!("no answer to a prepare")
            }
        }
    }

    fn take_steps(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let Some(mut attempt) = server.attempt.take() else { return };
        let id = attempt.id;
        let to_all = |message: Message| {
            (0..3).map(move |acceptor| Envelope {
                proposer: at,
                acceptor,
                attempt: id,
                message: message.clone(),
            })
        };
        loop {
            match attempt.proposer.next(&mut server.rounds) {
                Step::Prepare { .. } => self.network.extend(to_all(Message::Prepare(attempt.round))),
                Step::Apply(base) => {
                    attempt.result = if let Base::Held(log) = base { log } else { Vec::new() };
                    attempt.result.extend(attempt.appends.then_some(id));
                    attempt.proposer.applied(attempt.appends);
                }
                Step::Accept(ballot) => {
                    let accept = Message::Accept(ballot, attempt.result.clone());
                    if !matches!(server.vote(accept.clone()), Message::Accepted) {
                        return;
                    }
                    assert_eq!(
                        self.states.insert(ballot, attempt.result.clone()),
                        None,
                        "a ballot names one state"
                    );
                    self.network.extend(to_all(accept));
                }
                Step::Wait => return server.attempt = Some(attempt),
                Step::Answer => {
                    let log = attempt.result;
                    assert!(
                        log.len() >= attempt.answered_before,
                        "{log:?} is older than {:?}",
                        self.answered
                    );
                    assert!(
                        log.iter().zip(&self.answered).all(|(a, b)| a == b),
                        "{log:?} and {:?}",
                        self.answered
                    );
                    if log.len() > self.answered.len() {
                        self.answered = log;
                    }
                    return;
                }
                Step::Outbid | Step::NoQuorum { .. } => return,
            }
        }
    }

    fn deliver(&mut self, envelope: Envelope) {
        if matches!(envelope.message, Message::Prepare(_) | Message::Accept(..)) {
            let message = self.servers[envelope.acceptor].vote(envelope.message);
            return self.network.push(Envelope { message, ..envelope });
        }
        let server = &mut self.servers[envelope.proposer];
        if let Message::TooLate(later) = envelope.message {
            server.rounds.refused(0, later, Duration::ZERO, 0);
        }
        let Some(attempt) = server.attempt.as_mut().filter(|attempt| attempt.id == envelope.attempt) else {
            return;
        };
        let owner = self.group.owners[envelope.acceptor];
        match envelope.message {
            Message::Promised(promise) => attempt.proposer.promised(owner, promise),
            Message::Accepted => attempt.proposer.accepted(owner),
            Message::TooLate(_) => attempt.proposer.outbid(),
            Message::Prepare(_) | Message::Accept(..) => unreachable!("questions were answered above"),
        }
        self.take_steps(envelope.proposer);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// Messages are lost, duplicated and reordered, and all three servers propose.
    #[test]
    fn all_answers_fit_one_history_and_none_is_from_the_past(
        events in prop::collection::vec((0..20_u8, any::<prop::sample::Index>()), 300),
    ) {
        let group = group();
        let mut world = World::new(&group);
        for (kind, choice) in events {
            if kind < 2 || world.network.is_empty() {
                world.begin(choice.index(3), kind % 2 == 0);
                continue;
            }
            let envelope = world.network.swap_remove(choice.index(world.network.len()));
            if kind == 2 {
                world.network.push(envelope.clone());
            }
            if kind > 5 || kind == 2 {
                world.deliver(envelope);
            }
        }
        // Once the rivals are quiet, a change gets through.
        let before = world.answered.len();
        for _ in 0..3 {
            world.begin(0, true);
            while let Some(envelope) = world.network.pop() {
                world.deliver(envelope);
            }
        }
        prop_assert!(world.answered.len() > before);
    }
}
