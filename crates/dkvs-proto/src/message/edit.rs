//! Messages for edits: commands on a counter or a collection that merges.

use bytes::Bytes;
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::ring::RingId;
use serde::{Deserialize, Serialize};

use super::Durability;
use crate::wire;

/// Most commands in an edit.
pub const COMMANDS_MAX: usize = 256;

/// Commands for one quorum key, which an owner runs atomically. An edit is never forwarded, and never sloppy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The ring the client knows.
    pub ring: RingId,
    /// The key, 1..=32,768 bytes.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The commands, in the same encoding as commands on registers.
    #[serde(with = "wire::keys")]
    pub commands: Vec<Bytes>,
    /// Whether the commands after a failed one are skipped. Their replies are then that command's error.
    pub stops_at_error: bool,
    /// The number of copies.
    pub n: u16,
    /// Owners that must be read before the commands run.
    pub r: u16,
    /// Owners that must hold the result before the answer.
    pub w: u16,
    /// The scope of R and W, on a ring with datacenters.
    pub scoped: Option<Scoped>,
    /// The minimum durability at each owner before it acknowledges.
    pub durability: Durability,
    /// How long the coordinator may take, in milliseconds.
    pub timeout_ms: u32,
}

/// An edit that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditDone {
    /// The encoded reply to each command.
    #[serde(with = "wire::keys")]
    pub replies: Vec<Bytes>,
    /// How many owners had acknowledged the edit when the answer was sent.
    pub acked: u16,
}
