//! All that transactions need from the front end above them, which alone knows its clients and its peers.

use std::any::Any;
use std::sync::Arc;

use dkvs_commands::transaction::Note;
use dkvs_core::ring::servers::ServerName;
use dkvs_proto::page::PageId;
use futures::future::BoxFuture;

use crate::jobs::Transaction;
use crate::tracked::Tracked;

/// The calls from transactions to their front end. `db` is the database of the transactions' register.
pub trait Hooks: Send + Sync {
    /// Whether clients cache keys of the database, so that a batch must note its writes.
    fn has_tracked_keys(&self, db: u8) -> bool;

    /// Tells that a batch with these notes is about to be committed.
    fn before_commit(&self, db: u8, notes: Notes<'_>);

    /// Tells that this commit has failed, or that its outcome is unknown.
    fn after_failed_commit(&self, db: u8, notes: Notes<'_>);

    /// Acts on the notes of a batch, before any of its clients gets a reply.
    fn announce<'a>(&'a self, db: u8, notes: Notes<'a>, status: CommitStatus) -> BoxFuture<'a, ()>;

    /// Counts the keys that a purge has evicted.
    fn count_evicted(&self, keys: u64);

    /// The first of these servers whose front end takes clients, unless this front end comes before it.
    fn first_among(&self, servers: &mut dyn Iterator<Item = &ServerName>) -> Option<ServerName>;
}

/// How much of a batch has taken effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CommitStatus {
    /// All of it has taken effect.
    Decided,
    /// The batch's reads get their replies, but its deletions of expired keys were refused.
    OnlyReads,
    /// The batch's commit may take effect now, later or never.
    Unknown,
}

/// The keyspace events of a batch, and its reads and writes of keys that clients cache.
#[derive(Clone, Copy)]
pub struct Notes<'a> {
    /// The notes in their order. They name a transaction by its index in the batch.
    pub all: &'a [Note],
    /// Set if the notes have all writes of the commit, and it leaves some keys.
    pub roots: Option<Roots>,
    pub(crate) transactions: &'a [Arc<Transaction>],
}

/// The roots of a bundle's tree around one commit. No two commits make the same root.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Roots {
    /// `None` for an empty bundle.
    pub before: Option<PageId>,
    /// The root that the commit makes.
    pub after: PageId,
}

impl<'a> Notes<'a> {
    /// The command that came with the transaction at `index`, if its client has tracking.
    pub fn tracked<T: Tracked>(self, index: usize) -> Option<&'a T> {
        let tracked: &dyn Any = self.transactions[index].tracked.as_deref()?;
        tracked.downcast_ref()
    }
}
