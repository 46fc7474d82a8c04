//! The kinds of records that servers replicate: quorum keys and registers.
//!
//! The Merkle tree, the scrub (a background scan for corruption), the offline check, cleanup, listings, the cache and
//! the count of live bytes treat all kinds alike. What they need to know about a kind is in its [`Schema`]. A new kind
//! has to touch these files:
//!
//! | file | what it gets |
//! |---|---|
//! | `storage/lib.rs`, `storage/engine/tree.rs` | a keyspace and its trees, which makes a new format |
//! | this file, and a new one beside it | a variant of [`RecordKind`], its entry in `ALL`, and its schema |
//! | a folder beside `replica/replica/registers/` | its state, around a `KindState`, and the code that changes it |
//! | `replica/replica/kinds.rs` | an arm in each `match`, which leads to the kind's state |
//! | `replica/replica/mod.rs`, `replica/replica/group_commit/task.rs` | calls that open, commit and close that state |
//! | `replica/check/` | its keyspaces, counts and findings |
//! | `cluster/shared/kind.rs` | an arm in each `match`, by which anti-entropy and membership changes take it up |
//! | `proto/message/`, `cluster/dispatch/`, `cluster/server/parts.rs` | its messages, and its own background tasks |
//!
//! Each kind has its own code for changing entries, because the ways in which copies merge differ too much for one
//! trait. The same holds for what clients see of a kind: requests, watches, exports and backups.

mod quorum_key;

mod register;

use std::ops::Index;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::EntryHash;
use dkvs_proto::message::run::RunContent;
use dkvs_storage::{Contents, Keyspace, ScanLimit, StoreError};

use crate::check::report::Report;
use crate::disk::scan::{self, Corrupt, EntryPage};

/// A kind of record. Each has its own keyspace, cache and Merkle tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKind {
    /// A key whose copies merge by their version vectors. Items and CRDTs are quorum keys too.
    QuorumKey,
    /// A linearizable key, whose states Paxos decides.
    Register,
}

/// One value for each [`RecordKind`].
#[derive(Clone, Debug, Default)]
pub struct PerKind<T>([T; RecordKind::ALL.len()]);

/// How the entries of one kind are stored.
///
/// An *outline* is the part of an entry that determines its state. It leaves out a long value, so that scans need not
/// read that.
pub(crate) trait Schema: Sync {
    /// The name under which this kind's Merkle leaves are saved.
    fn leaves_note(&self) -> &'static [u8];

    /// Whether a copy crosses to another datacenter only once, and is forwarded to the other owners there. If not,
    /// anti-entropy treats peers in other datacenters like local ones.
    fn is_relayed(&self) -> bool;

    /// The storage key of `key`: its partition, then the key itself.
    fn storage_key(&self, key: &[u8]) -> Bytes;

    /// Checks an entry that was read from the disk.
    fn verify(&self, entry: &Bytes) -> Result<(), Corrupt>;

    /// Whether a cached entry is a placeholder for one that could not be read.
    fn is_placeholder(&self, cached: &Bytes) -> bool;

    /// Makes the outline from the first bytes of an entry; `None` if it needs the whole entry.
    fn outline(&self, head: &[u8]) -> Option<Bytes>;

    /// The entry's digest for the Merkle tree; `None` if the entry is corrupt.
    fn digest(&self, storage_key: &[u8], outline: &Bytes) -> Option<Digest>;

    /// The number of copies that a request has asked for, if that is more than N; otherwise 0.
    fn copies(&self, outline: &Bytes) -> u16;

    /// The database that an entry belongs to.
    fn database(&self, storage_key: &[u8]) -> usize;

    /// The bytes of a verified entry that count against the budget of eviction; 0 for a tombstone.
    fn live_len(&self, entry: &Bytes) -> usize;

    /// Like [`Schema::live_len`], but for an entry of which a scan has read the first bytes. It reads no long strings.
    fn scanned_live_len(
        &self,
        contents: &dyn Contents,
        storage_key: &[u8],
        scanned: &dkvs_storage::Head,
    ) -> Result<usize, StoreError>;

    /// What a listing says about the entry.
    fn listed(&self, storage_key: &[u8], outline: &Bytes, times: ListingTimes) -> ListedAs;

    /// The content that a read would return for a whole entry that is [listed](Schema::listed) with a digest. `None` if
    /// the client has to read the key separately.
    fn content(&self, entry: &Bytes, now: WallMs) -> Option<RunContent>;

    /// Checks an entry, and that its index says when it is due: to expire, or to be collected. Values that expired
    /// before `long_ago` have expired on every server.
    fn scrub(
        &self,
        contents: &dyn Contents,
        storage_key: &[u8],
        entry: Bytes,
        long_ago: WallMs,
    ) -> Result<Scrubbed, StoreError>;

    /// Counts an entry in the offline check, or reports what is wrong with it.
    fn check(&self, contents: &dyn Contents, storage_key: &Bytes, entry: Bytes, report: &mut Report<'_>);
}

/// An entry's share of its Merkle leaf.
pub(crate) struct Digest {
    pub(crate) hash: EntryHash,
    /// Corruption has lost part of the entry. Its hash then matches no peer's.
    pub(crate) is_incomplete: bool,
}

#[derive(Clone, Copy)]
pub(crate) struct ListingTimes {
    pub(crate) now: WallMs,
    /// No proposer would keep a register that expires before this time.
    pub(crate) expired_before: WallMs,
}

pub(crate) enum ListedAs {
    /// The key has no value, and is left out.
    Absent,
    /// A client treats the key as present if its owners list the same digest.
    Digest(EntryHash),
    /// Only a read of the key can tell whether it has a value.
    Uncertain,
    Corrupt,
}

/// What the scrub has to do about an entry.
pub(crate) enum Scrubbed {
    Nothing,
    /// Write the entry again from the cache, or else have the other owners repair it.
    Repair,
    /// Drop the entry's expired values, and add its tombstones to their index.
    Reclaim,
    /// Have a *sweep*, the garbage collection of a large collection, verify the entry's pages, which have about this
    /// many bytes.
    Sweep(usize),
}

impl RecordKind {
    /// In the order in which scans visit them. The scrub stores a position in this list, so new kinds go last.
    pub const ALL: [Self; 2] = [Self::QuorumKey, Self::Register];

    pub(crate) fn schema(self) -> &'static dyn Schema {
        match self {
            Self::QuorumKey => &quorum_key::QuorumKeySchema,
            Self::Register => &register::RegisterSchema,
        }
    }

    /// The keyspace that holds this kind's entries.
    pub(crate) fn keyspace(self) -> Keyspace {
        match self {
            Self::QuorumKey => Keyspace::Records,
            Self::Register => Keyspace::Registers,
        }
    }

    /// Reads a page of outlines, in storage key order.
    pub(crate) fn outlines(
        self,
        contents: &dyn Contents,
        after: &[u8],
        limit: ScanLimit,
    ) -> Result<EntryPage, StoreError> {
        scan::shortened(contents, self.keyspace(), Some(after), limit, &|head| self.schema().outline(head))
    }
}

impl<T> PerKind<T> {
    /// Makes the values in the order of [`RecordKind::ALL`].
    pub fn new(value_for: impl FnMut(RecordKind) -> T) -> Self {
        Self(RecordKind::ALL.map(value_for))
    }
}

impl<T> Index<RecordKind> for PerKind<T> {
    type Output = T;

    fn index(&self, kind: RecordKind) -> &T {
        &self.0[kind as usize]
    }
}
