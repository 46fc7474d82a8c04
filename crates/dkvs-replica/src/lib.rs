//! One server's replica: its records and hints, on disk and in a cache.
//!
//! The replica is the local half of a Dynamo node (DeCandia et al. 2007). It runs on the event loop, so it must not
//! wait for the disk. Writes change the cache at once and reach the store by group commit.
//!
//! ```text
//!   anti_entropy, background tasks, membership ──> replica ──> kind ──> disk <── check
//! ```
//! - `replica`: the cache, group commit, hints, the Merkle tree and corruption handling.
//! - `kind`: what differs between quorum keys and registers, for the code that serves both.
//! - `disk`: the on-disk formats. A record's *storage key* is its partition and then its key.
//! - [`anti_entropy`] answers a peer's Merkle exchange; [`merkle_rebuild`] recomputes unknown leaves.
//! - [`registers`] has the types of the Paxos acceptor, which keeps the votes and states of registers in the same cache
//!   and commits.
//! - [`scrub`] scans all records for corruption.
//! - [`expiry`] frees the space of expired values.
//! - [`membership`] persists the view and this server's Paxos votes on the next one.
//! - [`cleanup`] removes copies that this server no longer owns after a membership change.
//! - [`client_view`] turns records into replies for clients.
//! - [`throttle`] limits background work.
//! - [`check`] verifies a stopped server's store.
//!
//! Invariant: no acknowledgement is released before its commit is as durable as the server promises.
//!
//! This crate sends no messages. It stores hints, but does not deliver them.

mod replica;

mod kind;

mod disk;

pub mod anti_entropy;

pub mod merkle_rebuild;

pub mod scrub;

pub mod registers {
    //! This server as an acceptor of registers; see [`dkvs_core::register`].

    pub use crate::disk::collection::PageKeys;
    pub use crate::disk::register::{Due, Trust, VoteNote, storage_key_of};
    pub use crate::replica::registers::pages::permits::PagePermit;
    pub use crate::replica::registers::pages::pins::Pin;
    pub use crate::replica::registers::pages::source::PagesRead;
    pub use crate::replica::registers::pages::sweep::{Sweep, Swept};
}

pub mod expiry;

pub mod membership;

pub mod cleanup;

pub mod client_view;

pub mod throttle;

pub mod check;

pub mod raw {
    //! The encodings that `dkvs-migrate` needs to fill a store without a replica.

    pub use crate::disk::PARTITION_LEN;
    pub use crate::disk::expiry::stage as stage_expiry;
    pub use crate::replica::corruption::list_key as repair_list_key;
    pub use crate::replica::merkle::saved::checkpoint_name;
}

mod clock;
mod commit_times;
mod siblings;

pub use clock::{Clock, WallClock};
pub use commit_times::CommitTimes;
pub use disk::entry::{Stored, StoredRecord, decode_entry};
pub use disk::hint::{Hint, Kept, Target, decode_kept};
pub use disk::{key_at, partition_at, start_of, storage_key_of};
pub use kind::{PerKind, RecordKind};
pub use replica::batch_read::{HashPage, HashSum, KeyPage, RECORDS_MAX};
pub use replica::durability::WriteOptions;
pub use replica::eviction::{Seen, Victim};
pub use replica::group_commit::CommitObserver;
pub use replica::hints::Tally;
pub use replica::listing_page::Detail;
pub use replica::metadata::in_use::{InUse, UnderWay};
pub use replica::metadata::totals::Totals;
pub use replica::quorum_keys::edit::Edited;
pub use replica::quorum_keys::merge::{Merged, read_record};
pub use replica::quorum_keys::write::{ClientWrite, Made, TOO_MANY_VERSIONS};
pub use replica::runs::read::{Run, Scanned, ScannedRegister};
pub use replica::runs::visit::Pacing;
pub use replica::{Replica, ReplicaConfig, ReplicaError};
pub use siblings::SiblingLimits;
