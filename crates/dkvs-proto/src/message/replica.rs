//! Requests between servers, to carry out clients' requests and to keep copies equal. All of them are
//! idempotent: to merge a record twice is the same as to merge it once.

use bytes::Bytes;
use dkvs_core::causal::version::Dot;
use dkvs_core::membership::paxos::Ballot;
use dkvs_core::membership::view::DiskId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::reap::{ForgetStep, ReapKey};
use super::repair::{Compare, RepairAnswer};
use super::view::{Standing, ViewReport, VoteAnswer};
use super::{Durability, Refusal};
use crate::wire;

/// A request of one server of the ring to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRequest {
    /// The ring that the sender is on.
    pub ring: RingId,
    /// The sender.
    pub from: ServerIndex,
    /// The receiver. Another server may have taken over its address since, and must refuse.
    pub to: ServerIndex,
    /// The request itself.
    pub ask: Ask,
}

/// A request to another server. Records travel in the layout of [`crate::record`], as they are stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Merge this record into yours and make it durable.
    Merge {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
        /// The sender's whole record.
        #[serde(with = "wire::bytes")]
        record: Bytes,
        /// How durable it has to be before it is acknowledged, at least.
        durability: Durability,
        /// Why.
        cause: Cause,
    },
    /// Send your record, unless it is the one I have.
    Fetch {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
        /// Fingerprint of the sender's own copy; [`EntryHash::ZERO`] when it has none.
        known: EntryHash,
    },
    /// Are you there? Asked of servers that have not been heard from lately.
    Ping,
    /// Stand in for an owner: keep this record for it as a hint, durably, and deliver it when the owner
    /// answers. The hint counts toward the put's quorum, so it is never dropped.
    MergeHint {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
        /// The sender's whole record.
        #[serde(with = "wire::bytes")]
        record: Bytes,
        /// The owner.
        owner: ServerIndex,
        /// How durable the hint has to be before it is acknowledged, at least.
        durability: Durability,
        /// Why.
        cause: Cause,
    },
    /// Stand in for an owner: send the merge of all hints that you keep for this key.
    FetchHints {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
    },
    /// Compare your records with mine.
    Repair(Compare),
    /// Take a step towards forgetting tombstones.
    Reap {
        /// The number of the sender's round. It starts at a random number and counts up.
        round: u64,
        /// The step.
        step: ForgetStep,
        /// The keys, and the fingerprint of the sender's copy of each: tombstones, and nothing else.
        #[serde(with = "wire::list")]
        keys: Vec<ReapKey>,
    },
    /// Merge these records into yours and make them durable: the same as a `Merge` of each.
    MergeMany {
        /// The records.
        #[serde(with = "wire::list")]
        entries: Vec<Entry>,
        /// How durable they have to be before they are acknowledged, at least.
        durability: Durability,
        /// Why.
        cause: Cause,
    },
    /// Send your records of these keys, or of the first ones if they are long.
    FetchMany(#[serde(with = "wire::keys")] Vec<Bytes>),
    /// Which view are you in? Also asked of servers on another ring.
    View {
        /// The epoch of the sender's view. If yours is older, ask the sender.
        epoch: u64,
        /// The sender's name.
        #[serde(with = "wire::text")]
        name: String,
    },
    /// This is the view now. You are in it, if your disk is empty and the view names it.
    Join(Box<ViewReport>),
    /// Vote on the next view.
    Vote {
        /// The attempt.
        ballot: Ballot,
        /// The view to accept. Without one, promise to take no older ballot.
        view: Option<Box<ViewReport>>,
    },
    /// Your disk takes part in forgetting once more. Count it.
    Count,
    /// Write down how often these disks have taken part.
    Counts(#[serde(with = "wire::list")] Vec<(DiskId, u64)>),
    /// How often has this disk taken part, as far as you know? Servers answer it before they take other requests.
    CountOf(DiskId),
    /// The same as `MergeMany`, for keys with more copies than the cluster's number.
    MergeExtra {
        /// The records.
        #[serde(with = "wire::list")]
        entries: Vec<Entry>,
        /// How durable they have to be before they are acknowledged, at least.
        durability: Durability,
        /// Why.
        cause: Cause,
        /// The number of copies. Keep it with each record.
        copies: u16,
    },
}

impl Ask {
    /// Whether a server on another ring answers it too. So servers find out which of them is behind.
    #[must_use]
    pub fn is_for_any_ring(&self) -> bool {
        matches!(self, Self::View { .. } | Self::Join(_) | Self::CountOf(_))
    }
}

/// A key and its record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The key.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The whole record.
    #[serde(with = "wire::bytes")]
    pub record: Bytes,
}

/// Why a record is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A client puts a value. An owner with too little space on its disk refuses.
    Put,
    /// A client deletes, or servers make their copies equal. The last space on a disk is reserved for this.
    Background,
}

/// The answer of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaAnswer {
    /// The record is merged and durable, in the server's own record or in a hint.
    Merged {
        /// The events that the server knew and the sent record did not, if there were values among them: see
        /// [`Record::missed_by`](dkvs_core::causal::record::Record::missed_by). Those of all records together, if there
        /// were several.
        #[serde(with = "wire::list")]
        missed: Vec<Dot>,
    },
    /// The record is the one you have.
    Same,
    /// The record, or the merge of all hints of the key. No bytes stand for a key that is unknown here.
    Record(#[serde(with = "wire::bytes")] Bytes),
    /// Nothing was done.
    Refused(Refusal),
    /// To a ping.
    Alive,
    /// To a comparison.
    Repair(RepairAnswer),
    /// The places of the keys that passed the step.
    Reap(#[serde(with = "wire::list")] Vec<u32>),
    /// The server has lost its record to damage. This was written since.
    Incomplete(#[serde(with = "wire::bytes")] Bytes),
    /// The records of the first keys that were asked for, one at least. Keys without a whole record here are left
    /// out.
    Many {
        /// The records.
        #[serde(with = "wire::list")]
        entries: Vec<Entry>,
        /// How many of the keys this answers.
        keys: u32,
    },
    /// The server's view, and its part in it.
    View(Box<Standing>),
    /// Its vote.
    Vote(VoteAnswer),
    /// How often a disk has taken part in forgetting.
    Count {
        /// The disk.
        disk: DiskId,
        /// The number.
        count: u64,
    },
}
