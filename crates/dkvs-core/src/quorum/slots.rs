//! Strict and sloppy quorums: which servers count towards R and W (DeCandia et al. 2007, §4.6).
//!
//! A request has one *slot* for each of the key's N owners. In a strict request only the owner fills its slot. In a
//! *sloppy* request a *stand-in* may fill it when the owner fails or stays silent. The stand-in is the next server of
//! the preference list that is up and has no slot yet.
//!
//! ```text
//!   preference list   B  C  A │ D  E  F        N = 3; C and A are down, and so is E
//!   slots             B  C  A
//!   filled by         B  D  F                  1 owner, 2 stand-ins
//! ```
//! If a stand-in fails, the next server is asked. If no owner answers, a non-owner may coordinate a put. It then stands
//! in for the first owner ([`Slots::take_over`]).
//!
//! # Invariants
//! - A slot counts once, and a server fills at most one slot.
//! - Only a slot's owner, or the stand-in that was asked, can fill it. An owner is never a stand-in.
//!
//! The caller supplies liveness. Two coordinators may choose different stand-ins, so a sloppy read can miss a write.

use smallvec::SmallVec;

use crate::quorum::{Answer, Progress, Quorum};
use crate::ring::Ring;
use crate::ring::position::Partition;
use crate::ring::servers::ServerIndex;

/// The number of layouts that can be in force.
const LAYOUTS: usize = 2;

/// The number of slots to fill in each layout. A plain number converts to the case of one layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needed([usize; LAYOUTS]);

impl From<usize> for Needed {
    fn from(number: usize) -> Self {
        Self([number, 0])
    }
}

impl Needed {
    /// Takes R or W, as `number` selects, from the quorum of each layout.
    #[must_use]
    pub fn of(quorums: &[Quorum], number: impl Fn(Quorum) -> usize) -> Self {
        let mut needed = [0; LAYOUTS];
        needed.iter_mut().zip(quorums).for_each(|(needed, quorum)| *needed = number(*quorum));
        Self(needed)
    }
}

/// The slots of one request. The owners' answers are kept by [`Write`](super::write::Write) and
/// [`Read`](super::read::Read), which pass them in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slots {
    /// In order of preference.
    slots: SmallVec<[Slot; 3]>,
    /// The servers that may still stand in, in the order in which they are asked.
    spare: Vec<ServerIndex>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Slot {
    owner: ServerIndex,
    /// The layouts in which the slot counts.
    layouts: [bool; LAYOUTS],
    stand_in: StandIn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StandIn {
    /// No stand-in is being asked. One is chosen as soon as the owner fails or stays silent.
    Possible,
    /// This server was asked and has not answered.
    Asked(ServerIndex),
    /// This server stands in.
    Done(ServerIndex),
    /// The request is strict, or no server was up that could stand in.
    Nobody,
}

impl Slots {
    /// The slots of a strict request: only `owners` themselves fill them. No owner is named twice.
    #[must_use]
    pub fn strict(owners: &[ServerIndex]) -> Self {
        Self::new(owners, StandIn::Nobody, Vec::new())
    }

    /// The slots of a sloppy request. The first `n` servers of the preference list are the owners, and the rest may
    /// stand in. Among those the coordinator is asked first, as that costs no message.
    #[must_use]
    pub fn sloppy(preference: &[ServerIndex], n: usize, coordinator: ServerIndex) -> Self {
        let (owners, others) = preference.split_at(n.min(preference.len()));
        let mut spare = others.to_vec();
        spare.sort_by_key(|&server| server != coordinator);
        Self::new(owners, StandIn::Possible, spare)
    }

    fn new(owners: &[ServerIndex], stand_in: StandIn, spare: Vec<ServerIndex>) -> Self {
        let slot = |&owner| Slot { owner, layouts: [true, false], stand_in };
        Self { slots: owners.iter().map(slot).collect(), spare }
    }

    /// The slots of a request with one quorum per layout. `sloppy` is the coordinator, or `None` for a strict request.
    #[must_use]
    pub fn on(ring: &Ring, partition: Partition, quorums: &[Quorum], sloppy: Option<ServerIndex>) -> Self {
        let stand_in = if sloppy.is_some() { StandIn::Possible } else { StandIn::Nobody };
        let mut slots: SmallVec<[Slot; 3]> = SmallVec::new();
        for (place, (layout, quorum)) in ring.layouts().iter().zip(quorums).enumerate() {
            for owner in layout.owners(partition, quorum.n()) {
                let found = slots.iter().position(|slot| slot.owner == owner).unwrap_or_else(|| {
                    slots.push(Slot { owner, layouts: [false; LAYOUTS], stand_in });
                    slots.len() - 1
                });
                slots[found].layouts[place] = true;
            }
        }
        // Owners that count in both layouts are asked first.
        slots.sort_by_key(|slot| slot.layouts != [true; LAYOUTS]);
        let candidates = if sloppy.is_some() { ring.preference_list(partition) } else { &[] };
        let is_spare =
            |&server: &ServerIndex| ring.stays(server) && slots.iter().all(|slot| slot.owner != server);
        let mut spare: Vec<ServerIndex> = candidates.iter().copied().filter(is_spare).collect();
        spare.sort_by_key(|&server| Some(server) != sloppy);
        Self { slots, spare }
    }

    /// Whether `server` is one of the owners.
    #[must_use]
    pub fn has(&self, server: ServerIndex) -> bool {
        self.slots.iter().any(|slot| slot.owner == server)
    }

    /// The owners, in order of preference.
    pub fn owners(&self) -> impl Iterator<Item = ServerIndex> {
        self.slots.iter().map(|slot| slot.owner)
    }

    /// Makes the coordinator of a sloppy put stand in for the first owner, because no owner took the put. Returns that
    /// owner, in whose hint the event is made. `None` if the request is strict or the coordinator is an owner.
    pub fn take_over(&mut self, coordinator: ServerIndex) -> Option<ServerIndex> {
        let place = self.spare.iter().position(|&server| server == coordinator)?;
        let first = self.slots.first_mut()?;
        first.stand_in = StandIn::Asked(self.spare.remove(place));
        Some(first.owner)
    }

    /// Excludes `server` from the stand-ins.
    pub(crate) fn leave_out(&mut self, server: ServerIndex) {
        self.spare.retain(|&spare| spare != server);
    }

    /// The owner for which `server` was asked to stand in.
    #[must_use]
    pub fn stands_in_for(&self, server: ServerIndex) -> Option<ServerIndex> {
        let is_it = |slot: &&Slot| [StandIn::Asked(server), StandIn::Done(server)].contains(&slot.stand_in);
        self.slots.iter().find(is_it).map(|slot| slot.owner)
    }

    /// Picks the next stand-in, and returns `(owner, stand-in)`. `is_away` tells which owners have failed or stay
    /// silent. `None` when each of those has a stand-in, or no server is left.
    ///
    /// A slot for which no server was up is not retried, so that the request can fail early.
    pub fn next_stand_in(
        &mut self,
        is_away: impl Fn(ServerIndex) -> bool,
        is_up: impl Fn(ServerIndex) -> bool,
    ) -> Option<(ServerIndex, ServerIndex)> {
        let open = self.slots.iter_mut().filter(|slot| slot.stand_in == StandIn::Possible);
        for slot in open.filter(|slot| is_away(slot.owner)) {
            let Some(place) = self.spare.iter().position(|&server| is_up(server)) else {
                slot.stand_in = StandIn::Nobody;
                continue;
            };
            let server = self.spare.remove(place);
            slot.stand_in = StandIn::Asked(server);
            return Some((slot.owner, server));
        }
        None
    }

    /// `server` stands in for `owner`. Returns whether it was asked to, and had not answered before.
    pub fn stood_in(&mut self, owner: ServerIndex, server: ServerIndex) -> bool {
        self.answered(owner, server, StandIn::Done(server))
    }

    /// `server` does not stand in for `owner`. The next server may.
    pub fn stand_in_failed(&mut self, owner: ServerIndex, server: ServerIndex) {
        self.answered(owner, server, StandIn::Possible);
    }

    fn answered(&mut self, owner: ServerIndex, server: ServerIndex, stand_in: StandIn) -> bool {
        let is_it = |slot: &&mut Slot| slot.owner == owner && slot.stand_in == StandIn::Asked(server);
        let slot = self.slots.iter_mut().find(is_it);
        slot.map(|slot| slot.stand_in = stand_in).is_some()
    }

    /// The server that stood in for `owner`, if one did.
    #[must_use]
    pub fn stand_in(&self, owner: ServerIndex) -> Option<ServerIndex> {
        self.slots.iter().find(|slot| slot.owner == owner).and_then(|slot| match slot.stand_in {
            StandIn::Done(server) => Some(server),
            StandIn::Possible | StandIn::Asked(_) | StandIn::Nobody => None,
        })
    }

    /// Whether enough slots are filled. `answer` gives the answer of each owner itself.
    pub fn progress<E>(
        &self,
        needed: impl Into<Needed>,
        answer: impl Fn(ServerIndex) -> Answer<E>,
    ) -> Progress {
        let Needed(needed) = needed.into();
        let (mut filled, mut may_come) = ([0; LAYOUTS], [0; LAYOUTS]);
        for slot in &self.slots {
            let count = match (answer(slot.owner), slot.stand_in) {
                (Answer::Ok, _) | (_, StandIn::Done(_)) => &mut filled,
                (Answer::Waiting, _) | (_, StandIn::Possible | StandIn::Asked(_)) => &mut may_come,
                (Answer::Failed(_), StandIn::Nobody) => continue,
            };
            count.iter_mut().zip(slot.layouts).for_each(|(count, counts)| *count += usize::from(counts));
        }
        let layouts = || (0..LAYOUTS).map(|place| (needed[place], filled[place], may_come[place]));
        if layouts().all(|(needed, filled, _)| filled >= needed) {
            Progress::Reached
        } else if layouts().all(|(needed, filled, may_come)| filled + may_come >= needed) {
            Progress::Pending
        } else {
            Progress::Unreachable
        }
    }
}
