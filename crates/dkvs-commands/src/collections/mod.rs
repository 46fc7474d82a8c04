//! Hashes, lists, sets and sorted sets.
//!
//! A collection is one value: a [`table`] of offsets and entries. Reads search the stored bytes. A change lists what it
//! removes and adds, and [`edit`] writes the new value in one pass. So a lookup takes logarithmic time, and a change
//! costs a copy of the value. A collection without elements is no value.

mod command;
mod several_keys;

mod hashes;
mod lists;
mod sets;
mod sorted_sets;

mod blocking;
mod combine;
mod random;
mod ranges;
mod scan;
mod sort;

mod draft;
mod edit;
mod lookup;
mod plain;
mod table;

#[cfg(test)]
mod tests;

pub use blocking::BlockingPop;
pub use combine::Combination;
pub use command::CollectionCommand;
pub use plain::Collection;
pub use several_keys::SeveralKeys;
