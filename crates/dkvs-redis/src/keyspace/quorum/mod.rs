//! Quorum keys. Coalesces concurrent commands into fewer requests to the cluster.
//!
//! - [`reads`] of all connections are batched, and a hot key is read once.
//! - [`writes`] of one key are serialized, and only the last of those waiting is written.
//! - [`updates`] of one key, such as `EXPIRE` and `DEL`, share one read and one write.
//! - [`edits`] of a key that merges share a request, and take the place of its writes and updates.
//! - [`client`] sends the requests of all four.
//!
//! Invariants: each command gets the reply it would get if the commands ran one by one, and a request to the cluster
//! starts only after all of its commands have arrived.

mod reads;

mod writes;

mod updates;

mod edits;

mod waiting;

mod client;

mod read_order;

pub(crate) use self::client::QuorumClient;
pub(crate) use self::edits::Edits;
pub(crate) use self::reads::{Fetched, Reads, plain, shown};
pub(crate) use self::updates::{Returns, UpdateAction, Updated};
pub(crate) use self::writes::Writes;
