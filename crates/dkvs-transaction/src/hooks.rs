//! All that transactions need from the front end above them, which alone knows its clients and its peers.

use bytes::Bytes;
use dkvs_commands::transaction::Note;
use dkvs_core::ring::servers::ServerName;
use futures::future::BoxFuture;
use std::any::Any;
use std::sync::Arc;

use crate::jobs::Procedure;
use crate::tracked::Tracked;

/// The calls from transactions to their front end. `db` is the stored number of a bundle.
pub trait Hooks: Send + Sync {
    /// Whether clients of this front end cache keys of the bundle, so that it must learn of all writes.
    fn has_tracked_keys(&self, db: u8) -> bool;

    /// Updates the keys that clients cache. It is called before any reply that the notes belong to.
    fn track<'a>(&'a self, db: u8, notes: Notes<'a>) -> BoxFuture<'a, ()>;

    /// Tells that a command has its reply, although the keys that it has read are unknown.
    fn lose_reads(&self, command: &dyn Tracked);

    /// Publishes the keyspace events of a decided commit. `term_version` is the version with which the writer's term
    /// has begun, if there is one.
    fn publish_events<'a>(
        &'a self,
        db: u8,
        term_version: Option<u64>,
        notes: &'a [Note],
    ) -> BoxFuture<'a, ()>;

    /// Tells the subscribers of these events that they may have missed some.
    fn lose_events(&self, db: u8, notes: &[Note]);

    /// Counts the keys that a purge has evicted.
    fn count_evicted(&self, keys: u64);

    /// The first of these servers whose front end takes clients, unless this front end comes before it.
    fn first_among(&self, servers: &mut dyn Iterator<Item = &ServerName>) -> Option<ServerName>;

    /// The server through which other front ends reach this one. Empty if none does.
    fn own_name(&self) -> BoxFuture<'_, String>;

    /// Whether this program relays to writers, and may become one. Otherwise it commits by itself.
    fn takes_part(&self) -> bool;
}

/// Makes the decoder for a new link.
pub type NewDecoder<'a> = &'a dyn Fn() -> Box<dyn ProcedureDecoder>;

/// Undoes [`Procedure::encode`] at the writer.
pub trait ProcedureDecoder: Send {
    /// Keeps the source of a script, which later procedures name by its hash.
    fn add_script(&mut self, source: Bytes);

    /// Drops all those sources.
    fn forget_scripts(&mut self);

    /// `None` if the bytes are malformed.
    fn decode(&self, bytes: &[u8]) -> Option<Arc<dyn Procedure>>;
}

/// The reads and writes of keys that clients cache, in their order.
#[derive(Clone, Copy)]
pub struct Notes<'a> {
    /// The notes. Events among them mean nothing here.
    pub all: &'a [Note],
    pub(crate) find: &'a (dyn Fn(u64) -> Option<&'a dyn Tracked> + Sync),
}

impl<'a> Notes<'a> {
    /// Says that any key may have been written.
    pub(crate) const ALL_WRITTEN: Self = Self { all: &[Note::AllWritten], find: &|_| None };

    /// The command that came with the transaction that a note names, if its client is here and has tracking.
    pub fn tracked<T: Tracked>(self, transaction: u64) -> Option<&'a T> {
        let tracked: &dyn Any = (self.find)(transaction)?;
        tracked.downcast_ref()
    }
}
