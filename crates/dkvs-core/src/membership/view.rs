//! Membership views, and the transitions of a membership change.
//!
//! A [`Layout`] places keys: it is a list of servers and the number of copies, N. A [`View`] holds the current layout.
//! During a membership change it also holds the *new* layout, which replaces the old one at the end:
//!
//! ```text
//!   epoch 7: ABC ──command──> epoch 8: ABC and ABCD ──all have confirmed──> epoch 9: ABCD
//!                                   ├──another command──> epoch 9: ABC and ABCE      the goal changes
//!                                   └──abort──> epoch 9: ABC
//! ```
//! While two layouts are in force, each request needs a quorum in both ([`crate::quorum::slots`]), so servers may learn
//! of the change at different times. The old layout ends once every server has confirmed that it is in the view and has
//! copied its data to the new owners.
//!
//! A majority of the old servers decides each next view ([`crate::membership::paxos`]). If too few are left for that,
//! an operator can force a *recovery*, in which the rest go on without a vote.
//!
//! # Disks
//! A server is identified by its name and its *disk*, a random id created with the data directory. A server on another
//! disk has lost its acknowledged writes, so it cannot count in the old disk's place. A membership change declares the
//! old disk *lost*. If its server is also in the new layout, it has a new disk there.
//!
//! # Clusters
//! Names say nothing about a cluster: a new one may reuse them. Its identity is its disks. A disk serves in one cluster
//! only, so two views that share a disk are of one cluster. Views that share none are *foreign* to each other.
//!
//! # Protocols
//! Two releases run side by side during a rolling upgrade, and a server drops messages that it does not know. So a view
//! records the newest protocol that all its servers speak. Newer messages are not sent until a view allows them.
//!
//! # Invariants
//! - Epoch 0 is `servers.txt`. It names no disks. Epoch 1 adds them, once all servers have answered.
//! - Two views of one epoch are equal.
//! - A lost disk counts in no quorum, and nothing waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::membership::features::ONE_NUMBERING_PROTOCOL;
pub use crate::membership::features::{ClusterSettings, FIRST_PROTOCOL, Features, Wish};
use crate::quorum::N_DEFAULT;
use crate::ring::servers::{ServerEntry, ServerList, ServerName, ServersError, ServersFault};

/// The random id of a data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DiskId(u64);

impl DiskId {
    /// The disk with these random bits.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The id's 64 bits.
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

/// A list of servers, and the replication factor N.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Copies of a key, unless a request asks for another number. With datacenters, the copies in each one that has no
    /// [number of its own](ServerList::own_copies).
    pub copies: usize,
    /// The servers.
    pub servers: ServerList,
}

impl Layout {
    /// These servers, with the default number of copies.
    #[must_use]
    pub fn new(servers: ServerList) -> Self {
        let layout = Self { copies: N_DEFAULT, servers };
        Self { copies: N_DEFAULT.min(layout.copies_max()), ..layout }
    }

    /// Whether the layout has a server with this name.
    #[must_use]
    pub fn has(&self, name: &ServerName) -> bool {
        self.servers.position(name).is_some()
    }
}

/// The cluster's membership in one epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Increases with each view.
    pub epoch: u64,
    /// The layout that holds all acknowledged writes.
    pub old: Layout,
    /// The goal of a membership change; `None` if none is under way.
    pub new: Option<Layout>,
    /// The disks of all servers; empty in epoch 0.
    pub disks: BTreeMap<ServerName, DiskId>,
    /// Old servers whose disks are lost.
    pub lost: BTreeSet<ServerName>,
    /// The encoded [settings](View::settings).
    pub protocol: u16,
}

/// Epochs that a recovery skips, because the lost servers may have decided some of them.
const RECOVERY_EPOCHS: u64 = 1_000_000;

/// Why a membership change was refused. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change would have no effect.
    #[error("the cluster is so already")]
    Same,
    /// There are fewer servers than copies.
    #[error(
        "{copies} copies of each key need as many servers, and there would be {servers}: add servers first, or keep \
         fewer copies"
    )]
    TooFew {
        /// The number of servers in the new layout.
        servers: usize,
        /// The number of copies in the new layout.
        copies: usize,
    },
    /// N would be 0.
    #[error("a key needs at least one copy")]
    NoCopies,
    /// A server declared lost is not a member.
    #[error("{0} is not in the cluster")]
    Unknown(ServerName),
    /// Too many servers, or too many nodes.
    #[error("the old and the new servers together: {0}")]
    TooMany(#[from] ServersError),
    /// Every old server would have lost its disk.
    #[error("all disks would be lost")]
    AllLost,
    /// No recovery is needed: enough servers are left to vote.
    #[error("{left} of {servers} servers are left, and can decide by themselves")]
    Enough {
        /// The number of servers that still have their disks.
        left: usize,
        /// The number of servers in the old layout.
        servers: usize,
    },
    /// There is no change under way.
    #[error("no change is under way")]
    NothingToAbort,
    /// The change cannot be aborted, because it has declared a disk lost.
    #[error("the disk of {0} is lost, so the old servers cannot go on as before: let the change end")]
    Replaced(ServerName),
    /// A datacenter would have fewer servers than copies.
    #[error(transparent)]
    Datacenter(ServersFault),
    /// A server would move to another datacenter, where its clients might not see their latest writes.
    #[error("{0} cannot move to another datacenter: remove it, and then add it there")]
    Moved(ServerName),
}

impl View {
    /// The view of epoch 0.
    #[must_use]
    pub fn first(layout: Layout) -> Self {
        let disks = BTreeMap::new();
        let lost = BTreeSet::new();
        let protocol = FIRST_PROTOCOL;
        Self { epoch: 0, old: layout, new: None, disks, lost, protocol }
    }

    /// The protocol, and the settings that all servers share.
    #[must_use]
    pub fn settings(&self) -> ClusterSettings {
        self.features().decode()
    }

    /// The [settings](View::settings), encoded.
    #[must_use]
    pub fn features(&self) -> Features {
        Features(self.protocol)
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
        self.goal().servers.union(&self.old.servers)
    }

    /// Whether the servers of one of the layouts are in datacenters.
    #[must_use]
    pub fn has_datacenters(&self) -> bool {
        [&self.old, self.goal()]
            .iter()
            .any(|layout| layout.servers.iter().any(|entry| entry.datacenter().is_some()))
    }

    /// Whether a server with this name is in one of the layouts.
    #[must_use]
    pub fn lists(&self, name: &ServerName) -> bool {
        self.old.has(name) || self.goal().has(name)
    }

    /// Whether the servers are still those of the first `servers.txt`, with their first disks.
    #[must_use]
    pub fn is_first_layout(&self) -> bool {
        (self.epoch <= 1 || self.settings().has_first_layout) && self.new.is_none()
    }

    /// Whether the cluster has a single server, and no change is under way.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.old.servers.len() == 1 && self.new.is_none()
    }

    /// Whether a server is in the old layout, with the disk that it had there.
    #[must_use]
    pub fn is_settled(&self, name: &ServerName) -> bool {
        self.old.has(name) && !self.lost.contains(name)
    }

    /// Whether both views name disks, but share none. Such views belong to different clusters, or all disks were
    /// replaced between them.
    #[must_use]
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        let is_shared = |(name, disk): (&ServerName, &DiskId)| other.disks.get(name) == Some(disk);
        !self.disks.is_empty() && !other.disks.is_empty() && !self.disks.iter().any(is_shared)
    }

    /// Whether the server `name` would skip a whole membership change by moving from this view to `later`. A change
    /// ends only when every server has confirmed it, so a skipped change shows that the server's disk was rolled back.
    #[must_use]
    pub fn skips_a_change(&self, later: &Self, name: &ServerName) -> bool {
        later.is_settled(name) && later.old.servers.iter().any(|entry| !self.lists(&entry.name))
    }

    /// Whether the next view must record the servers' disks. A single server records none, so that it stays free to
    /// join a cluster.
    #[must_use]
    pub fn lacks_disks(&self) -> bool {
        self.epoch == 0 && self.old.servers.len() > 1
    }

    /// Whether `votes` old servers suffice to decide the next view. `proposed` is the proposer's own value.
    ///
    /// A decision needs a majority, with two exceptions:
    /// - In epoch 0 a voter may have lost its votes unnoticed, so all servers not declared lost must agree.
    /// - If the voters that are left are a bare majority, and one of them comes back on a new disk, the others may
    ///   decide on its replacement without it. That is safe, because every majority includes them.
    #[must_use]
    pub fn is_decided_by(&self, votes: usize, proposed: &Self) -> bool {
        let servers = self.old.servers.len();
        let lost = self.lost.len();
        let others = servers.saturating_sub(lost + 1);
        let has_new_disk = |name: &ServerName| proposed.goal().has(name) && !self.lost.contains(name);
        if !is_enough(others, servers, lost) && proposed.lost.iter().any(has_new_disk) {
            return votes >= others.max(1);
        }
        is_enough(votes, servers, lost) && (self.epoch > 0 || votes + proposed.lost.len() >= servers)
    }

    /// The view that starts a membership change to `goal`. `lost` names old servers whose disks are lost, and `disks`
    /// has the current disks of all servers.
    ///
    /// # Errors
    /// See [`ChangeError`].
    pub fn changed(
        &self,
        goal: Layout,
        lost: &BTreeSet<ServerName>,
        disks: BTreeMap<ServerName, DiskId>,
    ) -> Result<Self, ChangeError> {
        let servers = goal.servers.len();
        let copies = goal.copies;
        if copies == 0 {
            return Err(ChangeError::NoCopies);
        }
        goal.check_datacenters().map_err(ChangeError::Datacenter)?;
        if servers < copies && goal.datacenters().is_empty() {
            return Err(ChangeError::TooFew { servers, copies });
        }
        if let Some(moved) = self.moved_in(&goal) {
            return Err(ChangeError::Moved(moved.clone()));
        }
        if let Some(unknown) = lost.iter().find(|name| !self.lists(name)) {
            return Err(ChangeError::Unknown(unknown.clone()));
        }
        // A new disk can be lost too, but only losses in the old layout are recorded: only an old disk can hold the
        // sole copy of a write.
        let has_new_disk = lost.iter().any(|name| goal.has(name));
        let lost: BTreeSet<ServerName> =
            self.lost.union(lost).filter(|name| self.old.has(name)).cloned().collect();
        if goal == *self.goal() && lost == self.lost && !has_new_disk {
            return Err(ChangeError::Same);
        }
        if lost.len() == self.old.servers.len() {
            return Err(ChangeError::AllLost);
        }
        let epoch = self.epoch + 1;
        let old = self.old.clone();
        let protocol = ClusterSettings { has_first_layout: false, ..self.settings() }.encode();
        let next = Self { epoch, old, new: Some(goal), disks, lost, protocol };
        next.servers()?;
        Ok(next)
    }

    /// Finds a server that `goal` moves to another datacenter. A cluster with at most one datacenter may name its
    /// datacenters freely.
    fn moved_in<'a>(&self, goal: &'a Layout) -> Option<&'a ServerName> {
        let old = Some(&self.old.servers).filter(|old| old.datacenters().len() > 1)?;
        let moves = |entry: &&ServerEntry| {
            old.position(&entry.name).is_some_and(|before| old[before].datacenter() != entry.datacenter())
        };
        goal.servers.iter().find(moves).map(|entry| &entry.name)
    }

    /// The view in which a minority continues alone, because too few servers are left to vote. `lost` names the other
    /// servers, and `disks` has the current disks of all servers.
    ///
    /// There is no vote. If a lost server is in fact running, the result is a split brain.
    ///
    /// # Errors
    /// When recovery is impossible, or not needed.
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
        let servers = self.old.servers.len();
        let mut left = without(&self.old);
        // A disk declared lost earlier in this change has no vote, even if its server has a new one.
        left.retain(|entry| !self.lost.contains(&entry.name));
        if left.is_empty() {
            return Err(ChangeError::AllLost);
        }
        let lost: BTreeSet<ServerName> = lost.iter().filter(|name| self.old.has(name)).cloned().collect();
        if is_enough(left.len(), servers, self.lost.len()) {
            return Err(ChangeError::Enough { left: left.len(), servers });
        }
        let goal = Some(without(self.goal())).filter(|goal| !goal.is_empty()).unwrap_or(left);
        let servers = ServerList::new(goal)?;
        let mut own = self.goal().servers.own_copies().clone();
        own.retain(|name, copies| {
            servers.check_datacenter(name).map(|left| *copies = left.min(*copies)).is_ok()
        });
        let servers = servers.with_own_copies(own).map_err(ChangeError::Datacenter)?;
        let goal = Layout { copies: self.goal().copies, servers }.capped();
        Ok(Self { epoch: self.epoch + RECOVERY_EPOCHS, ..self.changed(goal, &lost, disks)? })
    }

    /// The view that completes a change, once all servers have confirmed: the new layout alone. `None` without a
    /// change.
    #[must_use]
    pub fn finished(&self) -> Option<Self> {
        Some(self.alone(self.new.clone()?))
    }

    /// The view that aborts a change: the old layout alone.
    ///
    /// # Errors
    /// When no change is under way, or it has declared a disk lost. That disk may have missed deletes whose tombstones
    /// are gone.
    pub fn aborted(&self) -> Result<Self, ChangeError> {
        match (&self.new, self.lost.first()) {
            (None, _) => Err(ChangeError::NothingToAbort),
            (Some(_), Some(lost)) => Err(ChangeError::Replaced(lost.clone())),
            (Some(_), None) => Ok(self.alone(self.old.clone())),
        }
    }

    /// The view that records the protocol that all servers speak, and the numbering that they agree on. `None`
    /// during a membership change, or if the view already has both and the disks.
    #[must_use]
    pub fn granted(&self, wish: Wish) -> Option<Self> {
        let before = self.settings();
        let next = before.granted(wish);
        // Even without a new setting, a view is due if the disks have yet to be recorded.
        let is_due = next != before || wish.protocol == before.protocol && self.lacks_disks();
        let has_first_layout = self.epoch > 0 && self.is_first_layout();
        if self.new.is_some() {
            return None; // The membership change must end first.
        }
        if !is_due {
            return None;
        }
        Some(self.next_with(ClusterSettings { has_first_layout, ..next }))
    }

    /// The view in which all servers vote with the registers that they hold, even after a rollback or corruption.
    /// `None` without registers, or after 63 such views.
    #[must_use]
    pub fn with_registers_recovered(&self) -> Option<Self> {
        Some(self.next_with(self.settings().recovered()?))
    }

    /// The view that opens or closes the Redis databases 0 to 15. `None` during a membership change, and while some
    /// server may still have other keys under these numbers.
    #[must_use]
    pub fn renumbered(&self, is_open: bool) -> Option<Self> {
        let is_ready = self.new.is_none() && self.features().speaks(ONE_NUMBERING_PROTOCOL);
        let has_first_layout = self.epoch > 0 && self.is_first_layout();
        is_ready.then(|| {
            self.next_with(ClusterSettings { has_first_layout, ..self.settings().renumbered(is_open) })
        })
    }

    fn next_with(&self, settings: ClusterSettings) -> Self {
        Self { epoch: self.epoch + 1, protocol: settings.encode(), ..self.clone() }
    }

    fn alone(&self, layout: Layout) -> Self {
        let disks = self.disks.iter().filter(|(name, _)| layout.has(name));
        let disks = disks.map(|(name, disk)| (name.clone(), *disk)).collect();
        let epoch = self.epoch + 1;
        let lost = BTreeSet::new();
        let protocol = self.protocol;
        Self { epoch, old: layout, new: None, disks, lost, protocol }
    }
}

/// Whether `votes` are a majority of the old servers, including lost ones. If so many are lost that no such majority is
/// left, a majority of the rest suffices. Only [`View::recovered`] leads to that case.
#[must_use]
pub fn is_enough(votes: usize, servers: usize, lost: usize) -> bool {
    let left = servers - lost;
    let voters = if 2 * left > servers { servers } else { left };
    2 * votes > voters
}
