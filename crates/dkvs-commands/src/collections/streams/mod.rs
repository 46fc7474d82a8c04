//! Streams and their consumer groups.
//!
//! A stream is stored like a list of *records*, which are sorted by their bytes. So it is stored like any other
//! collection, as one value or as a B-tree, and a command changes its entries, groups and pending entries with one
//! edit. [`layout`] has the bytes of the records, [`records`] finds and changes them, and [`stream`] gives them their
//! meaning for the commands.
//!
//! ```text
//!   XADD ──> entry ──XREADGROUP──> pending for one consumer ──XACK──> no longer pending
//!                                      └──XCLAIM──> pending for another consumer
//! ```
//!
//! # Invariants
//! - The last id is stored, so ids grow whatever a clock says.
//! - The edit that moves a group past an entry also makes it pending, unless the reader passed `NOACK`.
//! - Each pending entry has one consumer, and is listed under both that consumer and its group.

mod id;

mod layout;

mod records;

mod stream;

mod command;

mod entries;

mod trim;

mod groups;

mod read;

mod delivery;

mod pending;

mod claim;

mod info;

mod lag;

mod elements;

pub(super) use self::command::StreamCommand;
pub use self::elements::{EntryId, InvalidStream, StreamDecoder, StreamElement, StreamEncoder};
pub(super) use self::groups::GroupChange;
pub use self::read::StreamRead;
