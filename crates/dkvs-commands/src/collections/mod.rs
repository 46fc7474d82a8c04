//! Hashes, lists, sets and sorted sets.

mod edit;
mod plain;
mod table;

pub use plain::Collection;
