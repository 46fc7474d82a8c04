//! One put at its coordinator: from the event to the last owner.
//!
//! The coordinator makes the put's event, which gives it a record. Now every owner must get this record, and
//! the client must hear when W owners have it. [`Write`] decides each step. The caller carries out the steps
//! and reports the results:
//!
//! ```text
//!   caller                              Write
//!   next()                  ──────>     Merge(B), Merge(C), Wait         send the record to B and C
//!   own_copy(Ok)            ──────>     Wait                             1 of W = 2 copies
//!   acked(B)                ──────>     Answer, Wait                     tell the client
//!   failed(C)               ──────>     Hint(C), Done                    keep the record for C
//! ```
//! After each report, the caller asks for steps until it gets [`WriteStep::Wait`] or [`WriteStep::Done`].
//!
//! # A second event
//! A put without a context is *blind*: it replaces every value that was acknowledged before it. An owner may
//! hold such a value while the coordinator has never heard of it. The owner then merges the record, keeps its
//! value beside the new one, and names the value in its acknowledgement. Once W owners hold the record, the
//! coordinator makes a second event, which replaces the first one and all the named values. A new round
//! brings the second record to all owners, and only then is the client answered.
//!
//! # Invariants
//! - The client is answered once, and [`Write::progress`] keeps that answer.
//! - The coordinator's own copy counts like any other: when its commit is done.
//! - Every owner acknowledges the record or gets a hint. No hint is kept for the coordinator itself, nor for
//!   the owner for which it stands in: there the record lies in a hint from the start.
//! - There is at most one second event, and none after the client was told.
//!
//! Values that an owner names in the second round are not replaced. They were written while the put was under
//! way, so they stay beside it as siblings.

use crate::causal::version::{Dot, VersionVector};
use crate::quorum::slots::{Needed, Slots};
use crate::quorum::{Answer, Progress};
use crate::ring::servers::ServerIndex;

/// The coordinator's next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteStep {
    /// Have this owner merge the record. It is never the coordinator.
    Merge(ServerIndex),
    /// Have `server` keep the record for `owner`.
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
    /// Keep the record for this owner in a hint: it will not acknowledge the record itself.
    Hint(ServerIndex),
    /// Do nothing before there is something to report.
    Wait,
    /// The client was answered, and every owner has acknowledged the record or has a hint.
    Done,
}

/// A put under way. `E` is the reason of a failure, kept for the report to the client.
#[derive(Clone, Debug)]
pub struct Write<E> {
    needed: Needed,
    coordinator: ServerIndex,
    slots: Slots,
    /// The slots before anybody was asked. The second round begins with them.
    slots_at_start: Slots,
    /// In the order of their numbers. They are too few for a map.
    owners: Vec<(ServerIndex, Owner<E>)>,
    /// Values that the record did not cover, as the owners named them.
    missed: VersionVector,
    second_event: SecondEvent,
    /// Why the coordinator failed at its own part. If it is an owner, the reason is in `owners` instead,
    /// unless the second event failed.
    own_failure: Option<E>,
    is_own_copy_over: bool,
    is_impatient: bool,
    is_time_up: bool,
    /// The answer that the client got.
    told: Option<Progress>,
}

/// One owner's part in this round.
#[derive(Clone, Debug)]
struct Owner<E> {
    answer: Answer<E>,
    is_asked: bool,
    has_hint: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SecondEvent {
    /// The put is blind, and no owner has named a value that it must replace.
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
            // No owner took the put, so they have been silent long enough.
            is_impatient: slots.stands_in_for(coordinator).is_some(),
            slots_at_start: slots.clone(),
            slots,
            missed: VersionVector::new(),
            second_event: if is_blind { SecondEvent::Possible } else { SecondEvent::Over },
            own_failure: None,
            is_own_copy_over: false,
            is_time_up: false,
            told: None,
        }
    }

    /// The coordinator has its record, and asks itself nothing.
    fn nobody_asked(slots: &Slots, coordinator: ServerIndex) -> Vec<(ServerIndex, Owner<E>)> {
        let owner =
            |owner| Owner { answer: Answer::Waiting, is_asked: owner == coordinator, has_hint: false };
        let mut owners: Vec<_> = slots.owners().map(|server| (server, owner(server))).collect();
        owners.sort_unstable_by_key(|(server, _)| *server);
        owners
    }

    fn owner(&mut self, server: ServerIndex) -> Option<&mut Owner<E>> {
        self.owners.iter_mut().find(|(owner, _)| *owner == server).map(|(_, owner)| owner)
    }

    // ----------------------------------------------------------------------------------------------- reports

    /// The commit with the coordinator's own copy is done, or has failed.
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

    /// `owner` holds the record as durably as asked. It also holds the values `missed`, which the record did
    /// not cover. An acknowledgement counts even after a failure: it is true.
    pub fn acked(&mut self, owner: ServerIndex, missed: &[Dot]) {
        if let Some(owner) = self.owner(owner) {
            owner.answer = Answer::Ok;
            missed.iter().for_each(|&dot| self.missed.add(dot));
        }
    }

    /// `owner` did not acknowledge the record.
    pub fn failed(&mut self, owner: ServerIndex, reason: E) {
        if let Some(Owner { answer: answer @ Answer::Waiting, .. }) = self.owner(owner) {
            *answer = Answer::Failed(reason);
        }
    }

    /// `server` keeps the record for `owner`. `missed` is as in [`Write::acked`].
    pub fn stood_in(&mut self, owner: ServerIndex, server: ServerIndex, missed: &[Dot]) {
        if self.slots.stood_in(owner, server) {
            missed.iter().for_each(|&dot| self.missed.add(dot));
        }
    }

    /// `server` does not keep the record for `owner`.
    pub fn stand_in_failed(&mut self, owner: ServerIndex, server: ServerIndex) {
        self.slots.stand_in_failed(owner, server);
    }

    /// The second event was made, so there is a new record. A new round begins: all owners are asked again,
    /// and the own copy counts when the new commit is done. The caller has dropped the calls of the first
    /// round.
    pub fn second_event_made(&mut self) {
        self.slots = self.slots_at_start.clone();
        self.owners = Self::nobody_asked(&self.slots, self.coordinator);
        self.missed = VersionVector::new();
        self.second_event = SecondEvent::Over;
        (self.own_failure, self.is_own_copy_over) = (None, false);
    }

    /// The servers have changed, so the key has other owners. They are asked anew, and their copies are counted anew.
    /// The own copy counts when the caller says so once more.
    ///
    /// An answer that the client has got stays. After it there is no second event: that one could replace a value
    /// that was written later.
    pub fn moved(&mut self, mut slots: Slots, needed: impl Into<Needed>, coordinator: ServerIndex) {
        // The coordinator's own copy is no hint for any of the new owners.
        slots.leave_out(coordinator);
        (self.needed, self.coordinator) = (needed.into(), coordinator);
        self.is_impatient |= slots.stands_in_for(coordinator).is_some();
        self.owners = Self::nobody_asked(&slots, coordinator);
        (self.slots_at_start, self.slots) = (slots.clone(), slots);
        self.missed = VersionVector::new();
        if self.second_event == SecondEvent::UnderWay {
            self.second_event = SecondEvent::Possible;
        }
        self.is_own_copy_over = false;
    }

    /// The second event could not be made, so the outcome of the put is unknown. The first record still goes
    /// to all owners.
    pub fn second_event_failed(&mut self, reason: E) {
        self.second_event = SecondEvent::Failed;
        self.own_failure = Some(reason);
    }

    /// Owners that have said nothing have had their time: other servers may now stand in for them. This
    /// changes nothing in a strict request.
    pub fn impatient(&mut self) {
        self.is_impatient = true;
    }

    /// The time of the request is up. Owners that have said nothing get hints, and the client gets its
    /// answer.
    pub fn time_is_up(&mut self) {
        self.is_time_up = true;
    }

    // ------------------------------------------------------------------------------------------------- steps

    /// The next step. `is_up` says which servers seem to answer.
    pub fn next(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> WriteStep {
        if let Some(owner) = self.next_to_ask() {
            return WriteStep::Merge(owner);
        }
        if self.told.is_none() {
            if let Some((owner, server)) = self.next_stand_in(is_up) {
                return WriteStep::StandIn { owner, server };
            }
            if self.second_event == SecondEvent::Possible && self.lacks_second_event() && !self.is_time_up {
                self.second_event = SecondEvent::UnderWay;
                return WriteStep::SecondEvent(std::mem::take(&mut self.missed));
            }
            let progress = self.progress();
            if progress != Progress::Pending {
                self.told = Some(progress);
                return WriteStep::Answer;
            }
        }
        if self.second_event == SecondEvent::UnderWay {
            return WriteStep::Wait;
        }
        match self.next_without_copy() {
            Some(owner) => WriteStep::Hint(owner),
            None if self.is_done() => WriteStep::Done,
            None => WriteStep::Wait,
        }
    }

    fn next_to_ask(&mut self) -> Option<ServerIndex> {
        let mut not_asked = self.owners.iter_mut().filter(|(_, owner)| !owner.is_asked && !self.is_time_up);
        let (server, owner) = not_asked.next()?;
        owner.is_asked = true;
        Some(*server)
    }

    fn next_stand_in(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> Option<(ServerIndex, ServerIndex)> {
        if self.is_time_up || self.counted() != Progress::Pending {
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
            Answer::Waiting => self.is_time_up,
            Answer::Failed(_) => true,
        };
        let mut others = self.owners.iter_mut().filter(|(server, _)| *server != own_slot);
        let (server, owner) = others.find(|(_, owner)| !owner.has_hint && will_not_ack(owner))?;
        owner.has_hint = true;
        Some(*server)
    }

    fn is_done(&self) -> bool {
        let own_slot = self.own_slot();
        let has_copy = |(server, owner): &(ServerIndex, Owner<E>)| {
            let is_own = *server == own_slot && (self.is_own_copy_over || self.is_time_up);
            is_own || owner.has_hint || matches!(owner.answer, Answer::Ok)
        };
        self.told.is_some() && self.owners.iter().all(has_copy)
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

    /// The owners that were asked, and have neither answered nor got a hint. The coordinator is none of them.
    pub fn awaited(&self) -> impl Iterator<Item = ServerIndex> {
        let is_awaited =
            |owner: &Owner<E>| owner.is_asked && !owner.has_hint && matches!(owner.answer, Answer::Waiting);
        let awaited = self.owners.iter().filter(move |(_, owner)| is_awaited(owner));
        awaited.map(|(server, _)| *server).filter(|&server| server != self.coordinator)
    }

    /// Whether the put has succeeded: W owners hold its record, and no second event is missing. Once the
    /// client was told, this does not change any more.
    #[must_use]
    pub fn progress(&self) -> Progress {
        if let Some(told) = self.told {
            return told;
        }
        let progress = if self.lacks_second_event() { Progress::Pending } else { self.counted() };
        let is_lost = self.is_time_up || self.second_event == SecondEvent::Failed;
        if progress == Progress::Pending && is_lost { Progress::Unreachable } else { progress }
    }

    /// Whether the copies of this round do not help, because the put replaces values that the record does not
    /// cover.
    fn lacks_second_event(&self) -> bool {
        match self.second_event {
            SecondEvent::Possible => {
                let was_told = self.told == Some(Progress::Reached);
                !was_told && !self.missed.is_empty() && self.counted() == Progress::Reached
            }
            SecondEvent::UnderWay | SecondEvent::Failed => true,
            SecondEvent::Over => false,
        }
    }

    /// The copies of this round against W.
    fn counted(&self) -> Progress {
        self.slots.progress(self.needed, |owner| answer_of(&self.owners, owner))
    }

    /// Each owner's part. If the second event is missing, this is the coordinator's part only, as no other
    /// server was asked for its record.
    pub fn answers(&self) -> impl Iterator<Item = (ServerIndex, Answer<&E>)> {
        let lacks_second = self.lacks_second_event();
        let owners = self.owners.iter().filter(move |_| !lacks_second);
        let own = match &self.own_failure {
            Some(reason) => Some(Answer::Failed(reason)),
            None => lacks_second.then_some(Answer::Waiting),
        };
        let own = own.map(|answer| (self.coordinator, answer));
        owners.map(|(server, owner)| (*server, owner.answer.by_reference())).chain(own)
    }

    /// The slots that count only through a stand-in: the owner, and the server that keeps the record for it.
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
