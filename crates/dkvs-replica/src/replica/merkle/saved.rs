//! Keeps the Merkle leaves on the disk, so that no start has to read all records.
//!
//! A *checkpoint* has all leaves. Each commit adds its *deltas*: what it XORs into which leaf. They are part of its
//! batch, so a crash keeps or loses them together with the records. A new checkpoint makes the earlier deltas obsolete.
//!
//! ```text
//!   KEY                       VALUE
//!   meta/"leaves"             the checkpoint: u8 layout version, 3 | for each leaf that is not zero: u16 partition,
//!                             16 bytes | u32 CRC-32 of all before
//!   meta/"leaves/" u32 N      the Nth block of deltas, each u16 partition, 16 bytes. Zeros make the leaf unknown
//!   meta/"leaves-head"        a note: the number of blocks, a hash of the checkpoint and of them, the latest deltas
//! ```
//! The names for the registers' tree begin with `register-leaves`. A checkpoint with layout version 4 has only the
//! leaves before the first unknown one, whose partition, a u16, follows the version.
//!
//! The *head* holds the latest deltas until they fill a block, so most commits write only the head. Later blocks
//! overwrite those of an earlier checkpoint, and the hash tells them apart. If anything is missing or corrupt, all
//! leaves are unknown, because a rebuild is always safe.

use bytes::Bytes;
use dkvs_core::merkle::{EntryHash, Leaves};
use dkvs_core::ring::position::Partition;
use dkvs_proto::{record, wire};
use dkvs_storage::{Batch, Contents, Keyspace, StoreError};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::LeafChange;
use crate::disk::note::{self, read_note};
use crate::disk::partition_at;
use crate::disk::scan::or_corrupt;
use crate::kind::RecordKind;

const LAYOUT_VERSION: u8 = 3;
const PARTIAL_LAYOUT_VERSION: u8 = 4;

/// The bytes of a leaf or a delta, with its partition.
const LEAF_LEN: usize = 18;

/// The deltas in the head are moved to a block once they reach this length.
const BLOCK_LEN_MIN: usize = 256;

/// A checkpoint is due once the deltas are this many times as long as the last checkpoint, and at least
/// `DELTAS_LEN_MIN` bytes.
const DELTAS_PER_CHECKPOINT: usize = 4;
const DELTAS_LEN_MIN: usize = 256 << 10;

/// The leaves that were found on disk at startup.
pub(crate) struct SavedLeaves {
    pub(super) leaves: Leaves,
    pub(super) journal: Journal,
    /// Whether deltas were saved. Up to format 10 there are none, so the checkpoint is right only after a clean stop.
    pub(super) has_deltas: bool,
}

/// Writes the checkpoints and deltas of one tree.
#[derive(Debug)]
pub(super) struct Journal {
    kind: RecordKind,
    head_name: Bytes,
    head: JournalHead,
    checkpoint_len: usize,
    blocks_len: usize,
    /// Whether the checkpoint lacks leaves.
    pub(super) is_partial: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct JournalHead {
    blocks: u32,
    hash: u64,
    #[serde(with = "wire::bytes")]
    deltas: Bytes,
}

/// The name of the checkpoint.
pub fn checkpoint_name(kind: RecordKind) -> Bytes {
    Bytes::from_static(kind.schema().leaves_note())
}

impl SavedLeaves {
    /// Reads the checkpoint and replays its deltas. `None` if any part is missing or corrupt.
    pub(crate) fn read(contents: &dyn Contents, kind: RecordKind) -> Result<Option<Self>, StoreError> {
        Ok(or_corrupt(Self::read_parts(contents, kind))?.ok().flatten())
    }

    fn read_parts(contents: &dyn Contents, kind: RecordKind) -> Result<Option<Self>, StoreError> {
        let Some(checkpoint) = contents.get(Keyspace::Meta, &checkpoint_name(kind))? else { return Ok(None) };
        let Some(mut leaves) = decode(&checkpoint) else { return Ok(None) };
        let mut journal = Journal::after(kind, &checkpoint);
        let Some(head) = read_note(contents, &journal.head_name, Some::<JournalHead>)? else {
            return Ok(Some(Self { leaves, journal, has_deltas: false }));
        };
        for _ in 0..head.blocks {
            let Some(block) = contents.get(Keyspace::Meta, &journal.next_block_name())? else {
                return Ok(None);
            };
            replay(&mut leaves, &block);
            journal.count_block(&block);
        }
        if journal.head.hash != head.hash {
            return Ok(None);
        }
        replay(&mut leaves, &head.deltas);
        Ok(Some(Self { leaves, journal: Journal { head, ..journal }, has_deltas: true }))
    }
}

impl Journal {
    /// Starts a new journal with a checkpoint of the leaves before `end`, or of all leaves.
    pub(super) fn begin(
        kind: RecordKind,
        leaves: &Leaves,
        end: Option<Partition>,
        batch: &mut Batch,
    ) -> Self {
        let checkpoint = encode(leaves, end);
        let journal = Self::after(kind, &checkpoint);
        batch.put(Keyspace::Meta, checkpoint_name(kind), checkpoint);
        journal.stage_head(batch);
        journal
    }

    fn after(kind: RecordKind, checkpoint: &[u8]) -> Self {
        Self {
            kind,
            head_name: [kind.schema().leaves_note(), b"-head"].concat().into(),
            head: JournalHead { hash: xxh3_64(checkpoint), ..JournalHead::default() },
            checkpoint_len: checkpoint.len(),
            blocks_len: 0,
            is_partial: checkpoint.first() == Some(&PARTIAL_LAYOUT_VERSION),
        }
    }

    pub(super) fn is_checkpoint_due(&self) -> bool {
        self.blocks_len >= DELTAS_LEN_MIN.max(DELTAS_PER_CHECKPOINT * self.checkpoint_len)
    }

    /// Adds the deltas of a commit to its batch.
    pub(super) fn stage(&mut self, changes: &[LeafChange], batch: &mut Batch) {
        if changes.is_empty() {
            return;
        }
        let mut deltas = Vec::with_capacity(self.head.deltas.len() + LEAF_LEN * changes.len());
        deltas.extend_from_slice(&self.head.deltas);
        // The keys of a bulk operation are sorted, so many of them share a delta.
        for changes in changes.chunk_by(|a, b| partition_at(&a.storage_key) == partition_at(&b.storage_key)) {
            let sum = changes.iter().try_fold(EntryHash::ZERO, |sum, leaf| Some(sum ^ leaf.change?));
            // A delta of zero marks a leaf as unknown, so changes that cancel out must not be written.
            if sum != Some(EntryHash::ZERO) {
                push_leaf(&mut deltas, partition_at(&changes[0].storage_key), sum.unwrap_or(EntryHash::ZERO));
            }
        }
        self.head.deltas = deltas.into();
        if self.head.deltas.len() >= BLOCK_LEN_MIN {
            let block = std::mem::take(&mut self.head.deltas);
            batch.put(Keyspace::Meta, self.next_block_name(), block.clone());
            self.count_block(&block);
        }
        self.stage_head(batch);
    }

    pub(super) fn stage_head(&self, batch: &mut Batch) {
        batch.put(Keyspace::Meta, self.head_name.clone(), note::encode(&self.head));
    }

    fn next_block_name(&self) -> Bytes {
        [self.kind.schema().leaves_note(), b"/", &self.head.blocks.to_be_bytes()].concat().into()
    }

    fn count_block(&mut self, block: &[u8]) {
        self.head.blocks += 1;
        self.head.hash = xxh3_64_with_seed(block, self.head.hash);
        self.blocks_len += block.len();
    }
}

fn replay(leaves: &mut Leaves, deltas: &[u8]) {
    for (partition, delta) in leaves_in(deltas) {
        if delta == EntryHash::ZERO {
            leaves.set(partition, None);
        } else {
            leaves.add(partition, delta);
        }
    }
}

/// Encodes the leaves before `end`, or all.
fn encode(leaves: &Leaves, end: Option<Partition>) -> Vec<u8> {
    let mut bytes = match end {
        None => vec![LAYOUT_VERSION],
        Some(end) => [&[PARTIAL_LAYOUT_VERSION][..], &end.number().to_be_bytes()].concat(),
    };
    for (partition, sum) in
        leaves.non_zero().take_while(|&(partition, _)| end.is_none_or(|end| partition < end))
    {
        push_leaf(&mut bytes, partition, sum);
    }
    record::seal(&mut bytes, 0);
    bytes
}

/// Decodes a checkpoint; `None` if it is corrupt.
fn decode(checkpoint: &Bytes) -> Option<Leaves> {
    let mut leaves = Leaves::empty();
    let kept = match record::checked(checkpoint).ok()? {
        [LAYOUT_VERSION, kept @ ..] => kept,
        [PARTIAL_LAYOUT_VERSION, high, low, kept @ ..] => {
            for partition in u16::from_be_bytes([*high, *low])..=u16::MAX {
                leaves.set(Partition::new(partition), None);
            }
            kept
        }
        _ => return None,
    };
    for (partition, sum) in leaves_in(kept) {
        leaves.set(partition, Some(sum));
    }
    kept.len().is_multiple_of(LEAF_LEN).then_some(leaves)
}

fn push_leaf(bytes: &mut Vec<u8>, partition: Partition, hash: EntryHash) {
    bytes.extend_from_slice(&partition.number().to_be_bytes());
    bytes.extend_from_slice(hash.as_bytes());
}

fn leaves_in(bytes: &[u8]) -> impl Iterator<Item = (Partition, EntryHash)> {
    let (leaves, _) = bytes.as_chunks::<LEAF_LEN>();
    let read = |&[high, low, hash @ ..]: &[u8; LEAF_LEN]| {
        (Partition::new(u16::from_be_bytes([high, low])), EntryHash::from_bytes(hash))
    };
    leaves.iter().map(read)
}
