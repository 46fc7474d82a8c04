//! Replication between datacenters (DeCandia et al. 2007, §4.6). The link is slow, and is paid by the byte.
//!
//! ```text
//!   client ── put ──> eu-1 ──> eu-2, eu-3        OK after two of these
//!                       └───── once ─────> us-2 ──> us-1, us-3        after the answer, or from a hint
//! ```
//! - [`crate::requests::coordinator::outbox`] sends a put to the datacenters for which it does not wait, and never
//!   delays the put.
//! - [`crate::requests::coordinator::relay`] passes records from another datacenter on to the other owners in its own.
//! - [`crate::background::hinted_handoff`] delivers the hints for another datacenter in batches, through a relay too.
//! - [`stagger`] keeps several anti-entropy pairs from sending the same record over the link.
//! - [`lag`] tracks how far another datacenter may be behind.
//! - [`crate::membership::rollback_detection`] keeps a restarted server from sending records to another datacenter
//!   until a server there has confirmed its disk.
//!
//! Placement is in [`dkvs_core::ring::datacenters`], and quorums are in [`dkvs_core::quorum::scope`]. Registers do not
//! use relays: their proposers contact each owner directly.

pub(crate) mod stagger;

pub(crate) mod lag;
