//! A *run* is a sorted batch of records. Here it has all entries of one kind between two storage keys, in their order
//! on the disk.
//!
//! A scan reads each block of the disk once, and bypasses the cache. Point reads of the same entries would cost several
//! times as much. So all bulk transfers use runs: [`read`] makes them for a peer that lacks most keys, and [`clients`]
//! serves them to a backup. [`visit`] changes the entries of a run: for a refill, a restore, an expiry or tombstone GC.

pub(crate) mod read;

pub(crate) mod visit;

mod clients;
