//! Groups: the partitions that have the same owners in the same order.
//!
//! [Registers](crate::register) of one group have the same proposer, whichever owners are down. So one Paxos promise
//! can cover them all.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::ring::position::Partition;
use crate::ring::servers::ServerIndex;

/// The number of a group in one ring.
pub type GroupId = usize;

/// The acceptors of some registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Its number.
    pub id: GroupId,
    /// The owners in all layouts. The first one that is up proposes.
    pub owners: Vec<ServerIndex>,
    layouts: Vec<Acceptors>,
}

/// A group's owners in one layout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acceptors {
    /// The owners that have their disks.
    pub owners: Vec<ServerIndex>,
    /// The number of owners, including lost ones.
    pub copies: usize,
}

impl Acceptors {
    /// A majority of the copies. If too many are lost for that, all the others.
    #[must_use]
    pub fn needed(&self) -> usize {
        (self.copies / 2 + 1).min(self.owners.len())
    }
}

impl Group {
    /// The group with these owners in each layout, the old one first.
    #[must_use]
    pub fn new(id: GroupId, layouts: Vec<Acceptors>) -> Self {
        let mut owners = Vec::new();
        for &owner in layouts.iter().flat_map(|layout| &layout.owners) {
            if !owners.contains(&owner) {
                owners.push(owner);
            }
        }
        Self { id, owners, layouts }
    }

    /// Whether the servers that `count` are a quorum in each layout.
    pub fn is_quorum(&self, counts: impl Fn(ServerIndex) -> bool) -> bool {
        let votes = |layout: &Acceptors| layout.owners.iter().filter(|&&owner| counts(owner)).count();
        self.layouts.iter().all(|layout| votes(layout) >= layout.needed())
    }

    /// The owners in the old layout, or in the only one. They have all registers.
    #[must_use]
    pub fn settled(&self) -> &Acceptors {
        &self.layouts[0]
    }
}

/// The groups of a ring.
#[derive(Clone, Debug)]
pub(super) struct Groups {
    /// The last partition of each run, and its group.
    runs: Vec<(u16, GroupId)>,
    groups: Vec<Group>,
}

impl Groups {
    /// `runs` cover all partitions, in order.
    pub(super) fn new(runs: impl Iterator<Item = (RangeInclusive<u16>, Vec<Acceptors>)>) -> Self {
        let (mut ids, mut groups) = (BTreeMap::new(), Vec::new());
        let mut id_of = |layouts: Vec<Acceptors>| {
            *ids.entry(layouts).or_insert_with_key(|layouts| {
                groups.push(Group::new(groups.len(), layouts.clone()));
                groups.len() - 1
            })
        };
        let runs = runs.map(|(partitions, layouts)| (*partitions.end(), id_of(layouts))).collect();
        Self { runs, groups }
    }

    pub(super) fn of(&self, partition: Partition) -> &Group {
        let run = self.runs.partition_point(|(last, _)| *last < partition.number());
        &self.groups[self.runs[run].1]
    }
}
