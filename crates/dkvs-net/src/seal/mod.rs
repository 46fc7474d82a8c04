//! Sealed (encrypted and authenticated) traffic: outsiders cannot read, alter, replay or forge it.
//!
//! ```text
//!   caller                                     server
//!     │ ── hello: credential's name, new key ──> │   no reply without a valid credential
//!     │ <──────── answer: new key, its clock ─── │   the channel is half open
//!     │ ── sealed: requests ───────────────────> │   the address is proved: the channel is open
//!     │ <───────────────────── sealed: answers ─ │
//! ```
//! One [`handshake`] makes a **channel**: two [keys](key), one for each direction. The first sealed datagram proves
//! that the caller received the answer, and so owns its address. The handshake also exchanges both sides' *sessions*,
//! the random ids of their processes, and their lease clocks ([`crate::rpc::lease`]).
//!
//! A channel lives for a minute at most, so a datagram delayed for longer is never accepted. A caller rekeys after half
//! that time, and the old channel keeps working meanwhile.
//!
//! Nothing here owns a socket, a clock or a source of randomness. Time is an argument, and the port gives
//! [`channels::Channels`] its generator.

pub(crate) mod key;

mod window;

pub(crate) mod stream;

pub(crate) mod handshake;

mod simulated;

mod direction;

pub(crate) mod channels;

#[cfg(test)]
mod tests;
