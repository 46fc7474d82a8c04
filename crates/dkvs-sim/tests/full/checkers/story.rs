//! A short notation for histories.
//!
//! ```text
//!   Story::of("two puts side by side")
//!       .put(1).dot("A1")                        put 1, blind, acknowledged by 2 of 3, as event A1
//!       .put(2).dot("B1").seeing("A1")           put 2 with the context {A1}
//!       .get("2", "A1 B1")                       shows value 2 with the context {A1, B1}
//!       .get("1 x", "A1 C1").quorum(3)           shows value 1 and a deletion; R = 3
//!       .everywhere("A1 B1", "B1")               in the end all owners know A1 and B1, and hold B1's value
//! ```
//!
//! Each call adds something after everything before it; `at` moves the last operation to another time. Times
//! are in milliseconds. Servers A, B and C have the numbers 0, 1 and 2. The letter of an event is its
//! coordinator, and `g7` is the initial value 7.

use std::fmt;

use bytes::Bytes;
use dkvs_core::causal::hlc::{Hlc, WallMs};
use dkvs_core::causal::record::{Body, OpId, Record, Sibling, Write};
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_metrics::Level;
use dkvs_replica::Target;
use dkvs_sim::history::{
    Action, ClockState, Count, Counted, Damage, Given, History, Life, Operation, Outcome, Reaped,
    RecordedPage, Stored, ValueId,
};
use dkvs_sim::invariants;

#[derive(Clone)]
pub(crate) struct Story {
    title: &'static str,
    history: History,
    key: String,
    now: u64,
    /// Whether the story has set the context that the last put returned.
    told: bool,
}

/// Disks keep the bytes of an expired value for this time.
pub(crate) const BYTES_KEPT_MS: u64 = 60_000;

fn dot(text: &str) -> Dot {
    let (actor, counter) = text.split_at(1);
    if actor == "g" {
        let incarnation = counter.parse().expect("a dot such as g7");
        return Dot { actor: Actor { incarnation, epoch: 0 }, counter: 1 };
    }
    let incarnation = u64::from(actor.as_bytes()[0]);
    Dot { actor: Actor { incarnation, epoch: 1 }, counter: counter.parse().expect("a dot such as A1") }
}

pub(crate) fn dots(text: &str) -> impl Iterator<Item = Dot> {
    text.split_whitespace().map(dot)
}

fn op_id(number: ValueId) -> OpId {
    OpId { client: 0, sequence: number }
}

fn server(letter: char) -> ServerIndex {
    ServerIndex::new(u16::try_from(u32::from(letter) - u32::from('A')).expect("a letter from A"))
}

impl Story {
    pub(crate) fn of(title: &'static str) -> Self {
        let history = History::default();
        Self { title, history, key: "k".into(), now: 0, told: true }
    }

    /// Continues with another key.
    pub(crate) fn on(mut self, key: &str) -> Self {
        self.key = key.into();
        self
    }

    // ---------------------------------------------------------------------------------------- operations

    pub(crate) fn put(self, number: ValueId) -> Self {
        let action = Action::Write { value: Some(number), write: number, context: None, ttl_ms: None };
        self.add(action, Outcome::Written { context: VersionVector::new() })
    }

    pub(crate) fn delete(self, number: ValueId) -> Self {
        let action = Action::Write { value: None, write: number, context: None, ttl_ms: None };
        self.add(action, Outcome::Written { context: VersionVector::new() })
    }

    /// A get that shows these values (`x` is a deletion) with this context.
    pub(crate) fn get(self, shown: &str, seen: &str) -> Self {
        let value = |word: &str| (word != "x").then(|| word.parse().expect("a value's number or x"));
        let values = shown.split_whitespace().map(value).collect();
        self.add(Action::Read, Outcome::Read { values, context: dots(seen).collect() })
    }

    /// A page that leaves the key out.
    pub(crate) fn page_without(self) -> Self {
        self.add(Action::Read, Outcome::NotShown).page(1, "")
    }

    /// Makes a page of the last `gets` operations, which has these keys.
    pub(crate) fn page(mut self, gets: usize, shown: &str) -> Self {
        let end = self.history.operations.len();
        let shown = shown.split_whitespace().map(str::to_owned).collect();
        self.history.pages.push(RecordedPage {
            passed: (end - gets..end).collect(),
            shown,
            limit: 2,
            goes_on: true,
        });
        self
    }

    fn add(mut self, action: Action, outcome: Outcome) -> Self {
        self.now += 10;
        let called = self.now * 1_000;
        let returned = Some(called + 5_000);
        let id = self.history.operations.len();
        let key = self.key.clone();
        let deadline = called + 1_000_000;
        let op = Operation {
            counts: Vec::new(),
            id,
            client: 1,
            key,
            n: 3,
            quorum: 2,
            sloppy: false,
            called,
            returned,
            deadline,
            action,
            outcome,
        };
        self.history.operations.push(op);
        self.told = false;
        self
    }

    fn last(&mut self) -> &mut Operation {
        self.history.operations.last_mut().expect("an operation first")
    }

    fn last_write(&mut self) -> (ValueId, &mut Option<VersionVector>) {
        match &mut self.last().action {
            Action::Write { write, context, .. } => (*write, context),
            Action::Read => panic!("the last operation is a get"),
        }
    }

    /// Sets the events of the last put. Unless the story says otherwise, the put returns its own context and
    /// these events.
    pub(crate) fn dot(mut self, text: &str) -> Self {
        let (number, _) = self.last_write();
        self.history.ops.insert(op_id(number), number);
        let key = self.last().key.clone();
        let of_key = self.history.dots.entry(key).or_default();
        for dot in dots(text) {
            of_key.entry(dot).or_default().insert(op_id(number));
        }
        self.learn(text)
    }

    /// Sets the context of the last put's request.
    pub(crate) fn seeing(mut self, text: &str) -> Self {
        *self.last_write().1 = Some(dots(text).collect());
        self.learn(text)
    }

    /// Adds an event of the last put by a second server. The acknowledgement does not cover it.
    pub(crate) fn again(mut self, event: &str) -> Self {
        let (number, _) = self.last_write();
        self.seen(event, number)
    }

    fn learn(mut self, text: &str) -> Self {
        let told = self.told;
        if let Outcome::Written { context } = &mut self.last().outcome
            && !told
        {
            dots(text).for_each(|dot| context.add(dot));
        }
        self
    }

    /// Sets the time to live of the last put's value.
    pub(crate) fn ttl(mut self, ms: u64) -> Self {
        match &mut self.last().action {
            Action::Write { ttl_ms, .. } => *ttl_ms = Some(ms),
            Action::Read => panic!("the last operation is a get"),
        }
        self
    }

    /// Sets the context that the last put returned.
    pub(crate) fn returning(mut self, text: &str) -> Self {
        self.last().outcome = Outcome::Written { context: dots(text).collect() };
        self.told = true;
        self
    }

    /// Gives the last write an unknown outcome.
    pub(crate) fn unknown(mut self) -> Self {
        self.last().outcome = Outcome::Unknown;
        self
    }

    pub(crate) fn failed(mut self) -> Self {
        self.last().outcome = Outcome::Failed;
        self
    }

    pub(crate) fn pending(mut self) -> Self {
        self.last().outcome = Outcome::Pending;
        self.last().returned = None;
        self
    }

    /// Sets the W or R of the last operation.
    pub(crate) fn quorum(mut self, quorum: usize) -> Self {
        self.last().quorum = quorum;
        self
    }

    /// Gives the last operation the default quorums of a scope, with three copies in each of two datacenters.
    pub(crate) fn counting_in(mut self, datacenters: &[Option<usize>]) -> Self {
        let count = |&datacenter: &Option<usize>| {
            let n = if datacenter.is_some() { 3 } else { 6 };
            Count { datacenter, n, quorum: n / 2 + 1 }
        };
        let op = self.last();
        op.counts = datacenters.iter().map(count).collect();
        (op.n, op.quorum) = (6, op.counts.iter().map(|count| count.quorum).sum());
        self
    }

    pub(crate) fn n(mut self, n: usize) -> Self {
        self.last().n = n;
        self
    }

    pub(crate) fn by(mut self, client: u32) -> Self {
        self.last().client = client;
        self
    }

    /// Sets the times of call and return.
    pub(crate) fn at(mut self, called: u64, returned: u64) -> Self {
        self.now = self.now.max(called).max(returned);
        self.last().called = called * 1_000;
        self.last().returned = Some(returned * 1_000);
        self
    }

    pub(crate) fn deadline(mut self, at: u64) -> Self {
        self.last().deadline = at * 1_000;
        self
    }

    /// Allows stand-ins in the last operation.
    pub(crate) fn sloppy(mut self) -> Self {
        self.last().sloppy = true;
        self
    }

    /// Sets the owners and stand-ins that the last answer names. Each stand-in is followed by its owner.
    pub(crate) fn counted(mut self, owners: &str, stand_ins: &str) -> Self {
        let id = self.last().id;
        let pair = |pair: &str| {
            let mut servers = pair.chars().map(server);
            (servers.next().expect("who"), servers.next().expect("for whom"))
        };
        let stand_ins = stand_ins.split_whitespace().map(pair).collect();
        self.history.counted.insert(id, Counted { owners: owners.chars().map(server).collect(), stand_ins });
        self
    }

    /// Adds a record that this server wrote when the last operation was called, as its own or as a hint. The
    /// record covers these events.
    pub(crate) fn stored(mut self, letter: char, hint_for: Option<char>, known: &str) -> Self {
        let called = self.last().called;
        self.stored_at(called / 1_000, letter, hint_for, known)
    }

    pub(crate) fn stored_at(mut self, at: u64, letter: char, hint_for: Option<char>, known: &str) -> Self {
        let target = |letter| {
            let host = format!("192.0.2.{}", server(letter).number());
            (Target::of(&ServerName::new(&host, 1234).expect("a name")), server(letter))
        };
        self.history.targets.extend(('A'..='E').map(target));
        let hint_for = hint_for.map(|letter| target(letter).0);
        let place = (server(letter), self.key.clone());
        let stored = Stored { at: at * 1_000, hint_for, vv: dots(known).collect() };
        self.history.stored.entry(place).or_default().push(stored);
        self
    }

    // --------------------------------------------------------------------------------------------- disks

    /// Adds a record on some disk, with this event of this write.
    pub(crate) fn seen(mut self, event: &str, number: ValueId) -> Self {
        let of_key = self.history.dots.entry(self.key.clone()).or_default();
        of_key.entry(dot(event)).or_default().insert(op_id(number));
        self
    }

    /// Adds an event with an expiry on some disk. The expiry is by a correct clock.
    pub(crate) fn expiring(self, event: &str, at_ms: u64) -> Self {
        let clock = ClockState { from: 0, skew_ms: 0, stands_at_ms: None };
        self.with_expiry(event, Some(clock.wall_ms(at_ms * 1_000)))
    }

    /// Adds an event without an expiry on some disk.
    pub(crate) fn lasting(self, event: &str) -> Self {
        self.with_expiry(event, None)
    }

    fn with_expiry(mut self, event: &str, expires: Option<WallMs>) -> Self {
        let of_key = self.history.expiries.entry(self.key.clone()).or_default();
        of_key.entry(dot(event)).or_default().insert(expires);
        self
    }

    /// Makes a server's clock wrong from this time on.
    pub(crate) fn clock(mut self, letter: char, from_ms: u64, skew_ms: i64) -> Self {
        let state = ClockState { from: from_ms * 1_000, skew_ms, stands_at_ms: None };
        self.history.clocks.entry(server(letter)).or_default().push(state);
        self
    }

    /// Gives this server an initial value. Its event is `g` and the number.
    pub(crate) fn given(mut self, letter: char, value: ValueId) -> Self {
        let dot = dot(&format!("g{value}"));
        self.history.given.push(Given { server: server(letter), key: self.key.clone(), value, dot });
        self
    }

    /// Sets the highest peak of a gauge in some life of some server.
    pub(crate) fn level(mut self, name: &'static str, peak: u64, limit: u64) -> Self {
        let level = Level { name, now: 0, peak, limit, full: 0 };
        self.history.lives.push(Life { who: "server 0".into(), levels: vec![level] });
        self
    }

    fn damage(mut self, damage: impl FnOnce(u64) -> Damage) -> Self {
        self.now += 10;
        self.history.damage.push(damage(self.now * 1_000));
        self
    }

    pub(crate) fn wipe(self, letter: char) -> Self {
        self.damage(|at| Damage::Wiped { server: server(letter), at })
    }

    /// A rollback that its server need not notice.
    pub(crate) fn restore(self, letter: char, back_to: u64) -> Self {
        self.restore_guarding(letter, back_to, 0)
    }

    /// A rollback that its server has to notice, in a cluster with `guarded_n_max` copies.
    pub(crate) fn restore_guarding(self, letter: char, back_to: u64, guarded_n_max: usize) -> Self {
        let back_to = back_to * 1_000;
        self.damage(|at| Damage::Restored { server: server(letter), at, back_to, guarded_n_max })
    }

    pub(crate) fn cut_off(self, letter: char) -> Self {
        self.damage(|at| Damage::Unflushed { server: server(letter), at })
    }

    /// Makes servers acknowledge only flushed writes.
    pub(crate) fn flushed(mut self) -> Self {
        self.history.is_flushed = true;
        self
    }

    pub(crate) fn flip(self, letter: char, key: &str) -> Self {
        self.damage(|at| Damage::Flipped { server: server(letter), at, key: key.into() })
    }

    /// Notes that the runner has read every key from all owners.
    pub(crate) fn repaired(mut self) -> Self {
        self.now += 10;
        self.history.repaired.push(self.now * 1_000);
        self
    }

    pub(crate) fn healed(mut self) -> Self {
        self.now += 10;
        self.history.healed = Some(self.now * 1_000);
        self
    }

    /// Sets the record on this server's disk at the end: the events that it covers, and the events of its
    /// values.
    pub(crate) fn disk(mut self, letter: char, known: &str, alive: &str) -> Self {
        let siblings = dots(alive).map(|dot| self.sibling(dot));
        let record = Record::from_siblings(dots(known).collect(), siblings).expect("no event twice");
        self.history.disks.entry(server(letter)).or_default().insert(self.key.clone(), record);
        self
    }

    /// Sets the events that this server's disk covers after the delivery of all hints.
    pub(crate) fn quiet(mut self, letter: char, known: &str) -> Self {
        let siblings = dots(known).map(|dot| self.sibling(dot));
        let record = Record::from_siblings(dots(known).collect(), siblings).expect("no event twice");
        self.history.quiet_disks.entry(server(letter)).or_default().insert(self.key.clone(), record);
        self
    }

    /// Damages this server's record after the delivery of all hints.
    pub(crate) fn unreadable(mut self, letter: char) -> Self {
        self.history.quiet_damaged.insert((server(letter), self.key.clone()));
        self
    }

    /// Makes this server forget a record that covers these events and has these deletions.
    pub(crate) fn forgets(mut self, letter: char, known: &str, alive: &str) -> Self {
        self.now += 10;
        let siblings = dots(alive).map(|dot| self.sibling(dot));
        let record = Record::from_siblings(dots(known).collect(), siblings).expect("no event twice");
        let (at, key) = (self.now * 1_000, self.key.clone());
        self.history.reaped.push(Reaped { server: server(letter), at, key, record });
        self
    }

    /// Adds an unplanned end of this server.
    pub(crate) fn ended(mut self, letter: char, from: u64, to: u64) -> Self {
        self.history.ends.push((server(letter), from * 1_000, to * 1_000));
        self
    }

    /// Lets servers come and go.
    pub(crate) fn changing(mut self) -> Self {
        self.history.servers_change = true;
        self
    }

    /// Gives servers room for few hints only.
    pub(crate) fn short_of_hints(mut self) -> Self {
        self.history.hints_are_scarce = true;
        self
    }

    /// Sets the same record on the disks of all owners at the end.
    pub(crate) fn everywhere(self, known: &str, alive: &str) -> Self {
        ['A', 'B', 'C'].into_iter().fold(self, |story, letter| story.disk(letter, known, alive))
    }

    fn sibling(&self, dot: Dot) -> Sibling {
        let op = self.history.dots.get(&self.key).and_then(|dots| dots.get(&dot)?.first().copied());
        let op = op.unwrap_or(op_id(999));
        let deletes = |other: &Operation| match other.action {
            Action::Write { value, write, .. } => value.is_none() && write == op.sequence,
            Action::Read => false,
        };
        let deleted = self.history.operations.iter().any(deletes);
        let body = if deleted { Body::Tombstone } else { Body::Value(Bytes::new()) };
        Sibling { dot, write: Write { op, hlc: Hlc::default(), expires: None, body } }
    }

    // -------------------------------------------------------------------------------------------- verdicts

    pub(crate) fn told(&self) -> History {
        let mut history = self.history.clone();
        history.bytes_kept_ms = BYTES_KEPT_MS;
        history.coordinators =
            ('A'..='D').map(|letter| (u64::from(u32::from(letter)), server(letter))).collect();
        for op in &self.history.operations {
            let owners = (0..op.n).filter_map(|at| Some(ServerIndex::new(u16::try_from(at).ok()?)));
            history.owners.insert((op.key.clone(), op.n), owners.collect());
        }
        history
    }

    /// Checks that no invariant fails, and that this one has checked something.
    #[track_caller]
    pub(crate) fn keeps(self, invariant: &str) {
        let findings = invariants::examine(&self.told());
        for finding in &findings {
            assert!(finding.violations.is_empty(), "{self}: {:#?}", finding.violations);
            assert_eq!(finding.undecided, 0, "{self}");
        }
        let tested = findings.iter().find(|finding| finding.invariant == invariant).map(|f| f.tested);
        assert!(tested.is_some_and(|tested| tested > 0), "{self}: {invariant} did not test anything");
    }

    /// Checks that this invariant fails. Others may fail too.
    #[track_caller]
    pub(crate) fn breaks(self, invariant: &str) {
        let violations = invariants::check(&self.told());
        assert!(
            violations.iter().any(|violation| violation.invariant == invariant),
            "{self}: {violations:#?}"
        );
    }

    /// Checks that only this invariant fails.
    #[track_caller]
    pub(crate) fn breaks_only(self, invariant: &str) {
        let violations = invariants::check(&self.told());
        assert!(
            violations.iter().all(|violation| violation.invariant == invariant) && !violations.is_empty(),
            "{self}: {violations:#?}"
        );
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the story of {}", self.title)
    }
}
