//! Links: one connection to a server that many calls share (multiplexing).
//!
//! A message that does not fit a datagram costs one round trip on a link, and the messages of a tick share a system
//! call. TCP adds congestion control, which long messages need. Short messages stay on UDP, so they never wait behind
//! long ones. A *probe* is a datagram without a body, which asks whether the server is still up.
//!
//! ```text
//!   caller                               server
//!     long requests ───── link ─────────>  deduplicated and admitted like those of datagrams
//!     <────────────────── link ─────────   their answers, and long answers to datagrams
//!     probes ──────────── UDP ──────────>  signs of life; they extend leases
//! ```
//! A link is an optimization, and no call depends on it. Without one, or if it breaks, a call takes a connection of its
//! own ([`crate::tcp`]), with the same id.
//!
//! A [local] link reaches a server of the same process. It carries all messages, and neither encodes nor encrypts them.
//!
//! The two ends are in [`crate::rpc`]. Beneath them, [`queue`] orders the messages, and [`wire`] lays them out on TCP.

pub(crate) mod local;
pub(crate) mod queue;
pub(crate) mod wire;
