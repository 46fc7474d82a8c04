//! One server's copies of keys, on its disk and in memory.
//!
//! ```text
//!   compared, scrub, read_tree, tidy, views ──> replica ──> disk <── check
//! ```
//! - `replica`: entries in memory, one commit at a time, and the answers that rest on it.
//! - `disk`: the bytes of entries and hints in the store.
//! - [`compared`] tells another server which records differ from its own.
//! - [`scrub`] reads all records, slowly, in search of damage.
//! - [`expiry`] drops the bytes of expired values.
//! - [`read_tree`] reads the records that the hash tree does not know.
//! - [`tidy`] removes copies that other servers own since the servers have changed.
//! - [`views`] keeps the list of servers on the disk, and this server's votes on the next one.
//! - [`shown`] turns records into answers for clients.
//! - [`pace`] leaves time for requests.
//! - [`check`] examines a stopped server's store, and [`migration`] brings one of format 1 up to date.
//!
//! Invariant: no acknowledgement is released before its commit is as durable as the server promises.
//!
//! This crate never speaks to another server. It keeps records for other servers, but does not deliver them.

mod replica;

mod disk;

pub mod anti_entropy;

pub mod merkle_rebuild;

pub mod scrub;

pub mod expiry;

pub mod membership;

pub mod cleanup;

pub mod client_view;

pub mod throttle;

pub mod check;

pub mod migration;

mod clock;
mod commit_times;
mod siblings;

pub use clock::{Clock, WallClock};
pub use commit_times::CommitTimes;
pub use disk::entry::{Stored, StoredRecord, decode_entry};
pub use disk::hint::{Hint, Kept, Target, decode_kept};
pub use disk::{key_at, partition_at, place_of, start_of};
pub use replica::batch_read::{HashPage, KeyPage, RECORDS_MAX};
pub use replica::hints::Tally;
pub use replica::metadata::in_use::{InUse, UnderWay};
pub use replica::metadata::totals::Totals;
pub use replica::write::{ClientWrite, Made, Merged, TOO_MANY_VERSIONS, Terms};
pub use replica::{Replica, ReplicaConfig, ReplicaError};
pub use siblings::SiblingLimits;
