//! Hashes, lists, sets, sorted sets and streams.
//!
//! Commands see a collection as a [`table`] of entries at positions. Reads search the stored bytes, and a change lists
//! what it removes and adds. A small collection is [`flat`]: a single byte string, which [`edit`] rewrites in one pass.
//! A large one is [`paged`], and a change writes only the pages that it touches. A collection that loses its last
//! element is deleted.
//!
//! Collections build on the [tree](crate::tree), and [transactions](crate::transaction) build on them.

pub(crate) mod command;
mod events;
pub(crate) mod several_keys;

mod hashes;
pub(crate) mod lists;
pub(crate) mod sets;
pub(crate) mod sorted_sets;
mod streams;

pub(crate) mod bundle;

mod blocking;
pub(crate) mod combine;
mod random;
pub(crate) mod ranges;
mod scan;
pub(crate) mod sort;

mod copies;
pub(crate) mod draft;
mod edit;
pub(crate) mod flat;
pub(crate) mod members;
mod paged;
mod plain;
mod removal;
mod shown;
mod streamed;
pub(crate) mod table;
mod whole;

pub use blocking::BlockingPop;
pub use combine::Combination;
pub use command::CollectionCommand;
pub use flat::Element;
pub(crate) use flat::partition_point;
pub(crate) use paged::{Paged, describe_tree};
pub use plain::Collection;
pub use several_keys::SeveralKeys;
pub use streamed::EntryOrder;
pub use streams::{EntryId, InvalidStream, StreamDecoder, StreamElement, StreamEncoder, StreamRead};
pub(crate) use whole::whole;
