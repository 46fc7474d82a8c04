//! Replication between datacenters (DeCandia et al. 2007, §4.6). The link is slow, and is paid by the byte.
//!
//! ```text
//!   client ── put ──> eu-1 ──> eu-2, eu-3        OK after two of these
//!                       └───── once ─────> us-2 ──> us-1, us-3        after the answer, or from a hint
//! ```
//! - [`crate::requests::coordinator::outbox`] sends a put to the datacenters outside its scope, and never delays it.
//! - [`crate::requests::coordinator::relay`] spreads what has crossed to the other owners of its datacenter.
//! - [`crate::background::hinted_handoff`] delivers the hints for another datacenter in batches, through a relay too.
//! - [`stagger`] keeps pairs of anti-entropy from carrying the same record across.
//! - [`lag`] tells how far another datacenter may be behind.
//! - [`crate::membership::rollback_detection`] lets a started server send nothing across until a far one has confirmed
//!   its disk.
//!
//! Placement is in [`dkvs_core::ring::datacenters`], and quorums are in [`dkvs_core::quorum::scope`]. Registers know no
//! relays: their proposers talk to each owner.

pub(crate) mod stagger;

pub(crate) mod lag;
