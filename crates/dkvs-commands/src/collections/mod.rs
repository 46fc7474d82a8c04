//! Hashes, lists, sets, sorted sets and streams.
//!
//! Commands see a collection as a [`table`] of entries at positions. Reads search the stored bytes, and a change lists
//! what it removes and adds. A small collection is one [`flat`] value, which [`edit`] writes anew in one pass. A large
//! one is [`paged`], and a change writes only the pages that it touches. A collection without elements is no value.
//!
//! Collections build on the [tree](crate::tree), and [transactions](crate::transaction) build on them. The commands on
//! several keys of a bundle are the exception: [`across`], [`sort_across`], [`sources`] and [`blocking`] call a
//! [`Bundle`](crate::transaction::Bundle), and lie here because they need the insides of the collections.

mod command;
mod several_keys;

mod across;
mod sort_across;
mod sources;

mod hashes;
mod lists;
mod sets;
mod sorted_sets;
mod streams;

mod blocking;
mod combine;
mod random;
mod ranges;
mod scan;
mod sort;

mod copies;
mod draft;
mod edit;
mod flat;
pub(crate) mod members;
mod paged;
mod plain;
mod removal;
mod shown;
mod streamed;
mod table;
mod whole;

pub use blocking::BlockingPop;
pub use combine::Combination;
pub use command::CollectionCommand;
pub use flat::Element;
pub(crate) use flat::partition_point;
pub(crate) use paged::Paged;
pub use plain::Collection;
pub use several_keys::SeveralKeys;
pub use sort_across::SortAcross;
pub use streamed::EntryOrder;
pub use streams::{EntryId, InvalidStream, StreamDecoder, StreamElement, StreamEncoder, StreamRead};
pub(crate) use whole::whole;
