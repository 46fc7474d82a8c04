//! Sealed datagrams: strangers can neither read, change, repeat nor invent them.
//!
//! ```text
//!   caller                                    server
//!     │ ── hello: credential's name, new key ──> │   a stranger hears nothing
//!     │ <──────── answer: new key, its clock ─── │   the channel is half open
//!     │ ── sealed: requests ───────────────────> │   the caller is at its address: the channel is open
//!     │ <────────────────────── sealed: answers ─│
//! ```
//! A **channel** is what one [`handshake`] makes: two [keys](key), one for each direction. The first datagram
//! that the server can open proves that the caller has received the answer, and so the caller's address. The
//! hello also tells the caller's session, and both sides their clocks ([`crate::rpc::lease`]).
//!
//! Channels live for a minute at most. A caller replaces a channel after half of that, and the old one works on
//! meanwhile. So a datagram that the network held back for longer is never taken.
//!
//! Nothing here has a socket, a clock or randomness of its own: time is an argument, and random numbers come
//! from a generator that the port gives to [`channels::Channels`].

pub(crate) mod key;

mod window;

pub(crate) mod stream;

pub(crate) mod handshake;

mod simulated;

mod direction;

pub(crate) mod channels;

#[cfg(test)]
mod tests;
