//! The coordinator's state machine for a get, with read repair (DeCandia et al. 2007, §4.5 and §5).
//!
//! The merge of the first R replies is the get's *target*. The coordinator sends it to the stale owners, and answers
//! once R owners hold it. Read repair thus comes before the answer. Otherwise two gets during one put could see the new
//! value first, and then the old one.
//!
//! ```text
//!            REPLIES             ACTIONS                                 THEN
//!   R = 2    B: {1}  C: {2}      target {1, 2}, Repair(B), Repair(C)     both acknowledge: Answer
//!            B: {1}  C: {1, 2}   target {1, 2}, Repair(B)                B acknowledges:   Answer
//! ```
//! [`Read`] decides each action. The caller carries out the actions, reports the results, and then asks for actions
//! until it gets [`ReadStep::Wait`] or [`ReadStep::Answer`].
//!
//! In a sloppy get, a stand-in ([`crate::quorum::slots`]) replies with the hints that it holds for the key. They are
//! merged into the target like an owner's record. Read repair skips stand-ins, because they hold hints and no copies.
//!
//! # Invariants
//! - The first R replies fix the target. It does not change afterwards.
//! - An owner that is known to hold the target counts, even if it failed before.
//! - Each owner gets at most one fetch and one repair.
//!
//! Newer values in a reply after the first R are not returned. Anti-entropy spreads them to the other owners.

use std::collections::BTreeMap;

use crate::causal::record::Record;
use crate::quorum::slots::{Needed, Slots};
use crate::quorum::{Answer, Progress};
use crate::ring::servers::ServerIndex;

/// The coordinator's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// Ask this owner for its record. It is never the coordinator.
    Fetch(ServerIndex),
    /// Ask `server` for its hints for the key. It may be the coordinator.
    FetchHints {
        /// The owner that fails or stays silent.
        owner: ServerIndex,
        /// The server that stands in for it.
        server: ServerIndex,
    },
    /// Read repair: have this owner merge the [target](Read::target). It may be the coordinator.
    Repair(ServerIndex),
    /// Answer the client: [`Read::progress`] is `Reached` or `Unreachable`. The get is over.
    Answer,
    /// Wait for the next reply or timer.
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
    /// Whether the current request was sent: first the fetch and, once the owner is stale, the repair.
    is_asked: bool,
}

#[derive(Clone, Debug)]
enum OwnerReply<E> {
    Waiting,
    /// The owner replied before the target was known.
    Replied(Record),
    /// The owner's record does not include the target.
    Stale,
    /// The owner holds the target.
    Holds,
    /// The fetch failed.
    Failed(E),
    /// The owner is stale, and read repair failed.
    RepairFailed(E),
}

impl<E> Read<E> {
    /// A get that waits for `r` owners. If the coordinator is an owner, report its own record with [`Read::replied`] or
    /// [`Read::failed`] before the first action. With R = 1, a local reply then suffices.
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

    /// Reports that `owner` holds `record`, which is empty if the owner does not have the key.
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

    /// The fetch from `owner`, or its read repair, failed.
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

    /// `server` replied in place of `owner`. `record` is the merge of its hints for the key, and may be empty.
    pub fn stood_in(&mut self, owner: ServerIndex, server: ServerIndex, record: Record) {
        if self.slots.stood_in(owner, server) && !self.has_target {
            self.merged.merge(&record);
            self.compare();
        }
    }

    /// `server` did not send its hints.
    pub fn stand_in_failed(&mut self, owner: ServerIndex, server: ServerIndex) {
        self.slots.stand_in_failed(owner, server);
    }

    /// Lets stand-ins replace the owners that have not answered yet. No effect on a strict request.
    pub fn impatient(&mut self) {
        self.is_impatient = true;
    }

    /// The deadline has passed: the next action answers the client.
    pub fn time_is_up(&mut self) {
        self.is_time_up = true;
    }

    /// Fixes the target once R owners or their stand-ins have replied, and marks each owner that replied as current or
    /// stale.
    fn compare(&mut self) {
        let has_replied = |owner| match self.owners[&owner].reply {
            OwnerReply::Replied(_) => Answer::Ok,
            OwnerReply::Waiting | OwnerReply::Stale | OwnerReply::Holds => Answer::Waiting,
            OwnerReply::Failed(_) | OwnerReply::RepairFailed(_) => Answer::Failed(()),
        };
        self.has_target |= self.slots.progress(self.needed, has_replied) == Progress::Reached;
        if !self.has_target {
            return; // The merge may still grow, so no owner is known to be current.
        }
        for owner in self.owners.values_mut() {
            let OwnerReply::Replied(record) = &owner.reply else { continue };
            let holds_target = record.includes(&self.merged);
            *owner = if holds_target {
                Owner { reply: OwnerReply::Holds, is_asked: true }
            } else {
                Owner { reply: OwnerReply::Stale, is_asked: false }
            };
        }
    }

    // ----------------------------------------------------------------------------------------------- actions

    /// The next action. `is_up` says which servers seem to answer.
    pub fn next(&mut self, is_up: impl Fn(ServerIndex) -> bool) -> ReadStep {
        if self.progress() == Progress::Pending
            && let Some(action) = self.next_to_ask().or_else(|| self.next_stand_in(is_up))
        {
            return action;
        }
        if self.progress() == Progress::Pending { ReadStep::Wait } else { ReadStep::Answer }
    }

    fn next_to_ask(&mut self) -> Option<ReadStep> {
        self.owners.iter_mut().filter(|(_, owner)| !owner.is_asked).find_map(|(&server, owner)| {
            let action = match owner.reply {
                OwnerReply::Waiting => ReadStep::Fetch(server),
                OwnerReply::Stale => ReadStep::Repair(server),
                OwnerReply::Replied(_)
                | OwnerReply::Holds
                | OwnerReply::Failed(_)
                | OwnerReply::RepairFailed(_) => return None,
            };
            owner.is_asked = true;
            Some(action)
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

    /// The record that the client gets if R is reached; `None` until R owners or their stand-ins have replied.
    #[must_use]
    pub fn target(&self) -> Option<&Record> {
        if self.has_target { Some(&self.merged) } else { None }
    }

    /// Each owner's outcome: `Ok` if it replied, unless its read repair then failed.
    pub fn answers(&self) -> impl Iterator<Item = (ServerIndex, Answer<&E>)> {
        self.owners.iter().map(|(&server, owner)| (server, owner.reply.answer()))
    }

    /// The owners for which only a stand-in has replied, each with that stand-in.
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
