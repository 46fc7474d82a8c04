//! What a command does to a register: pure functions `(state, command, now) -> (state, reply)`.
//!
//! The crate knows no network, no clock and no source of randomness. So a proposer, an acceptor that answers a
//! read and a transaction in a client all run the same code. Replies, errors and the order of checks are those of
//! Redis 7.2.
//!
//! ```text
//! words ──Command::parse──> Command ──encode, decode──> Command ──run(Slot)──> Reply
//! ```
//!
//! - A command that replies with an error has changed nothing.
//! - [`Command::run`] never panics, whatever was decoded.
//! - Commands and replies travel between programs of different versions, so new variants go at the end of their enums.
//!   A new variant needs a new protocol version. A command that `dkvs-redis` composes of existing ones does not.
//!
//! Each kind of value has a file with its own enum of commands, which parses, classifies and runs them. A large
//! collection takes three layers: `tree/` is a B-tree of pages, `collections/` keeps hashes, lists, sets and streams in
//! it, and `transaction/` runs commands on those and commits their pages.

mod command;
mod slot;

mod bitfields;
mod bits;
mod collections;
mod hyperloglog;
mod keys;
mod lock;
mod stored_string;
mod strings;

mod command_events;
mod events;

mod merging;

pub mod transaction;
pub mod tree;

mod double;
mod error;
mod expiry;
mod float;
pub mod glob;
mod grisu;
mod items;
mod readable;
mod reply;
mod support;
mod words;
mod work;

pub use bits::BitCommand;
pub use collections::{
    BlockingPop, Collection, CollectionCommand, Combination, Element, EntryId, EntryOrder, InvalidStream,
    SeveralKeys, StreamDecoder, StreamElement, StreamEncoder, StreamRead,
};
pub use command::Command;
pub use double::{Double, double_text, exact as exact_double};
pub use error::{CommandError, ParseError, StreamError, TimedCommand};
pub use events::{Event, EventFlags};
pub use expiry::{Conditions, Lifetime, Time, Unit};
pub use hyperloglog::HyperLogLog;
pub use items::{Item, Items};
pub use keys::KeyCommand;
pub use lock::{Contender, LockCommand, LockStanding};
pub use merging::{MergingRunner, merged_value};
pub use readable::{Readable, ReadableBuf, ReadableBytes, plain_text};
pub use reply::{Class, ClockedValue, Reply, Shape};
pub use slot::Slot;
pub use strings::{Presence, StringCommand};
pub use support::{Support, support};
pub use words::{cursor, integer, is, number as integer_argument};
