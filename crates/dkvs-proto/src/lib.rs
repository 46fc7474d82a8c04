//! The messages of DKVS, and its wire and record formats.
//!
//! ```text
//!   Request / Answer ──codec──> body ──frame──> kind, id, length, body ──UDP──> several frames in a datagram
//!                                                                      └─TCP──> many frames on a connection
//! ```
//!
//! - [`message`] has the client, replica and admin messages. They are closed enums, so a new message does not compile
//!   until every `match` handles it.
//! - [`frame`] and [`datagram`] are laid out by hand, and depend on no serialisation library.
//! - [`codec`] turns the enums into bodies and back. It is the only module that names `bincode`.
//! - [`record`], [`register`], [`page`] and [`context`] have their own formats, because disks and clients store them.
//!
//! Decoders treat all input as untrusted. They never panic, and allocate at most a small multiple of the input's size.
//!
//! docs/internals/protocol.md specifies the bytes, with test vectors. This crate does not know how messages are
//! handled.

/// The newest protocol that this release speaks. Adding a message that older servers do not know raises this number.
/// Such a message is not sent until [the view](message::view::ViewReport::protocol) has reached it.
pub const PROTOCOL: u16 = dkvs_core::membership::features::CHANNEL_SCOPES_PROTOCOL;

pub mod limits;

pub mod message;

pub mod frame;

pub mod datagram;

pub mod codec;

pub mod record;

pub mod context;

pub mod register;

pub mod page;

mod twins;
pub mod wire;

mod dot;
mod part;
mod read;
