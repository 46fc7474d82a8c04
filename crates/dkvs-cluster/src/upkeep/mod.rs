//! Background work: it keeps copies equal, repairs damage and removes old deletions.
//!
//! - [`hand_off`] sends other servers the records that they have missed, as soon as they answer.
//! - [`compare`] compares this server's records with those of each other server, and makes them equal.
//! - [`mend`] repairs damaged records from the other owners.
//! - [`forget`] removes a tombstone once no older value of its key is left anywhere.
//! - [`restored`] notices an older copy of a disk, from which deleted values could return.
//! - [`witness`] asks other servers for the time, before the bytes of expired values are dropped.
//! - [`change`] brings a change of servers to its end.
//!
//! Each is a task that can be ended at any point. It changes records only through [`dkvs_replica::Replica`], and
//! reads a record anew before it changes it.

pub(crate) mod change;

pub(crate) mod compare;

mod exchanges;

pub(crate) mod forget;

pub(crate) mod hand_off;

pub(crate) mod mend;

pub(crate) mod restored;

pub(crate) mod witness;
