//! Deprecated aliases that keep the paths and names of earlier releases working.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::membership::view::View;
use dkvs_core::ring::Ring;
use dkvs_core::ring::groups::GroupId;
use dkvs_proto::message::register::{Purpose, Voted};
use dkvs_proto::register::Accepted;
use dkvs_storage::StoreError;

use crate::membership::{Seat, Views};
use crate::{Replica, ReplicaError, WriteOptions};
pub use crate::{cleanup as tidy, client_view as shown, merkle_rebuild as read_tree, throttle as pace};

#[deprecated(note = "use `anti_entropy`")]
pub mod compared {
    pub use crate::anti_entropy::{AntiEntropy as Comparisons, Pair};
}

#[deprecated(note = "use `membership`")]
pub mod views {
    pub use crate::membership::{Notes, Seat as Place, Views, view_in};
}

#[doc(hidden)]
impl WriteOptions {
    #[deprecated(note = "use `BACKGROUND`")]
    pub const UPKEEP: Self = Self::BACKGROUND;
}

#[doc(hidden)]
impl Replica {
    #[deprecated(note = "use `repair`")]
    pub fn mend(&self, key: &Bytes, theirs: &Record, again: u64) -> Result<(), ReplicaError> {
        self.repair(key, theirs, again)
    }

    #[deprecated(note = "use `usable_bytes`")]
    pub fn room(&self) -> Option<u64> {
        self.usable_bytes()
    }
}

impl Views {
    /// This server's standing in a view.
    #[deprecated(note = "use `seat`")]
    pub fn place(&self, view: &View, ring: &Ring) -> Seat {
        self.seat(view, ring)
    }
}

impl Replica {
    /// Reads a record of the repair list again, and takes it off the list if it is whole.
    #[deprecated(note = "use `delist_if_whole`")]
    pub async fn is_whole_again(self: &Rc<Self>, key: &Bytes) -> Result<bool, ReplicaError> {
        self.delist_if_whole(key).await
    }

    /// A page of the repair list.
    #[deprecated(note = "use `repair_list`")]
    pub async fn damaged_places(&self, after: Option<Bytes>) -> Result<Vec<Bytes>, StoreError> {
        self.repair_list(after).await
    }

    /// The second phase of Paxos, without a purpose or pages.
    #[deprecated(note = "use `accept_with`")]
    pub fn accept(&self, group: GroupId, name: &Bytes, proposed: &Accepted) -> Result<u64, Voted> {
        self.accept_with(None, group, name, proposed, None)
    }

    /// The second phase of Paxos, without pages.
    #[deprecated(note = "use `accept_with`")]
    pub fn accept_for(
        &self,
        purpose: Option<Purpose>,
        group: GroupId,
        name: &Bytes,
        proposed: &Accepted,
    ) -> Result<u64, Voted> {
        self.accept_with(purpose, group, name, proposed, None)
    }
}
