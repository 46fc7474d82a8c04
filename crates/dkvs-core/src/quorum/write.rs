//! The coordinator's state machine for a put, with hinted handoff (DeCandia et al. 2007, §4.5 and §4.6).
//!
//! The coordinator applies the put locally and replicates the resulting record to every owner. It answers the client
//! once W owners hold it. Each owner has a *slot* in the quorum, which in a sloppy put another server may fill as its
//! stand-in. [`Write`] decides each action. The caller carries out the actions and reports the results:
//!
//! ```text
//!   caller                              Write
//!   next()                  ──────>     Merge(B), Merge(C), Wait         send the record to B and C
//!   own_copy(Ok)            ──────>     Wait                             1 of W = 2 copies
//!   acked(B)                ──────>     Answer, Wait                     tell the client
//!   failed(C)               ──────>     Hint(C), Done                    store a hint for C
//! ```
//! After each report, the caller asks for actions until it gets [`WriteStep::Wait`] or [`WriteStep::Done`].
//!
//! # A second event
//! A put without a context is *blind*: it replaces every value acknowledged before it. An owner may hold such a value
//! that the coordinator has never seen. That owner keeps it as a sibling, and reports its dot in the acknowledgement.
//! Once W owners hold the record, the coordinator makes a second event, which replaces the first one and all reported
//! values. A second *pass* of replication sends the new record, and only then is the client answered.
//!
//! # Other datacenters
//! The record is sent once to each other datacenter of the put's scope. One owner there, the *relay*, forwards it to
//! the other owners there, reports which of them have it, and keeps hints for the rest. A hint for the relay covers all
//! of them. The coordinator asks them directly only if the quorum still needs them when the relay has answered, has
//! failed, or is late.
//!
//! # Invariants
//! - The client is answered once, and [`Write::progress`] does not change afterwards.
//! - The coordinator's own copy counts like any other, once its commit is done.
//! - Every owner acknowledges the record or gets a hint. The exception is the slot that the coordinator fills: the
//!   record is its own copy, or is in a hint from the start. For an owner behind a relay, the relay is responsible.
//! - There is at most one second event, and none after the client was answered.
//!
//! Values reported in the second pass are concurrent with the put, so they remain as siblings.

use smallvec::SmallVec;

use crate::causal::version::{Dot, VersionVector};
use crate::quorum::slots::{Needed, Slots};
use crate::quorum::{Answer, Progress};
use crate::ring::servers::ServerIndex;

/// The coordinator's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteStep {
    /// Have this owner merge the record. It is never the coordinator.
    Merge(ServerIndex),
    /// Have `server` store the record as a hint for `owner`.
    StandIn {
        /// The owner that fails or stays silent.
        owner: ServerIndex,
        /// The server that stands in for it. It is never the coordinator.
        server: ServerIndex,
    },
    /// Make a second event, which replaces the first one and these values.
    SecondEvent(VersionVector),
    /// Answer the client: [`Write::progress`] is `Reached` or `Unreachable`.
    Answer,
    /// Store a hint for this owner, which will not acknowledge the record.
    Hint(ServerIndex),
    /// Wait for the next reply or timer.
    Wait,
    /// The client was answered, and every owner has acknowledged the record, or has had its `Hint` action.
    Done,
    /// Have this owner in another datacenter merge the record, and forward it to the other owners there.
    Relay(ServerIndex),
}

/// A put under way. `E` is the reason of a failure, kept for the report to the client.
#[derive(Clone, Debug)]
pub struct Write<E> {
    needed: Needed,
    coordinator: ServerIndex,
    slots: Slots,
    /// The slots before anybody was asked. The second pass begins with them.
    slots_at_start: Slots,
    /// Each owner's state, sorted by server index. There are too few owners to justify a map.
    owners: Owners<E>,
    /// Values that the owners reported as not covered by the record.
    missed: VersionVector,
    second_event: SecondEvent,
    /// Why the coordinator's hint or second event failed. A failure of its copy as an owner is in `owners`.
    own_failure: Option<E>,
    is_own_copy_over: bool,
    is_impatient: bool,
    is_time_up: bool,
    /// The answer that the client got; `None` until it is answered.
    answer_sent: Option<Progress>,
}

type Owners<E> = SmallVec<[(ServerIndex, Owner<E>); 3]>;

/// One owner's state in this pass.
#[derive(Clone, Debug)]
struct Owner<E> {
    answer: Answer<E>,
    is_asked: bool,
    is_hint_requested: bool,
    /// The relay through which this owner gets the record, if any.
    behind: Option<ServerIndex>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SecondEvent {
    /// The put is blind, and its second event has not begun.
    Possible,
    UnderWay,
    Failed,
    /// The put has a context, or its second event was made.
    Over,
}

impl<E> Write<E> {
    /// A put whose event was made. It waits for `w` copies. The coordinator is an owner, or has taken over
    /// the slot of one ([`Slots::take_over`]). `is_blind` says that the put came without a context.
    #[must_use]
    pub fn new(slots: Slots, w: impl Into<Needed>, coordinator: ServerIndex, is_blind: bool) -> Self {
        Self {
            needed: w.into(),
            coordinator,
            owners: Self::nobody_asked(&slots, coordinator),
            // A coordinator stands in only if no owner accepted the put, so the owners have been silent long enough.
            is_impatient: slots.stands_in_for(coordinator).is_some(),
            slots_at_start: slots.clone(),
            slots,
            missed: VersionVector::new(),
            second_event: if is_blind { SecondEvent::Possible } else { SecondEvent::Over },
            own_failure: None,
            is_own_copy_over: false,
            is_time_up: false,
            answer_sent: None,
        }
    }

    /// The owners at the start of a pass. The coordinator has the record already, so it counts as asked.
    fn nobody_asked(slots: &Slots, coordinator: ServerIndex) -> Owners<E> {
        let owner = |owner| Owner {
            answer: Answer::Waiting,
            is_asked: owner == coordinator,
            is_hint_requested: false,
            behind: None,
        };
        let mut owners: Owners<E> = slots.owners().map(|server| (server, owner(server))).collect();
        owners.sort_unstable_by_key(|(server, _)| *server);
        owners
    }

    fn owner(&mut self, server: ServerIndex) -> Option<&mut Owner<E>> {
        self.owners.iter_mut().find(|(owner, _)| *owner == server).map(|(_, owner)| owner)
    }

    // ----------------------------------------------------------------------------------------------- reports

    /// The commit of the coordinator's own copy has succeeded or failed.
    pub fn own_copy(&mut self, done: Result<(), E>) {
        self.is_own_copy_over = true;
        let coordinator = self.coordinator;
        match (done, self.slots.stands_in_for(coordinator)) {
            (Ok(()), None) => self.acked(coordinator, &[]),
            (Ok(()), Some(owner)) => self.stood_in(owner, coordinator, &[]),
            (Err(reason), None) => self.failed(coordinator, reason),
            (Err(reason), Some(owner)) => {
                self.own_failure = Some(reason);
                self.stand_in_failed(owner, coordinator);
            }
        }
    }

    /// `owner` holds the record as durably as requested. It also holds the values `missed`, which the record did not
    /// cover. A late acknowledgement overrides an earlier failure.
    pub fn acked(&mut self, owner: ServerIndex, missed: &[Dot]) {
        if let Some(owner) = self.owner(owner) {
            owner.answer = Answer::Ok;
            for &dot in missed {
                self.missed.add(dot);
            }
        }
    }

    /// Records a relay's report: the owners that hold the record, and the values that they hold beside it.
    pub fn relayed(&mut self, holders: &[ServerIndex], missed: &[Dot]) {
        for &holder in holders {
            self.acked(holder, missed);
        }
    }

    /// `owner` did not acknowledge the record.
    pub fn failed(&mut self, owner: ServerIndex, reason: E) {
        if let Some(Owner { answer: answer @ Answer::Waiting, .. }) = self.owner(owner) {
            *answer = Answer::Failed(reason);
        }
    }

    /// `server` has stored a hint for `owner`. `missed` is as in [`Write::acked`].
    pub fn stood_in(&mut self, owner: ServerIndex, server: ServerIndex, missed: &[Dot]) {
        if self.slots.stood_in(owner, server) {
            for &dot in missed {
                self.missed.add(dot);
            }
        }
    }

    /// `server` failed to store a hint for `owner`.
    pub fn stand_in_failed(&mut self, owner: ServerIndex, server: ServerIndex) {
        self.slots.stand_in_failed(owner, server);
    }

    /// Starts the second pass, with the record of the second event. All owners are asked again, and the own copy
    /// counts once the new commit is done. The caller must have dropped the calls of the first pass.
    pub fn second_event_made(&mut self) {
        self.slots = self.slots_at_start.clone();
        self.owners = Self::nobody_asked(&self.slots, self.coordinator);
        self.missed = VersionVector::new();
        self.second_event = SecondEvent::Over;
        self.own_failure = None;
        self.is_own_copy_over = false;
    }

    /// Restarts replication after a membership change. All owners are asked and counted again, and the caller must
    /// report the own copy again.
    ///
    /// An answer already given remains valid. No second event follows it, because that could replace a later write.
    pub fn moved(&mut self, mut slots: Slots, needed: impl Into<Needed>, coordinator: ServerIndex) {
        // The coordinator must not stand in, because its own copy is not a hint for any of the new owners.
        slots.leave_out(coordinator);
        self.needed = needed.into();
        self.coordinator = coordinator;
        self.is_impatient |= slots.stands_in_for(coordinator).is_some();
        self.owners = Self::nobody_asked(&slots, coordinator);
        self.slots_at_start = slots.clone();
        self.slots = slots;
        self.missed = VersionVector::new();
        if self.second_event == SecondEvent::UnderWay {
            self.second_event = SecondEvent::Possible;
        }
        self.is_own_copy_over = false;
    }

    /// The second event failed, so the put's outcome is unknown. The first record still goes to all owners.
    pub fn second_event_failed(&mut self, reason: E) {
        self.second_event = SecondEvent::Failed;
        self.own_failure = Some(reason);
    }

    /// Lets stand-ins replace the owners that have not answered yet, if the put is sloppy. Also bypasses silent relays.
    pub fn impatient(&mut self) {
        self.is_impatient = true;
    }

    /// The deadline has passed: the client is answered, and owners that have not answered get hints.
    pub fn time_is_up(&mut self) {
        self.is_time_up = true;
    }

    // ----------------------------------------------------------------------------------------------- actions

    /// The next action. `is_up` says which servers seem to answer.
    pub fn next(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> WriteStep {
        if let Some(action) = self.next_to_ask(&is_up) {
            return action;
        }
        if self.answer_sent.is_none() {
            if let Some(owner) = self.next_past_relay() {
                return WriteStep::Merge(owner);
            }
            if let Some((owner, server)) = self.next_stand_in(is_up) {
                return WriteStep::StandIn { owner, server };
            }
            // A blind put replaces all acknowledged values, so any that it missed must be replaced before the answer.
            if self.second_event == SecondEvent::Possible && self.lacks_second_event() && !self.is_time_up {
                self.second_event = SecondEvent::UnderWay;
                return WriteStep::SecondEvent(std::mem::take(&mut self.missed));
            }
            let progress = self.progress();
            if progress != Progress::Pending {
                self.answer_sent = Some(progress);
                return WriteStep::Answer;
            }
        }
        // A hint would hold the record that the second event is about to replace.
        if self.second_event == SecondEvent::UnderWay {
            return WriteStep::Wait;
        }
        match self.next_without_copy() {
            Some(owner) => WriteStep::Hint(owner),
            None if self.is_done() => WriteStep::Done,
            None => WriteStep::Wait,
        }
    }

    fn next_to_ask(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> Option<WriteStep> {
        let mut not_asked = self.owners.iter_mut().filter(|(_, owner)| !owner.is_asked && !self.is_time_up);
        let (server, owner) = not_asked.next()?;
        owner.is_asked = true;
        let far = self.slots.relayed_with(*server);
        let Some(relay) = far.iter().copied().min_by_key(|&owner| !is_up(owner)) else {
            return Some(WriteStep::Merge(*server));
        };
        for (server, owner) in self.owners.iter_mut().filter(|(server, _)| far.contains(server)) {
            owner.is_asked = true;
            owner.behind = Some(relay).filter(|relay| relay != server);
        }
        Some(WriteStep::Relay(relay))
    }

    /// The next owner to ask directly: the quorum still needs it, and its relay has answered, has failed, or is late.
    fn next_past_relay(&mut self) -> Option<ServerIndex> {
        if self.is_time_up {
            return None;
        }
        let answer = |server| answer_of(&self.owners, server);
        let is_due = |(server, owner): &(ServerIndex, Owner<E>)| {
            owner.behind.is_some_and(|relay| self.is_impatient || !matches!(answer(relay), Answer::Waiting))
                && matches!(owner.answer, Answer::Waiting)
                && self.slots.is_wanted(*server, self.needed, answer)
        };
        let index = self.owners.iter().position(is_due)?;
        let (server, owner) = &mut self.owners[index];
        owner.behind = None;
        Some(*server)
    }

    fn next_stand_in(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> Option<(ServerIndex, ServerIndex)> {
        if self.is_time_up || !self.slots.takes_stand_ins() || self.counted() != Progress::Pending {
            return None;
        }
        let is_away = |owner| match answer_of(&self.owners, owner) {
            Answer::Ok => false,
            Answer::Waiting => self.is_impatient || !is_up(owner),
            Answer::Failed(_) => true,
        };
        self.slots.next_stand_in(is_away, &is_up)
    }

    /// The next owner that will not acknowledge the record and has no hint.
    fn next_without_copy(&mut self) -> Option<ServerIndex> {
        let own_slot = self.own_slot();
        let will_not_ack = |owner: &Owner<E>| match owner.answer {
            Answer::Ok => false,
            Answer::Waiting => self.is_time_up && owner.behind.is_none(),
            Answer::Failed(_) => true,
        };
        let mut others = self.owners.iter_mut().filter(|(server, _)| *server != own_slot);
        let (server, owner) = others.find(|(_, owner)| !owner.is_hint_requested && will_not_ack(owner))?;
        owner.is_hint_requested = true;
        Some(*server)
    }

    fn is_done(&self) -> bool {
        let own_slot = self.own_slot();
        let has_copy = |(server, owner): &(ServerIndex, Owner<E>)| {
            let is_own = *server == own_slot && (self.is_own_copy_over || self.is_time_up);
            is_own || owner.is_hint_requested || owner.behind.is_some() || matches!(owner.answer, Answer::Ok)
        };
        self.answer_sent.is_some() && self.owners.iter().all(has_copy)
    }

    /// The owner whose slot the coordinator fills: itself, or the one for which it stands in.
    fn own_slot(&self) -> ServerIndex {
        self.slots_at_start.stands_in_for(self.coordinator).unwrap_or(self.coordinator)
    }

    // ------------------------------------------------------------------------------------------------ report

    /// Whether this server is one of the owners.
    #[must_use]
    pub fn has_owner(&self, server: ServerIndex) -> bool {
        self.slots.has(server)
    }

    /// The remote owners that were asked directly, and have neither answered nor got a hint.
    pub fn awaited(&self) -> impl Iterator<Item = ServerIndex> {
        let is_awaited = |owner: &Owner<E>| {
            owner.is_asked
                && !owner.is_hint_requested
                && owner.behind.is_none()
                && matches!(owner.answer, Answer::Waiting)
        };
        let awaited = self.owners.iter().filter(move |(_, owner)| is_awaited(owner));
        awaited.map(|(server, _)| *server).filter(|&server| server != self.coordinator)
    }

    /// Whether W owners hold the record and no second event is outstanding. Fixed once the client is answered.
    #[must_use]
    pub fn progress(&self) -> Progress {
        if let Some(answer_sent) = self.answer_sent {
            return answer_sent;
        }
        let progress = if self.lacks_second_event() { Progress::Pending } else { self.counted() };
        let is_lost = self.is_time_up || self.second_event == SecondEvent::Failed;
        if progress == Progress::Pending && is_lost { Progress::Unreachable } else { progress }
    }

    /// Whether the put needs a second event that has not been made. This pass's copies then do not count.
    fn lacks_second_event(&self) -> bool {
        match self.second_event {
            SecondEvent::Possible => {
                let has_succeeded = self.answer_sent == Some(Progress::Reached);
                !has_succeeded && !self.missed.is_empty() && self.counted() == Progress::Reached
            }
            SecondEvent::UnderWay | SecondEvent::Failed => true,
            SecondEvent::Over => false,
        }
    }

    /// Whether this pass has W copies, regardless of a second event.
    fn counted(&self) -> Progress {
        self.slots.progress(self.needed, |owner| answer_of(&self.owners, owner))
    }

    /// Each owner's outcome. While a second event is outstanding, only the coordinator is listed, because no other
    /// owner has the final record.
    pub fn answers(&self) -> impl Iterator<Item = (ServerIndex, Answer<&E>)> {
        let lacks_second = self.lacks_second_event();
        let owners = if lacks_second { [].iter() } else { self.owners.iter() };
        let own = match &self.own_failure {
            Some(reason) => Some(Answer::Failed(reason)),
            None if lacks_second => Some(Answer::Waiting),
            None => None,
        };
        let own = own.map(|answer| (self.coordinator, answer));
        owners.map(|(server, owner)| (*server, owner.answer.by_reference())).chain(own)
    }

    /// The slots that only a stand-in has filled, as pairs of the owner and the server that holds its hint.
    pub fn stand_ins(&self) -> impl Iterator<Item = (ServerIndex, ServerIndex)> {
        let lacks_second = self.lacks_second_event();
        let is_open = move |owner: &Owner<E>| !lacks_second && !matches!(owner.answer, Answer::Ok);
        let not_acked = self.owners.iter().filter(move |(_, owner)| is_open(owner));
        not_acked.filter_map(|&(owner, _)| Some((owner, self.slots.stand_in(owner)?)))
    }
}

fn answer_of<E>(owners: &[(ServerIndex, Owner<E>)], server: ServerIndex) -> Answer<&E> {
    let (_, owner) = owners.iter().find(|(owner, _)| *owner == server).expect("each slot has an owner");
    owner.answer.by_reference()
}
