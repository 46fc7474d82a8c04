//! The kinds of records, as the tasks between servers see them. `replica/kind/` has their side on the disk.
//!
//! Anti-entropy, membership changes and the status loop over [`RecordKind::ALL`]. State is kept in a [`PerKind`].

use std::ops::Index;

use dkvs_core::ring::Ring;
use dkvs_proto::message::register::{RegisterAsk, Voting};
use dkvs_proto::message::repair::Compare;
use dkvs_proto::message::replica::Ask;
use dkvs_replica::{Replica, Totals};
use dkvs_storage::Keyspace;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    QuorumKey,
    Register,
}

/// How two copies that differ are made equal.
pub(crate) enum Repair {
    /// Each server merges the other's copy into its own.
    Merge,
    /// The proposer writes the state to all owners, under a new ballot. A plain copy could put a state that was never
    /// decided on a majority.
    Repropose,
}

impl RecordKind {
    pub(crate) const ALL: [Self; 2] = [Self::QuorumKey, Self::Register];

    /// The kind that a keyspace belongs to.
    pub(crate) fn of(keyspace: Keyspace) -> Self {
        match keyspace {
            Keyspace::Registers | Keyspace::RegistersDue | Keyspace::Pages => Self::Register,
            Keyspace::Records
            | Keyspace::Hints
            | Keyspace::Tombstones
            | Keyspace::Expiries
            | Keyspace::Meta => Self::QuorumKey,
        }
    }

    pub(crate) fn keyspace(self) -> Keyspace {
        match self {
            Self::QuorumKey => Keyspace::Records,
            Self::Register => Keyspace::Registers,
        }
    }

    /// Whether all servers of the ring run a release that has this kind.
    pub(crate) fn is_known_on(self, ring: &Ring) -> bool {
        match self {
            Self::QuorumKey => true,
            Self::Register => ring.features().has_registers(),
        }
    }

    /// Whether this server's copies count. Its registers do not while it has no vote.
    pub(crate) fn is_trusted_in(self, replica: &Replica) -> bool {
        match self {
            Self::QuorumKey => true,
            Self::Register => replica.voting() == Voting::Yes,
        }
    }

    pub(crate) fn totals(self, replica: &Replica) -> Totals {
        match self {
            Self::QuorumKey => replica.totals(),
            Self::Register => replica.register_totals(),
        }
    }

    /// The message for one step of a comparison of this kind's Merkle trees.
    pub(crate) fn comparison(self, compare: Compare) -> Ask {
        match self {
            Self::QuorumKey => Ask::Repair(compare),
            Self::Register => Ask::Register(RegisterAsk::Compare(compare)),
        }
    }

    pub(crate) fn repair(self) -> Repair {
        match self {
            Self::QuorumKey => Repair::Merge,
            Self::Register => Repair::Repropose,
        }
    }
}

/// The sum over all kinds.
pub(crate) fn all_totals(replica: &Replica) -> Totals {
    let mut sum = Totals::default();
    for Totals { keys, tombstones, bytes } in RecordKind::ALL.map(|kind| kind.totals(replica)) {
        sum.keys += keys;
        sum.tombstones += tombstones;
        sum.bytes += bytes;
    }
    sum
}

/// One value for each kind.
#[derive(Clone, Default)]
pub(crate) struct PerKind<T>([T; RecordKind::ALL.len()]);

impl<T> PerKind<T> {
    pub(crate) fn new(value_for: impl FnMut(RecordKind) -> T) -> Self {
        Self(RecordKind::ALL.map(value_for))
    }
}

impl<T> Index<RecordKind> for PerKind<T> {
    type Output = T;

    fn index(&self, kind: RecordKind) -> &T {
        &self.0[kind as usize]
    }
}
