//! Commands that come at the same time share their requests to the cluster.
//!
//! - [`reads`] of all connections travel together, and a key that many clients want is read once.
//! - [`writes`] of one key wait for each other, and only the last of those that wait is written.
//! - [`updates`] of one key, such as `EXPIRE` and `DEL`, share one read and one write.
//!
//! Each command gets the reply that it would get if they ran one by one, and each request to the cluster begins after
//! all of its commands have come.

mod reads;

mod writes;

mod updates;

mod waiting;

pub(crate) use self::reads::{Fetched, Reads};
pub(crate) use self::updates::{Edit, Updated};
pub(crate) use self::writes::Writes;
