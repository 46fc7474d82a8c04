//! Which servers a cluster has, also while some come and others go.
//!
//! A [`Layout`] places keys: a list of servers, and a number of copies. A [`View`] has the layout in force. While
//! the servers change, it also has the *new* layout, which replaces the old one at the end:
//!
//! ```text
//!   epoch 7: ABC ──command──> epoch 8: ABC and ABCD ──all have confirmed──> epoch 9: ABCD
//!                                   ├──another command──> epoch 9: ABC and ABCE      the goal changes
//!                                   └──abort──> epoch 9: ABC
//! ```
//! While two layouts are in force, each request needs its quorum in both ([`crate::quorum::slots`]). So it does not matter
//! when a server hears of the change. The old layout ends when each server has confirmed two things: it is in the
//! view, and all that it holds has been copied to the new owners.
//!
//! A majority of the old servers decides on each next view ([`crate::membership::paxos`]).
//!
//! # Disks
//! A server is known by its name and by its *disk*, a number that is drawn with the data directory. A server with
//! another disk has lost all that it had acknowledged. So it does not count where the lost disk did. A change gives
//! the old disk up as *lost*. If its server is in the new layout too, it has a new disk there.
//!
//! # Protocols
//! Servers of two releases may run side by side while a cluster is upgraded. A server that does not know a new kind of
//! message drops it. So a view has the newest protocol that all its servers speak, and newer messages wait for a later
//! view.
//!
//! # Invariants
//! - Epoch 0 is `servers.txt`. It names no disks. Epoch 1 adds them, once all servers have answered.
//! - Two views of one epoch are the same.
//! - A lost disk counts in no quorum. Nobody waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::quorum::N_DEFAULT;
use crate::ring::servers::{ServerEntry, ServerList, ServerName, ServersError};

/// The number of a server's disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DiskId(u64);

impl DiskId {
    /// The disk with these random bits.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// Its 64 bits.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }
}

/// 16 hexadecimal digits.
impl fmt::Debug for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Servers that keep keys, and how many of them keep each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Copies of a key, unless a request asks for another number.
    pub copies: usize,
    /// The servers.
    pub servers: ServerList,
}

impl Layout {
    /// These servers, with the default number of copies.
    #[must_use]
    pub fn new(servers: ServerList) -> Self {
        Self { copies: N_DEFAULT.min(servers.len()), servers }
    }

    /// Whether it has a server with this name.
    #[must_use]
    pub fn has(&self, name: &ServerName) -> bool {
        self.servers.position(name).is_some()
    }
}

/// The layouts in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Counts the views.
    pub epoch: u64,
    /// The layout that holds all acknowledged writes.
    pub old: Layout,
    /// The goal of a change; `None` if the servers stay.
    pub new: Option<Layout>,
    /// The disks of all servers; empty in epoch 0.
    pub disks: BTreeMap<ServerName, DiskId>,
    /// Old servers whose disks are lost.
    pub lost: BTreeSet<ServerName>,
    /// The newest protocol that all servers speak.
    pub protocol: u16,
}

/// The protocol of the first release.
pub const FIRST_PROTOCOL: u16 = 1;

/// The epochs that a recovery leaves out. The lost servers may have decided on some of these views.
const RECOVERY_EPOCHS: u64 = 1_000_000;

/// Why the servers cannot change so. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The result would be the same.
    #[error("the cluster is so already")]
    Same,
    /// There are fewer servers than copies.
    #[error(
        "{copies} copies of each key need as many servers, and there would be {servers}: add servers first, or keep \
         fewer copies"
    )]
    TooFew {
        /// Servers.
        servers: usize,
        /// Copies.
        copies: usize,
    },
    /// A key needs a copy.
    #[error("a key needs at least one copy")]
    NoCopies,
    /// An unknown server cannot have lost anything.
    #[error("{0} is not in the cluster")]
    Unknown(ServerName),
    /// Too many servers, or too many nodes.
    #[error("the old and the new servers together: {0}")]
    TooMany(#[from] ServersError),
    /// No old server has its disk.
    #[error("all disks would be lost")]
    AllLost,
    /// No recovery is needed.
    #[error("{left} of {servers} servers are left, and can decide by themselves")]
    Enough {
        /// Servers with their disks.
        left: usize,
        /// All servers.
        servers: usize,
    },
    /// There is no change under way.
    #[error("no change is under way")]
    NothingToAbort,
    /// A disk was given up in this change.
    #[error("the disk of {0} is lost, so the old servers cannot go on as before: let the change end")]
    Replaced(ServerName),
}

impl View {
    /// Epoch 0.
    #[must_use]
    pub fn first(layout: Layout) -> Self {
        let (disks, lost, protocol) = (BTreeMap::new(), BTreeSet::new(), FIRST_PROTOCOL);
        Self { epoch: 0, old: layout, new: None, disks, lost, protocol }
    }

    /// The layout that will be in force when a change has ended.
    #[must_use]
    pub fn goal(&self) -> &Layout {
        self.new.as_ref().unwrap_or(&self.old)
    }

    /// The servers of both layouts. A server in both is listed as in the new one.
    ///
    /// # Errors
    /// When together they exceed the limits of a list.
    pub fn servers(&self) -> Result<ServerList, ServersError> {
        let goal = &self.goal().servers;
        let leaving = self.old.servers.iter().filter(|entry| goal.position(&entry.name).is_none());
        ServerList::new(goal.iter().chain(leaving).cloned().collect())
    }

    /// Whether a server with this name is in one of the layouts.
    #[must_use]
    pub fn lists(&self, name: &ServerName) -> bool {
        self.old.has(name) || self.goal().has(name)
    }

    /// Whether the servers are still those of the first `servers.txt`, with their first disks.
    #[must_use]
    pub fn is_first_layout(&self) -> bool {
        self.epoch <= 1 && self.new.is_none()
    }

    /// Whether the next view has to name the servers' disks. A single server needs no proof of its disk, and stays
    /// free to join a cluster.
    #[must_use]
    pub fn lacks_disks(&self) -> bool {
        self.epoch == 0 && self.old.servers.len() > 1
    }

    /// Whether so many old servers can decide on the next view, if `proposed` is the proposer's own.
    ///
    /// That takes a majority, with two exceptions:
    /// - In epoch 0 a voter may have lost its votes unnoticed. So all have to agree that are not given up.
    /// - If each vote is needed, the others decide that one voter has a new disk. Each majority has them in it.
    #[must_use]
    pub fn is_decided_by(&self, votes: usize, proposed: &Self) -> bool {
        let (servers, lost) = (self.old.servers.len(), self.lost.len());
        let others = servers.saturating_sub(lost + 1);
        let has_new_disk = |name: &ServerName| proposed.goal().has(name) && !self.lost.contains(name);
        if !is_enough(others, servers, lost) && proposed.lost.iter().any(has_new_disk) {
            return votes >= others.max(1);
        }
        is_enough(votes, servers, lost) && (self.epoch > 0 || votes + proposed.lost.len() >= servers)
    }

    /// The next view after a command: the servers change to `goal`. `lost` names old servers whose disks are
    /// lost, and `disks` has the present disks of all servers.
    ///
    /// # Errors
    /// When that is impossible.
    pub fn changed(
        &self,
        goal: Layout,
        lost: &BTreeSet<ServerName>,
        disks: BTreeMap<ServerName, DiskId>,
    ) -> Result<Self, ChangeError> {
        let (servers, copies) = (goal.servers.len(), goal.copies);
        if copies == 0 {
            return Err(ChangeError::NoCopies);
        }
        if servers < copies {
            return Err(ChangeError::TooFew { servers, copies });
        }
        if let Some(unknown) = lost.iter().find(|name| !self.lists(name)) {
            return Err(ChangeError::Unknown(unknown.clone()));
        }
        // A new disk can be lost too. Only the old layout holds writes that no other has, so only its losses count.
        let has_new_disk = lost.iter().any(|name| goal.has(name));
        let lost: BTreeSet<ServerName> =
            self.lost.union(lost).filter(|name| self.old.has(name)).cloned().collect();
        if goal == *self.goal() && lost == self.lost && !has_new_disk {
            return Err(ChangeError::Same);
        }
        if lost.len() == self.old.servers.len() {
            return Err(ChangeError::AllLost);
        }
        let (epoch, old, protocol) = (self.epoch + 1, self.old.clone(), self.protocol);
        let next = Self { epoch, old, new: Some(goal), disks, lost, protocol };
        next.servers()?;
        Ok(next)
    }

    /// The next view when too few servers are left for a vote: they go on alone. `lost` names the other servers, and
    /// `disks` has the present disks of all servers.
    ///
    /// Nobody votes on it. If a lost server runs after all, there are two clusters.
    ///
    /// # Errors
    /// When that is impossible, or not needed.
    pub fn recovered(
        &self,
        lost: &BTreeSet<ServerName>,
        disks: BTreeMap<ServerName, DiskId>,
    ) -> Result<Self, ChangeError> {
        if let Some(unknown) = lost.iter().find(|name| !self.lists(name)) {
            return Err(ChangeError::Unknown(unknown.clone()));
        }
        let without = |layout: &Layout| -> Vec<ServerEntry> {
            layout.servers.iter().filter(|entry| !lost.contains(&entry.name)).cloned().collect()
        };
        let (servers, mut left) = (self.old.servers.len(), without(&self.old));
        // A disk that was given up earlier in this change has no vote, even if its server has a new one.
        left.retain(|entry| !self.lost.contains(&entry.name));
        if left.is_empty() {
            return Err(ChangeError::AllLost);
        }
        let lost: BTreeSet<ServerName> =
            lost.iter().filter(|name| self.old.servers.position(name).is_some()).cloned().collect();
        if is_enough(left.len(), servers, self.lost.len()) {
            return Err(ChangeError::Enough { left: left.len(), servers });
        }
        let goal = Some(without(self.goal())).filter(|goal| !goal.is_empty()).unwrap_or(left);
        let copies = self.goal().copies.min(goal.len());
        let goal = Layout { copies, servers: ServerList::new(goal)? };
        Ok(Self { epoch: self.epoch + RECOVERY_EPOCHS, ..self.changed(goal, &lost, disks)? })
    }

    /// The next view when all servers have confirmed this one: the new layout alone. `None` if no change is under
    /// way.
    #[must_use]
    pub fn finished(&self) -> Option<Self> {
        Some(self.alone(self.new.clone()?))
    }

    /// The next view if the change is given up: the old layout alone.
    ///
    /// # Errors
    /// When there is no change, or no way back: a disk that was given up has missed deletions that may be forgotten.
    pub fn aborted(&self) -> Result<Self, ChangeError> {
        match (&self.new, self.lost.first()) {
            (None, _) => Err(ChangeError::NothingToAbort),
            (Some(_), Some(lost)) => Err(ChangeError::Replaced(lost.clone())),
            (Some(_), None) => Ok(self.alone(self.old.clone())),
        }
    }

    /// The next view when all servers speak this protocol. `None` while the servers change, and if the view has that
    /// protocol and the disks already.
    #[must_use]
    pub fn upgraded(&self, protocol: u16) -> Option<Self> {
        let is_due = protocol > self.protocol || protocol == self.protocol && self.lacks_disks();
        (self.new.is_none() && is_due).then(|| Self { epoch: self.epoch + 1, protocol, ..self.clone() })
    }

    fn alone(&self, layout: Layout) -> Self {
        let disks = self.disks.iter().filter(|(name, _)| layout.has(name));
        let disks = disks.map(|(name, disk)| (name.clone(), *disk)).collect();
        let (epoch, lost, protocol) = (self.epoch + 1, BTreeSet::new(), self.protocol);
        Self { epoch, old: layout, new: None, disks, lost, protocol }
    }
}

/// Whether so many votes decide: more than half of the old servers, lost ones included. If too many are lost for that,
/// more than half of the others decide. Only a recovery leads there ([`View::recovered`]).
#[must_use]
pub fn is_enough(votes: usize, servers: usize, lost: usize) -> bool {
    let left = servers - lost;
    let voters = if 2 * left > servers { servers } else { left };
    2 * votes > voters
}
