//! How the two kinds of records, quorum keys and registers, differ for the tasks that run between servers.
//! `replica/kind/` has the differences on disk.
//!
//! Anti-entropy, membership changes and the status loop over [`RecordKind::ALL`]. State is kept in a `PerKind`.

use dkvs_core::ring::Ring;
use dkvs_proto::message::register::{RegisterAsk, Voting};
use dkvs_proto::message::repair::Compare;
use dkvs_proto::message::replica::Ask;
use dkvs_replica::{RecordKind, Replica, Totals};

/// How two copies that differ are made equal.
pub(crate) enum Repair {
    /// Each server merges the other's copy into its own.
    Merge,
    /// The proposer writes the state to all owners, under a new ballot. A plain copy could put a state that was never
    /// decided on a majority, so bulk transfers copy only states that are known to be decided.
    Repropose,
}

/// Whether all servers of the ring run a release that has this kind.
pub(crate) fn is_known_on(kind: RecordKind, ring: &Ring) -> bool {
    match kind {
        RecordKind::QuorumKey => true,
        RecordKind::Register => ring.features().has_met(),
    }
}

/// Whether this server's copies of a kind may be used. Its registers may not be used while it does not vote, because
/// its disk may have lost votes.
pub(crate) fn is_trusted_in(kind: RecordKind, replica: &Replica) -> bool {
    match kind {
        RecordKind::QuorumKey => true,
        RecordKind::Register => replica.voting() == Voting::Yes,
    }
}

/// Wraps one request of a Merkle tree comparison in the message for this kind.
pub(crate) fn comparison(kind: RecordKind, compare: Compare) -> Ask {
    match kind {
        RecordKind::QuorumKey => Ask::Repair(compare),
        RecordKind::Register => Ask::Register(RegisterAsk::Compare(compare)),
    }
}

pub(crate) fn repair_of(kind: RecordKind) -> Repair {
    match kind {
        RecordKind::QuorumKey => Repair::Merge,
        RecordKind::Register => Repair::Repropose,
    }
}

/// The counts of keys, tombstones and bytes, summed over all kinds.
pub(crate) fn all_totals(replica: &Replica) -> Totals {
    let mut sum = Totals::default();
    for Totals { keys, tombstones, bytes } in RecordKind::ALL.map(|kind| replica.totals_of(kind)) {
        sum.keys += keys;
        sum.tombstones += tombstones;
        sum.bytes += bytes;
    }
    sum
}
