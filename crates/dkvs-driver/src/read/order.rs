//! Which owners a read asks, and in which order. The owners that it asks are its *readers*.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dkvs_core::quorum::scope::Quorums;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use smallvec::SmallVec;

use crate::driver::Driver;
use crate::error::QuorumKind;
use crate::routing::snapshot::Snapshot;

pub(crate) type Owners = SmallVec<[ServerIndex; 8]>;

/// The preferences of one read, for all its keys.
pub struct OwnerOrder {
    /// The servers of this process. A local owner is preferred for the values, which then need no copying.
    pub(super) local: Owners,
    /// Whether a local server coordinates the puts of this client.
    pub(super) puts_locally: bool,
    /// Where the round robin over the owners begins. It rises with each read of the client.
    pub(super) offset: usize,
    /// Whether the offset is [the same for all reads](Driver::steady_offset) instead of rising.
    pub(super) is_steady: bool,
    /// The servers whose answers to earlier calls are late. They are asked last.
    pub(super) overdue: Vec<SocketAddr>,
}

/// A key's owners in the order in which they are asked, and how many must agree.
pub(crate) type Readers = (Owners, usize);

impl Driver {
    /// The preferences of the next read.
    pub fn owner_order(&self, snapshot: &Snapshot) -> OwnerOrder {
        OwnerOrder {
            local: self.local_servers(snapshot),
            offset: self.inner.reads.fetch_add(1, Ordering::Relaxed),
            is_steady: false,
            puts_locally: self.inner.puts_locally.load(Ordering::Relaxed),
            overdue: self.overdue(snapshot, QuorumKind::Read),
        }
    }
}

impl OwnerOrder {
    /// The fewest owners of a key that form all quorums, without those that have failed. `None` if the others are too
    /// few.
    pub fn readers_without(
        &self,
        snapshot: &Snapshot,
        key: &[u8],
        quorums: &Quorums,
        failed: &[ServerIndex],
    ) -> Option<Owners> {
        if quorums.counts().len() > 1 {
            return snapshot.readers(key, quorums, &self.overdue, failed).map(Owners::from);
        }
        let (mut owners, r) = self.readers(snapshot, key, quorums, false)?;
        owners.retain(|owner| !failed.contains(owner));
        owners.get(..r).map(Owners::from)
    }

    /// The readers that all keys of a batch share, if they do. That is the case when every server owns every key.
    pub(super) fn common_readers(
        &self,
        snapshot: &Snapshot,
        keys: &[Bytes],
        quorums: &Quorums,
    ) -> Option<Readers> {
        let ([count], [key, _, ..]) = (quorums.counts(), keys) else { return None };
        let layout = &snapshot.ring.layouts()[count.layout];
        let servers = count.datacenter.map_or(layout.servers(), |index| layout.datacenters()[index].servers);
        // With R = 1, each key is read from its own first owner, so the keys share no readers.
        let is_common = count.quorum.n() >= servers && count.quorum.r() > 1;
        if is_common { self.readers(snapshot, key, quorums, true) } else { None }
    }

    /// Chooses the readers of one key. `None` if too few owners can be asked.
    pub(super) fn readers(
        &self,
        snapshot: &Snapshot,
        key: &[u8],
        quorums: &Quorums,
        is_batch: bool,
    ) -> Option<Readers> {
        let [count] = quorums.counts() else {
            return snapshot.readers(key, quorums, &self.overdue, &[]).map(|all| (all[..].into(), all.len()));
        };
        let quorum = count.quorum;
        let mut owners = Owners::from_iter(count.owners(&snapshot.ring, Partition::of_key(key)));
        let shares_owners = is_batch || self.is_steady;
        // `kept` is 1 if the key's first owner stays in front. With R = 1 it must: no second copy would expose a stale
        // one, and that owner coordinates this client's puts.
        let kept = usize::from(quorum.r() == 1 || !shares_owners && self.local.is_empty());
        if kept > 0 {
            snapshot.nearest_first(&mut owners);
        }
        let servers = snapshot.ring.servers().len();
        let (_, rest) = owners.split_at_mut(kept);
        if shares_owners {
            // All keys prefer the same servers, so a batch takes as few messages as it can.
            let first = self.offset % servers;
            rest.sort_unstable_by_key(|owner| (owner.as_usize() < first, *owner));
        } else if !rest.is_empty() {
            rest.rotate_left(self.offset % rest.len());
        }
        snapshot.nearest_first(&mut owners);
        // A local owner moves to the front. With R = 1 it does so only if it coordinates this client's puts, because
        // the client could otherwise miss its own writes.
        if (quorum.r() > 1 || self.puts_locally)
            && let Some(at) = owners.iter().position(|owner| self.local.contains(owner))
        {
            owners[..=at].rotate_right(1);
        }
        snapshot.slow_last(&mut owners, &self.overdue);
        Some((owners, quorum.r()))
    }
}
