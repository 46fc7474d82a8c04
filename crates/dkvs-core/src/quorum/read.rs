//! One get at its coordinator: from the first reply to an answer on which R owners agree.
//!
//! A get is done when R owners hold the same record. When the first R replies differ, their merge becomes the
//! get's *target*. The coordinator sends the target to the owners that have less, and the get is done when R
//! owners hold it: a get makes the agreement it needs. Without this, two gets during one put could see the
//! new value first, and then the old one.
//!
//! ```text
//!   R = 2    B: {1}  C: {2}      target {1, 2}, Repair(B), Repair(C)     both acknowledge: Answer
//!            B: {1}  C: {1, 2}   target {1, 2}, Repair(B)                B acknowledges:   Answer
//! ```
//! [`Read`] decides each step. The caller carries out the steps, reports the results, and then asks for steps
//! until it gets [`ReadStep::Wait`] or [`ReadStep::Answer`].
//!
//! In a sloppy get another server may stand in for an owner ([`crate::quorum::slots`]). It sends the records that it
//! keeps for others in hints. They are merged into the target like an owner's record. A stand-in is never
//! repaired: it keeps writes for owners, not copies. So a sloppy get makes owners agree, and not those that
//! stand in for them.
//!
//! # Invariants
//! - The first R replies fix the target. It does not change afterwards.
//! - An owner that is known to hold the target counts, even if it failed before.
//! - Each owner is asked for its record once, and to take the target once.
//!
//! A reply that comes after the first R and knows more than the target is neither waited for nor returned.
//! The comparison of servers brings its values to the other owners.

use std::collections::BTreeMap;

use crate::causal::record::Record;
use crate::quorum::slots::{Needed, Slots};
use crate::quorum::{Answer, Progress};
use crate::ring::servers::ServerIndex;

/// The coordinator's next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// Ask this owner for its record. It is never the coordinator.
    Fetch(ServerIndex),
    /// Ask `server` for the records of the key that it keeps for others. It may be the coordinator.
    FetchHints {
        /// The owner that fails or stays silent.
        owner: ServerIndex,
        /// The server that stands in for it.
        server: ServerIndex,
    },
    /// Have this owner merge the [target](Read::target). It may be the coordinator.
    Repair(ServerIndex),
    /// Answer the client: [`Read::progress`] is `Reached` or `Unreachable`. The get is over.
    Answer,
    /// Do nothing before there is something to report.
    Wait,
}

/// A get under way. `E` is the reason of a failure, kept for the report to the client.
#[derive(Clone, Debug)]
pub struct Read<E> {
    needed: Needed,
    slots: Slots,
    owners: BTreeMap<ServerIndex, Owner<E>>,
    /// The merge of all replies until the target is fixed, and the target from then on.
    merged: Record,
    has_target: bool,
    is_impatient: bool,
    is_time_up: bool,
}

#[derive(Clone, Debug)]
struct Owner<E> {
    reply: OwnerReply<E>,
    /// Whether the owner was asked: first for its record, and once it is stale, to take the target.
    is_asked: bool,
}

#[derive(Clone, Debug)]
enum OwnerReply<E> {
    Waiting,
    /// It replied before the target was known.
    Replied(Record),
    /// It has less than the target.
    Stale,
    /// It holds the target.
    Holds,
    /// It did not reply.
    Failed(E),
    /// It has less than the target, and did not take it.
    RepairFailed(E),
}

impl<E> Read<E> {
    /// A get that waits for `r` owners. If the coordinator is an owner, [`Read::replied`] or [`Read::failed`]
    /// tells of its own record before the first step. With R = 1 no other owner is asked then.
    #[must_use]
    pub fn new(slots: Slots, r: impl Into<Needed>, coordinator: ServerIndex) -> Self {
        let owner = |owner| (owner, Owner { reply: OwnerReply::Waiting, is_asked: owner == coordinator });
        Self {
            needed: r.into(),
            owners: slots.owners().map(owner).collect(),
            slots,
            merged: Record::new(),
            has_target: false,
            is_impatient: false,
            is_time_up: false,
        }
    }

    // ----------------------------------------------------------------------------------------------- reports

    /// `owner` holds `record`. It is the empty record if the owner has never heard of the key.
    pub fn replied(&mut self, owner: ServerIndex, record: Record) {
        if let Some(Owner { reply: reply @ (OwnerReply::Waiting | OwnerReply::Failed(_)), .. }) =
            self.owners.get_mut(&owner)
        {
            if !self.has_target {
                self.merged.merge(&record);
            }
            *reply = OwnerReply::Replied(record);
            self.compare();
        }
    }

    /// `owner` did not send its record, or did not take the target.
    pub fn failed(&mut self, owner: ServerIndex, reason: E) {
        let Some(Owner { reply, .. }) = self.owners.get_mut(&owner) else { return };
        match reply {
            OwnerReply::Waiting => *reply = OwnerReply::Failed(reason),
            OwnerReply::Stale => *reply = OwnerReply::RepairFailed(reason),
            OwnerReply::Replied(_)
            | OwnerReply::Holds
            | OwnerReply::Failed(_)
            | OwnerReply::RepairFailed(_) => {}
        }
    }

    /// `owner` has merged the target.
    pub fn repaired(&mut self, owner: ServerIndex) {
        if let Some(owner) = self.owners.get_mut(&owner)
            && self.has_target
        {
            owner.reply = OwnerReply::Holds;
        }
    }

    /// `server` stands in for `owner`, and keeps `record` of the key for others. It is the empty record if
    /// the server keeps nothing.
    pub fn stood_in(&mut self, owner: ServerIndex, server: ServerIndex, record: Record) {
        if self.slots.stood_in(owner, server) && !self.has_target {
            self.merged.merge(&record);
            self.compare();
        }
    }

    /// `server` did not send the records that it keeps for others.
    pub fn stand_in_failed(&mut self, owner: ServerIndex, server: ServerIndex) {
        self.slots.stand_in_failed(owner, server);
    }

    /// Owners that have said nothing have had their time: other servers may now stand in for them. This
    /// changes nothing in a strict request.
    pub fn impatient(&mut self) {
        self.is_impatient = true;
    }

    /// The time of the request is up: the client gets its answer.
    pub fn time_is_up(&mut self) {
        self.is_time_up = true;
    }

    /// Fixes the target once R slots have replied, and tells the owners that hold it from those that have
    /// less.
    fn compare(&mut self) {
        let has_replied = |owner| match self.owners[&owner].reply {
            OwnerReply::Replied(_) => Answer::Ok,
            OwnerReply::Waiting | OwnerReply::Stale | OwnerReply::Holds => Answer::Waiting,
            OwnerReply::Failed(_) | OwnerReply::RepairFailed(_) => Answer::Failed(()),
        };
        self.has_target |= self.slots.progress(self.needed, has_replied) == Progress::Reached;
        for owner in self.owners.values_mut().filter(|_| self.has_target) {
            let OwnerReply::Replied(record) = &owner.reply else { continue };
            let holds_target = record.includes(&self.merged);
            *owner = if holds_target {
                Owner { reply: OwnerReply::Holds, is_asked: true }
            } else {
                Owner { reply: OwnerReply::Stale, is_asked: false }
            };
        }
    }

    // ------------------------------------------------------------------------------------------------- steps

    /// The next step. `is_up` says which servers seem to answer.
    pub fn next(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> ReadStep {
        if self.progress() == Progress::Pending
            && let Some(step) = self.next_to_ask().or_else(|| self.next_stand_in(is_up))
        {
            return step;
        }
        if self.progress() == Progress::Pending { ReadStep::Wait } else { ReadStep::Answer }
    }

    fn next_to_ask(&mut self) -> Option<ReadStep> {
        self.owners.iter_mut().filter(|(_, owner)| !owner.is_asked).find_map(|(&server, owner)| {
            let step = match owner.reply {
                OwnerReply::Waiting => ReadStep::Fetch(server),
                OwnerReply::Stale => ReadStep::Repair(server),
                OwnerReply::Replied(_)
                | OwnerReply::Holds
                | OwnerReply::Failed(_)
                | OwnerReply::RepairFailed(_) => return None,
            };
            owner.is_asked = true;
            Some(step)
        })
    }

    fn next_stand_in(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> Option<ReadStep> {
        let is_away = |owner| match self.owners[&owner].reply {
            OwnerReply::Waiting => self.is_impatient || !is_up(owner),
            OwnerReply::Failed(_) | OwnerReply::RepairFailed(_) => true,
            OwnerReply::Replied(_) | OwnerReply::Stale | OwnerReply::Holds => false,
        };
        let (owner, server) = self.slots.next_stand_in(is_away, &is_up)?;
        Some(ReadStep::FetchHints { owner, server })
    }

    // ------------------------------------------------------------------------------------------------ report

    /// Whether R owners hold the target, stand-ins included.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let holds_target = |owner| match self.owners[&owner].reply {
            OwnerReply::Holds => Answer::Ok,
            OwnerReply::Waiting | OwnerReply::Replied(_) | OwnerReply::Stale => Answer::Waiting,
            OwnerReply::Failed(_) | OwnerReply::RepairFailed(_) => Answer::Failed(()),
        };
        let progress = self.slots.progress(self.needed, holds_target);
        if progress == Progress::Pending && self.is_time_up { Progress::Unreachable } else { progress }
    }

    /// The record that the client gets if R is reached; `None` until R slots have replied.
    #[must_use]
    pub fn target(&self) -> Option<&Record> {
        self.has_target.then_some(&self.merged)
    }

    /// Each owner's part: ok when it replied, unless it then failed to take the target.
    pub fn answers(&self) -> impl Iterator<Item = (ServerIndex, Answer<&E>)> {
        self.owners.iter().map(|(&server, owner)| (server, owner.reply.answer()))
    }

    /// The slots that count only through a stand-in: the owner, and the server that stood in for it.
    pub fn stand_ins(&self) -> impl Iterator<Item = (ServerIndex, ServerIndex)> {
        let silent = self.answers().filter(|(_, answer)| !matches!(answer, Answer::Ok));
        silent.filter_map(|(owner, _)| Some((owner, self.slots.stand_in(owner)?)))
    }
}

impl<E> OwnerReply<E> {
    fn answer(&self) -> Answer<&E> {
        match self {
            Self::Waiting => Answer::Waiting,
            Self::Replied(_) | Self::Stale | Self::Holds => Answer::Ok,
            Self::Failed(reason) | Self::RepairFailed(reason) => Answer::Failed(reason),
        }
    }
}
