//! Requests between servers: replication, hints, anti-entropy, tombstone GC and membership. All may be retried safely.

use bytes::Bytes;
use dkvs_core::causal::version::Dot;
use dkvs_core::membership::paxos::Ballot;
use dkvs_core::membership::view::DiskId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use serde::{Deserialize, Serialize};

use super::reap::{ForgetStep, ReapKey};
use super::register::{RegisterAsk, VoteCount, Voted};
use super::repair::{Compare, RepairAnswer};
use super::view::{Standing, ViewReport, VoteAnswer};
use super::{Durability, Refusal};
use crate::page::Page;
use crate::twins::twins;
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

/// A request to another server. Records travel in their stored format, [`crate::record`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Ask {
    /// Conditional fetch: answered with `Same` if the digests match, or else with the record.
    Fetch {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
        /// Digest of the sender's copy; [`EntryHash::ZERO`] when it has none.
        known: EntryHash,
    },
    /// The failure detector's probe, sent to peers that have been quiet.
    Ping,
    /// Hinted handoff: store this record durably as a hint, and deliver it when the owner answers. The hint counts
    /// towards the put's quorum, so it is never dropped.
    MergeHint {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
        /// The sender's whole record.
        #[serde(with = "wire::bytes")]
        record: Bytes,
        /// The owner.
        owner: ServerIndex,
        /// The minimum durability before the acknowledgement.
        durability: Durability,
        /// Why the record is sent, which decides whether a nearly full disk refuses it.
        cause: Cause,
    },
    /// Sloppy read from a server that stands in for an owner: return the merge of all hints for this key.
    FetchHints {
        /// The key.
        #[serde(with = "wire::bytes")]
        key: Bytes,
    },
    /// A request in an anti-entropy exchange.
    Repair(Compare),
    /// A phase of tombstone GC.
    Reap {
        /// The number of the sender's *cycle*, one pass through all phases. It starts at a random number and counts up.
        cycle: u64,
        /// The phase.
        step: ForgetStep,
        /// The keys, each with the digest of the sender's record, which holds only tombstones.
        #[serde(with = "wire::list")]
        keys: Vec<ReapKey>,
    },
    /// Batch fetch. If the records are large, the answer covers only a prefix of the keys.
    FetchMany(#[serde(with = "wire::keys")] Vec<Bytes>),
    /// Asks for the receiver's view. Servers on another ring answer it too.
    View {
        /// The epoch of the sender's view. A receiver with an older view asks the sender for it.
        epoch: u64,
        /// The sender's name.
        #[serde(with = "wire::text")]
        name: String,
    },
    /// Offers the current view. The receiver joins if its disk is empty and the view names that disk.
    Join(Box<ViewReport>),
    /// A phase of Paxos on the next view.
    Vote {
        /// The proposer's ballot.
        ballot: Ballot,
        /// The view to accept; `None` asks for a promise.
        view: Option<Box<ViewReport>>,
    },
    /// Rollback detection: increment the receiver's counter of how often its disk has taken part in tombstone GC.
    Count,
    /// Rollback detection: persist the tombstone GC counters of these disks.
    Counts(#[serde(with = "wire::list")] Vec<(DiskId, u64)>),
    /// Rollback detection: return the counter known for this disk. A starting server answers it before it serves.
    CountOf(DiskId),
    /// A request about registers.
    Register(RegisterAsk),
    /// The servers that the sender does not see as up. The receiver pings those about which it disagrees.
    Suspects(#[serde(with = "wire::list")] Vec<ServerIndex>),
    /// Merge these records, and forward them to the other owners in the receiver's datacenter. The receiver is then
    /// called the *relay*.
    Relay {
        /// The records.
        #[serde(with = "wire::list")]
        entries: Vec<Entry>,
        /// The minimum durability before the acknowledgement.
        durability: Durability,
        /// Why the records are sent, which decides whether a nearly full disk refuses them.
        cause: Cause,
        /// The keys' N if that exceeds the cluster's; otherwise 0.
        copies: u16,
    },
    /// Asks how long ago the receiver was last *catching up*: receiving missed writes by hints or anti-entropy.
    /// Anti-entropy between datacenters waits for that to end.
    Quiet,
    /// Merge these records, and make them durable.
    Merge {
        /// The records.
        #[serde(with = "wire::list")]
        entries: Vec<DigestedEntry>,
        /// The minimum durability before the acknowledgement.
        durability: Durability,
        /// Why the records are sent, which decides whether a nearly full disk refuses them.
        cause: Cause,
        /// The keys' N if that exceeds the cluster's; otherwise 0.
        copies: u16,
    },
    /// The quorum read before edits: return the digests of these keys' newest records, committed or not.
    Digests(#[serde(with = "wire::keys")] Vec<Bytes>),
    /// Anti-entropy: merge this sorted run. Its records are in storage order, and mostly new to the receiver.
    MergeRun(#[serde(with = "wire::list")] Vec<DigestedEntry>),
    /// Like `Digests`, for the keys of a client's run of writes, but reads from the disk if necessary.
    DigestRun {
        /// The keys.
        #[serde(with = "wire::keys")]
        keys: Vec<Bytes>,
        /// Whether the run deletes them.
        removes: bool,
    },
    /// Like `MergeRun`, for the records of a client's run.
    ReplicateRun {
        /// The records.
        #[serde(with = "wire::list")]
        entries: Vec<DigestedEntry>,
        /// The minimum durability before the acknowledgement.
        durability: Durability,
        /// Why the records are sent, which decides whether a nearly full disk refuses them.
        cause: Cause,
    },
    /// Offers the sender's revoked names, and asks for the receiver's. Servers on another ring answer it too.
    Revoked(Revoked),
}

twins! {
    Ask,
    reads {
        0 (entry, durability, cause), (Entry, _, _) => Self::merge(vec![entry], durability, cause, 0),
        7 (Entries(entries), durability, cause), _ => Self::merge(entries, durability, cause, 0),
        15 (Entries(entries), durability, cause, copies), _ => Self::merge(entries, durability, cause, copies),
    }
}

#[derive(Deserialize)]
struct Entries(#[serde(with = "wire::list")] Vec<Entry>);

impl Ask {
    /// A merge of records whose digests the sender does not have at hand.
    #[must_use]
    pub fn merge(entries: Vec<Entry>, durability: Durability, cause: Cause, copies: u16) -> Self {
        Self::Merge {
            entries: entries.into_iter().map(DigestedEntry::from).collect(),
            durability,
            cause,
            copies,
        }
    }

    /// Whether a server on another ring answers this request too. That is how a server with a stale view catches up.
    #[must_use]
    pub fn is_for_any_ring(&self) -> bool {
        matches!(
            self,
            Self::View { .. }
                | Self::Join(_)
                | Self::Revoked(_)
                | Self::CountOf(_)
                | Self::Register(RegisterAsk::CountOf(_))
        )
    }
}

/// The names of the clients that a server knows to be revoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    /// The server's disk, which shows whether it is a member of the receiver's cluster.
    pub disk: DiskId,
    /// The names.
    #[serde(with = "wire::list")]
    pub names: Vec<RevokedName>,
}

/// The name of a revoked client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedName(#[serde(with = "wire::text")] pub String);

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

/// An [`Entry`] with the digest that its sender has stored. A receiver that stores the record unchanged need not hash
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestedEntry {
    /// The key.
    #[serde(with = "wire::bytes")]
    pub key: Bytes,
    /// The whole record.
    #[serde(with = "wire::bytes")]
    pub record: Bytes,
    /// [`EntryHash::of`] the key and the record, if the sender has that at hand.
    #[serde(with = "wire::digest")]
    pub digest: Option<EntryHash>,
}

impl From<Entry> for DigestedEntry {
    fn from(Entry { key, record }: Entry) -> Self {
        Self { key, record, digest: None }
    }
}

/// Why a record is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A client puts a value. An owner with too little space on its disk refuses.
    Put,
    /// A delete, or replica synchronisation. These may use the disk's reserved space.
    Background,
    /// Like `Background`, for hints and anti-entropy on a ring with datacenters.
    CatchUp,
}

/// The answer of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaAnswer {
    /// The record is merged and durable, in the server's own record or in a hint.
    Merged {
        /// The dots that the sent records missed, combined over a batch: see
        /// [`Record::missed_by`](dkvs_core::causal::record::Record::missed_by).
        #[serde(with = "wire::list")]
        missed: Vec<Dot>,
    },
    /// The digests match.
    Same,
    /// The record, or the merge of all hints for the key. Empty if the key is unknown.
    Record(#[serde(with = "wire::bytes")] Bytes),
    /// Nothing was done.
    Refused(Refusal),
    /// The answer to a ping.
    Alive,
    /// The answer to a request of anti-entropy.
    Repair(RepairAnswer),
    /// Indices of the keys that passed the phase of tombstone GC.
    Reap(#[serde(with = "wire::list")] Vec<u32>),
    /// The server lost its record to corruption. This holds only the writes since then.
    Incomplete(#[serde(with = "wire::bytes")] Bytes),
    /// The records for a non-empty prefix of the requested keys. Missing and incomplete records are left out.
    Many {
        /// The records.
        #[serde(with = "wire::list")]
        entries: Vec<Entry>,
        /// The length of that prefix.
        keys: u32,
    },
    /// The server's view, and its progress in it.
    View(Box<Standing>),
    /// The server's vote on the next view.
    Vote(VoteAnswer),
    /// A disk's tombstone GC counter or vote counter, for rollback detection.
    Count {
        /// The disk.
        disk: DiskId,
        /// The counter.
        count: u64,
    },
    /// An acceptor's votes on registers.
    Voted {
        /// The acceptor's vote counter, which includes these votes.
        count: VoteCount,
        /// The answer to each question.
        #[serde(with = "wire::list")]
        votes: Vec<Voted>,
    },
    /// The relay has the records, and is responsible for delivering them to the other owners in its datacenter.
    Relayed {
        /// The servers that have acknowledged all their records so far, the relay included.
        #[serde(with = "wire::list")]
        holders: Vec<ServerIndex>,
        /// The dots that the sent records missed, combined over all holders.
        #[serde(with = "wire::list")]
        missed: Vec<Dot>,
    },
    /// The answer to [`Ask::Quiet`]: the time since the server was last catching up, in milliseconds.
    Quiet(u32),
    /// Pages of a large collection.
    Pages(#[serde(with = "wire::list")] Vec<Page>),
    /// A digest for each key; `None` if its record is corrupt, or would have to come from the disk.
    Digests(#[serde(with = "wire::list")] Vec<Option<EntryHash>>),
    /// The answer to [`RegisterAsk::Holds`]: the indices of the digests that the server has not found.
    Lacks(#[serde(with = "wire::list")] Vec<u32>),
    /// The answer to [`Ask::Revoked`].
    Revoked(Revoked),
}
