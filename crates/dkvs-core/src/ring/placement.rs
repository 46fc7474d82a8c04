//! Queries on the ring: which servers share keys.
//!
//! The ring maps a partition to its owners. Anti-entropy needs the reverse: the partitions shared with each peer.
//!
//! ```text
//!                  owners, n = 2                seen from B
//!   partition 1    A  B                         shares 1 with A
//!   partition 2    B  C                         shares 2 with C
//!   partition 3    C  A                         shares nothing
//! ```
//! Sharing is symmetric: both servers of a pair find the same partitions. During a membership change, the owners in
//! both layouts share a partition, so all of them converge. Corruption repair asks every server that may hold the key.
//!
//! A request may ask for more copies than the cluster's N. Anti-entropy skips these *extra copies*. Their entries
//! record the requested N, so that a membership change can move them.

use std::collections::BTreeSet;

use crate::merkle::PartitionSet;
use crate::ring::position::Partition;
use crate::ring::servers::ServerIndex;
use crate::ring::{Placed, Ring};

/// The servers of either layout, in ascending order. The ring also lists servers whose disks are lost, which belong to
/// no layout unless they get a new disk.
pub fn members(ring: &Ring) -> impl Iterator<Item = ServerIndex> {
    ring.servers().indices().filter(|&server| ring.layouts().iter().any(|layout| layout.has(server)))
}

/// The smallest N at which `me` holds the key in each layout; 0 if `me` is an owner anyway. A hint does not record the
/// N of its put, so the receiver infers it.
#[must_use]
pub fn copies_implied(ring: &Ring, me: ServerIndex, key: &[u8]) -> u16 {
    if ring.owns(me, key) {
        return 0;
    }
    let partition = Partition::of_key(key);
    let fewest = |layout: &Placed| {
        (1..=layout.servers())
            .find(|&copies| layout.holders(partition, Some(copies)).any(|holder| holder == me))
    };
    ring.layouts()
        .iter()
        .filter_map(fewest)
        .max()
        .map_or(0, |copies| u16::try_from(copies).unwrap_or(u16::MAX))
}

/// For each server of the ring, the partitions that it owns together with `me`. The set of `me` itself is empty.
#[must_use]
pub fn shared_partitions(ring: &Ring, me: ServerIndex) -> Vec<PartitionSet> {
    let mut shared = vec![PartitionSet::empty(); ring.servers().len()];
    for (partitions, owners) in ring.ranges_owned_by(me) {
        for owner in owners.iter().filter(|&&owner| owner != me) {
            shared[owner.as_usize()].add_range(&partitions);
        }
    }
    shared
}

/// The partitions of which `me` and `far`, a server in another datacenter, are each the first owner in their
/// datacenter. Anti-entropy between two datacenters begins with such pairs, so that a record crosses once. A new
/// datacenter is filled from its [substitute](super::datacenters::substitute) only.
#[must_use]
pub fn led_partitions(ring: &Ring, me: ServerIndex, far: ServerIndex) -> PartitionSet {
    let old = &ring.layouts()[0];
    let mut led = PartitionSet::empty();
    let source = |server: ServerIndex| old.serving(ring.servers()[server].datacenter());
    if (is_in_new_datacenter(ring, me) || is_in_new_datacenter(ring, far)) && source(me) != source(far) {
        return led;
    }
    for (partitions, owners) in ring.ranges_owned_by(me) {
        let is_first = |server| owners.iter().find(|&&owner| !ring.is_far(owner, server)) == Some(&server);
        if is_first(me) && is_first(far) {
            led.add_range(&partitions);
        }
    }
    led
}

/// Whether the membership change under way adds the datacenter that `server` is in.
#[must_use]
pub fn is_in_new_datacenter(ring: &Ring, server: ServerIndex) -> bool {
    let name = ring.servers()[server].datacenter();
    name.is_some_and(|name| ring.layouts()[0].datacenters().iter().all(|datacenter| datacenter.name != name))
}

/// The servers with which `me` shares a partition whose owners change, or change their order. A partition that has lost
/// all its owners concerns every server. Empty unless a membership change is under way.
#[must_use]
pub fn partners_in_change(ring: &Ring, me: ServerIndex) -> BTreeSet<ServerIndex> {
    let mut partners = BTreeSet::new();
    let [old, new] = ring.layouts() else { return partners };
    for range in ring.ranges() {
        let partition = Partition::new(*range.start());
        let before = || old.owners(partition, old.copies());
        let stays = old.copies() == new.copies() && before().eq(new.owners(partition, new.copies()));
        if stays {
            continue;
        }
        let owners = ring.all_owners(partition);
        if owners.contains(&me) || before().next().is_none() {
            partners.extend(owners.into_iter().filter(|&owner| owner != me));
        }
    }
    partners
}

/// The partitions that `me` does not own in the old layout, or in the only one.
#[must_use]
pub fn partitions_of_others(ring: &Ring, me: ServerIndex) -> PartitionSet {
    let mut others = PartitionSet::empty();
    let owns = |first| ring.layouts()[0].is_owner(me, Partition::new(first));
    for partitions in ring.ranges().filter(|partitions| !owns(*partitions.start())) {
        others.add_range(&partitions);
    }
    others
}

/// The other servers that may hold a key of this partition that `me` holds: all owners and, if `me` has an extra copy,
/// the servers before it in the preference list.
#[must_use]
pub fn other_holders(ring: &Ring, me: ServerIndex, partition: Partition) -> Vec<ServerIndex> {
    let mut holders = ring.all_owners(partition);
    let before_me = ring.preference_list(partition).iter().copied().take_while(|&server| server != me);
    if !holders.contains(&me) && ring.preference_list(partition).contains(&me) {
        let others: Vec<_> = before_me.filter(|server| !holders.contains(server)).collect();
        holders.extend(others);
    }
    holders.retain(|&server| server != me);
    holders
}

/// The servers that must receive a hint before it is deleted. `server` is its target, if that is on the ring. A target
/// that is not an owner comes last.
#[must_use]
pub fn hint_receivers(ring: &Ring, server: Option<ServerIndex>, key: &[u8]) -> Vec<ServerIndex> {
    // No key has moved yet, so the target is still the right one.
    if let Some(server) = server
        && ring.is_first_layout()
    {
        return vec![server];
    }
    let at = Partition::of_key(key);
    let owns = |server| ring.layouts().iter().all(|layout| layout.is_owner(server, at));
    match server {
        Some(server) if owns(server) => vec![server],
        Some(server) if ring.stays(server) => {
            // The target holds an extra copy.
            let others = ring.all_owners(at).into_iter().filter(|owner| *owner != server);
            others.chain([server]).collect()
        }
        Some(_) | None => ring.all_owners(at),
    }
}
