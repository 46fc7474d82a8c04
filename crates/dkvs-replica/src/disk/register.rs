//! Registers on disk.
//!
//! ```text
//!   KEYSPACE        KEY                                            VALUE
//!   registers/      partition, database, key                   ->  the state, as in `dkvs_proto::register`
//!   registers-due/  u8 reason, u64 time, the storage key above ->  empty, or a u16 for a corrupt state
//!   meta/"acceptor"                                            ->  a note: promises, vote counters and totals
//! ```
//! `registers-due/` is the *index* of the registers that need background work, and a *note* is an item of server
//! metadata. All three change in one commit.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::membership::view::DiskId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::acceptor::Highest;
use dkvs_core::register::{Ballot, Round, partition_of};
use dkvs_proto::register::Head;
use dkvs_storage::{Batch, Contents, Keyspace, StoreError};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::note::{self, read_note};

const NOTE: &[u8] = b"acceptor";

/// Bytes before the storage key in an entry of the index.
pub(crate) const DUE_LEN: usize = 1 + size_of::<WallMs>();

/// The storage key of the register with this name.
pub fn storage_key_of(name: &[u8]) -> Bytes {
    super::storage_key_in(partition_of(name), name)
}

/// The digest of a state, for the Merkle tree. A ballot names one state, and clients cannot choose it.
pub(crate) fn digest(storage_key: &[u8], head: Option<Head>) -> EntryHash {
    let Some(Head { ballot: Ballot { round: Round { number, random }, step }, .. }) = head else {
        return EntryHash::ZERO;
    };
    let ballot = [number, random, step].map(u64::to_be_bytes);
    EntryHash::from_bytes(xxh3_128_with_seed(ballot.as_flattened(), xxh3_64(storage_key)).to_be_bytes())
}

/// Why a register needs a background proposal, although no client uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// The register's state was lost to corruption.
    Damaged = 0,
    /// The register's value expires. The time is the expiry.
    Expiring = 1,
    /// The register is a tombstone. The time is that of its last change.
    Deleted = 2,
}

impl Due {
    fn of(head: Head) -> Option<(Self, WallMs)> {
        match head {
            Head { is_damaged: true, .. } => Some((Self::Damaged, 0)),
            Head { kind: None, time, .. } => Some((Self::Deleted, time / 1_000)),
            Head { expires, .. } => Some((Self::Expiring, expires?)),
        }
    }

    /// The key in the index. With an empty `storage_key` it is the scan position before all entries of this time.
    pub(crate) fn indexed(self, time: WallMs, storage_key: &[u8]) -> Bytes {
        [&[self as u8][..], &time.to_be_bytes(), storage_key].concat().into()
    }
}

/// A state's key in the index, if it has one.
pub(crate) fn indexed(storage_key: &[u8], head: Option<Head>) -> Option<Bytes> {
    head.and_then(Due::of).map(|(due, time)| due.indexed(time, storage_key))
}

/// What a server knows about the votes on its own disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trust {
    /// The disk has stayed in place since the other servers last confirmed its counter.
    #[default]
    Proven,
    /// The disk may be a copy, and not all other servers have confirmed its counter yet.
    Unproven,
    /// Votes are missing.
    Lost,
}

/// What an acceptor stores beside the states.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteNote {
    /// The promises.
    pub highest: Highest,
    /// The vote counter, which rises with each commit that has votes. A restored disk shows by a lower counter than
    /// other servers have received.
    pub counter: u64,
    /// The highest vote counters received from other disks.
    pub heard: Vec<(DiskId, u64)>,
    /// Whether the disk has all its votes.
    pub trust: Trust,
    /// The number of *recoveries* in the last view that was entered; `None` after the note was lost. In a recovery, an
    /// operator lets all servers vote despite a rollback or corruption.
    pub recoveries: Option<u16>,
    /// States with a value, tombstones, and the bytes of both.
    pub totals: [u64; 3],
}

impl VoteNote {
    /// Reads the note, if there is one.
    ///
    /// # Errors
    /// When it is corrupt, or the store fails.
    pub fn read(contents: &dyn Contents) -> Result<Option<Self>, StoreError> {
        read_note(contents, NOTE, Some)
    }

    pub(crate) fn stage(&self, batch: &mut Batch) {
        batch.put(Keyspace::Meta, Bytes::from_static(NOTE), note::encode(self));
    }
}
