//! The paths and names of earlier releases.

pub use crate::causal::{entry, hlc, record, version};
pub use crate::membership::{failure_detector as liveness, paxos as vote, view};
pub use crate::merkle as hash_tree;
pub use crate::quorum::{read, slots, write};
pub use crate::ring::{placement, position, servers};

#[deprecated(note = "use `quorum::route`")]
pub mod route {
    pub use crate::quorum::route::{RouteReply as Reply, *};
}

#[deprecated(note = "use `tombstone_gc`")]
pub mod forgetting {
    pub use crate::tombstone_gc::*;

    pub const ROUND_KEYS_MAX: usize = 16_384;
    pub const ROUND_BYTES_MAX: usize = 1 << 20;
}

#[doc(hidden)]
impl entry::Entry {
    #[deprecated(note = "use `repair`")]
    pub fn mend(&mut self, theirs: &record::Record) -> Result<(), entry::Refused> {
        self.repair(theirs)
    }
}

impl record::Record {
    #[doc(hidden)]
    #[deprecated(note = "use `from_siblings`")]
    #[must_use]
    pub fn from_parts(
        vv: version::VersionVector,
        siblings: impl IntoIterator<Item = record::Sibling>,
    ) -> Option<Self> {
        Self::from_siblings(vv, siblings)
    }
}
