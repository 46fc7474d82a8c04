//! Groups: the partitions that have the same owners in the same order.
//!
//! [Registers](crate::register) of one group have the same proposer, whichever owners are down. So one Paxos promise
//! can cover them all.

use std::sync::OnceLock;

use super::{Placed, Ring};
use crate::ring::position::Partition;
use crate::ring::servers::ServerIndex;

/// The number of a group in one ring.
pub type GroupId = usize;

/// The acceptors of some registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The group's number.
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
    /// The size of a quorum: a majority of the copies, or all remaining owners if too many are lost for that.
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

    /// Whether the servers that `counts` selects are a quorum in each layout.
    pub fn is_quorum(&self, counts: impl Fn(ServerIndex) -> bool) -> bool {
        let votes = |layout: &Acceptors| layout.owners.iter().filter(|&&owner| counts(owner)).count();
        self.layouts.iter().all(|layout| votes(layout) >= layout.needed())
    }

    /// The owners in the old layout, or in the only one. They already hold the group's registers.
    #[must_use]
    pub fn settled(&self) -> &Acceptors {
        &self.layouts[0]
    }
}

/// For each range of consecutive partitions with the same owners, its last partition and its group. A server uses few
/// of the thousands of groups, so each is built at its first use.
pub(super) type Groups = Box<[(u16, OnceLock<Box<Group>>)]>;

impl Ring {
    /// The acceptors of the registers in a partition.
    #[must_use]
    pub fn group(&self, partition: Partition) -> &Group {
        let groups =
            self.groups.get_or_init(|| self.ranges().map(|range| (*range.end(), OnceLock::new())).collect());
        let range = groups.partition_point(|(last, _)| *last < partition.number());
        groups[range].1.get_or_init(|| {
            let is_alike = |other| {
                let mut layouts = self.layouts.iter();
                layouts.all(|layout| {
                    layout.owners(other, layout.copies).eq(layout.owners(partition, layout.copies))
                })
            };
            // A group has the number of its first range.
            let id = groups.iter().position(|(last, _)| is_alike(Partition::new(*last))).unwrap_or(range);
            Box::new(Group::new(id, self.acceptors(partition)))
        })
    }

    /// Whether the servers that `votes` selects are a quorum for every register, in each layout.
    pub fn has_quorums(&self, votes: impl Fn(ServerIndex) -> bool) -> bool {
        self.ranges()
            .all(|range| Group::new(0, self.acceptors(Partition::new(*range.start()))).is_quorum(&votes))
    }

    fn acceptors(&self, partition: Partition) -> Vec<Acceptors> {
        let of = |layout: &Placed| Acceptors {
            owners: layout.owners(partition, layout.copies).collect(),
            copies: layout.copies.min(layout.servers()),
        };
        self.layouts.iter().map(of).collect()
    }
}
