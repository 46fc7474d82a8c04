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
//! With datacenters, only the owners in the request's [scope](super::scope) have slots. A stand-in comes from the
//! owner's datacenter if possible. Otherwise it comes from another datacenter, where it may be an owner of the key. A
//! *count* is one quorum that the request must reach: that of one layout, or of one datacenter in it.
//!
//! # Invariants
//! - A slot counts once, and a server fills at most one slot.
//! - Only a slot's owner, or the stand-in that was asked, can fill it. A server with a slot is never a stand-in.
//!
//! The caller supplies liveness. Two coordinators may choose different stand-ins, so a sloppy read can miss a write.

use smallvec::SmallVec;

use crate::quorum::scope::Quorums;
use crate::quorum::{Answer, Progress, Quorum};
use crate::ring::Ring;
use crate::ring::position::Partition;
use crate::ring::servers::{DATACENTERS_MAX, ServerIndex};

/// The most counts of a request: one for each datacenter of two layouts.
const COUNTS_MAX: usize = 2 * DATACENTERS_MAX;

const _: () = assert!(COUNTS_MAX <= u16::BITS as usize, "a slot has a bit for each count");

/// The number of slots to fill in each [count](super::scope::Count). A plain number converts to a single count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needed([u16; COUNTS_MAX]);

impl From<usize> for Needed {
    fn from(number: usize) -> Self {
        Self::of_numbers([number])
    }
}

impl Needed {
    /// Takes R or W, as `number` selects, from each count.
    #[must_use]
    pub fn in_counts(quorums: &Quorums, number: impl Fn(Quorum) -> usize) -> Self {
        Self::of_numbers(quorums.counts().iter().map(|count| number(count.quorum)))
    }

    fn of_numbers(numbers: impl IntoIterator<Item = usize>) -> Self {
        let mut all = [0; COUNTS_MAX];
        all.iter_mut()
            .zip(numbers)
            .for_each(|(needed, number)| *needed = u16::try_from(number).unwrap_or(u16::MAX));
        Self(all)
    }

    /// Each count's bit in a slot's `counts`, and the number of slots that it needs.
    fn counts(self) -> impl Iterator<Item = (u16, usize)> {
        let counts = self.0.into_iter().enumerate().take_while(|(_, needed)| *needed > 0);
        counts.map(|(index, needed)| (1 << index, needed.into()))
    }
}

/// The slots of one request. The owners' answers are kept by [`Write`](super::write::Write) and
/// [`Read`](super::read::Read), which pass them in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slots {
    /// In order of preference.
    slots: SmallVec<[Slot; 3]>,
    /// The servers that may still stand in, in the order in which they are asked.
    spare: Vec<Located>,
    /// The coordinator's datacenter, if owners in other datacenters are reached through a *relay*: one owner in each,
    /// which forwards the write to the others there.
    near: Option<u8>,
}

/// A server, and the number of its datacenter.
type Located = (ServerIndex, Option<u8>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Slot {
    owner: ServerIndex,
    datacenter: Option<u8>,
    /// A bit for each count that the slot is in.
    counts: u16,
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
        let slot = |&owner| Slot { owner, datacenter: None, counts: 1, stand_in };
        let spare = spare.into_iter().map(|server| (server, None)).collect();
        Self { slots: owners.iter().map(slot).collect(), spare, near: None }
    }

    /// The slots of a request in any scope. `sloppy` is the coordinator, or `None` for a strict request.
    #[must_use]
    pub fn of(ring: &Ring, partition: Partition, quorums: &Quorums, sloppy: Option<ServerIndex>) -> Self {
        let stand_in = if sloppy.is_some() { StandIn::Possible } else { StandIn::Nobody };
        let mut slots = SmallVec::<[Slot; 3]>::new();
        let mut in_layouts = [0; 2];
        for (index, count) in quorums.counts().iter().enumerate() {
            in_layouts[count.layout] |= 1 << index;
            for owner in count.owners(ring, partition) {
                let found = slots.iter().position(|slot| slot.owner == owner).unwrap_or_else(|| {
                    slots.push(Slot { owner, datacenter: ring.datacenter_of(owner), counts: 0, stand_in });
                    slots.len() - 1
                });
                slots[found].counts |= 1 << index;
            }
        }
        // Owners that count in both layouts are asked first.
        slots.sort_by_key(|slot| in_layouts.iter().any(|counts| slot.counts & counts == 0));
        let candidates = if sloppy.is_some() { ring.preference_list(partition) } else { &[] };
        let is_spare =
            |&server: &ServerIndex| ring.stays(server) && slots.iter().all(|slot| slot.owner != server);
        let spare = candidates.iter().copied().filter(is_spare);
        let mut spare: Vec<Located> = spare.map(|server| (server, ring.datacenter_of(server))).collect();
        spare.sort_by_key(|&(server, _)| Some(server) != sloppy);
        Self { slots, spare, near: None }
    }

    /// Makes a write reach the owners outside the coordinator's datacenter, `near`, through one relay per datacenter.
    #[must_use]
    pub fn relayed_from(self, near: Option<u8>) -> Self {
        Self { near, ..self }
    }

    /// Whether some owner is reached through a relay.
    #[must_use]
    pub fn has_far(&self) -> bool {
        self.slots.iter().any(|slot| self.is_far(slot))
    }

    /// The owners that share a relay with `owner`, itself included, in order of preference. Empty if `owner` needs no
    /// relay.
    pub(crate) fn relayed_with(&self, owner: ServerIndex) -> SmallVec<[ServerIndex; 4]> {
        let Some(own) = self.slots.iter().find(|slot| slot.owner == owner && self.is_far(slot)) else {
            return SmallVec::new();
        };
        self.slots.iter().filter(|slot| slot.datacenter == own.datacenter).map(|slot| slot.owner).collect()
    }

    fn is_far(&self, slot: &Slot) -> bool {
        self.near.zip(slot.datacenter).is_some_and(|(near, own)| near != own)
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

    /// Makes the coordinator of a sloppy put stand in for the first owner, because no owner accepted the put. Returns
    /// that owner: the coordinator applies the put to its hint for it. `None` if the request is strict or the
    /// coordinator is an owner.
    pub fn take_over(&mut self, coordinator: ServerIndex) -> Option<ServerIndex> {
        let position = self.spare.iter().position(|&(server, _)| server == coordinator)?;
        let first = self.slots.first_mut()?;
        first.stand_in = StandIn::Asked(self.spare.remove(position).0);
        Some(first.owner)
    }

    /// Excludes `server` from the stand-ins.
    pub(crate) fn leave_out(&mut self, server: ServerIndex) {
        self.spare.retain(|&(spare, _)| spare != server);
    }

    /// The owner for which `server` was asked to stand in.
    #[must_use]
    pub fn stands_in_for(&self, server: ServerIndex) -> Option<ServerIndex> {
        let is_it = |slot: &&Slot| [StandIn::Asked(server), StandIn::Done(server)].contains(&slot.stand_in);
        self.slots.iter().find(is_it).map(|slot| slot.owner)
    }

    /// Whether some slot may yet get a stand-in. Always false for a strict request.
    pub(crate) fn takes_stand_ins(&self) -> bool {
        self.slots.iter().any(|slot| slot.stand_in == StandIn::Possible)
    }

    /// Picks the next stand-in, and returns `(owner, stand-in)`. `is_away` says which owners have failed or stay
    /// silent. `None` when each such owner has a stand-in, or no server is left.
    ///
    /// A slot for which no server was up is not retried, so that the request can fail early.
    pub fn next_stand_in(
        &mut self,
        is_away: impl Fn(ServerIndex) -> bool,
        is_up: impl Fn(ServerIndex) -> bool,
    ) -> Option<(ServerIndex, ServerIndex)> {
        let open = self.slots.iter_mut().filter(|slot| slot.stand_in == StandIn::Possible);
        for slot in open.filter(|slot| is_away(slot.owner)) {
            let up = self.spare.iter().enumerate().filter(|(_, (server, _))| is_up(*server));
            let Some((position, _)) = up.min_by_key(|(_, (_, datacenter))| *datacenter != slot.datacenter)
            else {
                slot.stand_in = StandIn::Nobody;
                continue;
            };
            let (server, _) = self.spare.remove(position);
            slot.stand_in = StandIn::Asked(server);
            return Some((slot.owner, server));
        }
        None
    }

    /// Records that `server` has stood in for `owner`. Returns whether it was asked to, and had not answered before.
    pub fn stood_in(&mut self, owner: ServerIndex, server: ServerIndex) -> bool {
        self.answered(owner, server, StandIn::Done(server))
    }

    /// Records that `server` failed to stand in for `owner`, so that the next server may be asked.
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
        let mut progress = Progress::Reached;
        for (count, needed) in needed.into().counts() {
            match self.tally(count, &answer) {
                (filled, _) if filled >= needed => {}
                (filled, may_come) if filled + may_come >= needed => progress = Progress::Pending,
                _ => return Progress::Unreachable,
            }
        }
        progress
    }

    /// Whether an owner is in a count that still lacks answers.
    pub(crate) fn is_wanted<E>(
        &self,
        owner: ServerIndex,
        needed: Needed,
        answer: impl Fn(ServerIndex) -> Answer<E>,
    ) -> bool {
        let counts = self.slots.iter().find(|slot| slot.owner == owner).map_or(0, |slot| slot.counts);
        needed.counts().any(|(count, needed)| counts & count != 0 && self.tally(count, &answer).0 < needed)
    }

    /// The number of a count's slots that are filled, and the number that may still be filled.
    fn tally<E>(&self, count: u16, answer: impl Fn(ServerIndex) -> Answer<E>) -> (usize, usize) {
        let mut filled = 0;
        let mut may_come = 0;
        for slot in self.slots.iter().filter(|slot| slot.counts & count != 0) {
            match (answer(slot.owner), slot.stand_in) {
                (Answer::Ok, _) | (_, StandIn::Done(_)) => filled += 1,
                (Answer::Waiting, _) | (_, StandIn::Possible | StandIn::Asked(_)) => may_come += 1,
                (Answer::Failed(_), StandIn::Nobody) => {}
            }
        }
        (filled, may_come)
    }
}
