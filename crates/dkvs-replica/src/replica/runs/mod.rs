//! *Runs*: all entries of one kind between two storage keys, in their order on the disk.
//!
//! A scan reads each block of the disk once, and bypasses the cache. Point reads of the same entries would cost several
//! times as much. So whatever moves most of a server's data moves runs: [`read`] makes them for a peer that lacks most
//! keys, [`store`] takes them there, and [`clients`] serves them to a backup.

pub(crate) mod read;

mod store;

mod clients;
