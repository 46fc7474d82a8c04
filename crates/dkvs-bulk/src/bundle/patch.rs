//! Replaces and deletes single keys of a bundle, while clients go on with its other keys.
//!
//! This process then acts as a front end without clients. Each batch of keys is a transaction, and a large one a long
//! step. The patches of an import keep its [seal](super::seal), and fail once that is broken.

use std::future::ready;
use std::iter::from_fn;
use std::sync::Arc;

use dkvs::register::Value;
use dkvs::{Bytes, ServerName};
use dkvs_commands::Event;
use dkvs_commands::transaction::{Note, WorkingCopy};
use dkvs_core::eviction::Eviction;
use dkvs_core::keyspace::RegisterName;
use dkvs_core::numbering;
use dkvs_driver::register::PageMemory;
use dkvs_metrics::Budget;
use dkvs_resp::Reply;
use dkvs_transaction::backpressure::{BYTES_MAX, Backpressure};
use dkvs_transaction::failure::Failure;
use dkvs_transaction::hooks::{Hooks, Notes};
use dkvs_transaction::jobs::watched::Watched;
use dkvs_transaction::jobs::{Job, Procedure, Returned};
use dkvs_transaction::tracked::Tracked;
use dkvs_transaction::{BundleSizes, Transactions};
use futures::future::BoxFuture;

use super::IncomingBundle;
use super::incoming::{Spooled, spooled_len};
use super::seal::{BROKEN, SealJob};
use crate::cluster::Cluster;
use crate::error::Error;

/// A batch ends at this many keys or bytes, so that other clients of the bundle wait only briefly for it.
const BATCH_KEYS_MAX: usize = 2_000;
const BATCH_LEN_MAX: usize = 2 << 20;

/// This holds the upper levels of a directory with ten million keys.
const PAGE_CACHE_LEN: usize = 96 << 20;

/// Begins patches. It keeps the cache of pages between them.
pub(crate) struct Patcher<'a> {
    cluster: &'a Cluster,
    transactions: Arc<Transactions>,
    /// The id of the seal that each patch needs. `None` if other clients may write meanwhile.
    seal: Option<u64>,
}

/// Changes of some keys of one bundle.
pub(crate) struct Patch<'a> {
    patcher: &'a Patcher<'a>,
    batch: Batch,
}

struct Batch {
    collected: Arc<IncomingBundle>,
    /// A key without a value is deleted.
    changes: Vec<(Bytes, Option<Value>)>,
    len: usize,
}

struct NoClients;

impl<'a> Patcher<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let transactions = Transactions::new(
            cluster.client.driver().clone(),
            Backpressure::new(cluster.client.timeout(), Budget::new(BYTES_MAX)),
            Arc::default(),
            PageMemory::with_cache_of(PAGE_CACHE_LEN),
            BundleSizes::new(Eviction::default()),
            Arc::new(NoClients),
        );
        Self { cluster, transactions: Arc::new(transactions), seal: None }
    }

    /// A patcher that never overwrites a write of another client. It patches only bundles that it has sealed.
    pub(crate) fn sealing(cluster: &'a Cluster) -> Self {
        Self { seal: Some(rand::random()), ..Self::new(cluster) }
    }

    /// Seals a bundle as it is now. Returns whether it is certain that the bundle still had this `version`.
    pub(crate) async fn seal(&self, db: u8, version: Option<u64>) -> Result<bool, Error> {
        let jobs = Vec::from_iter(self.seal.map(|id| SealJob::Set(id).job()));
        if version.is_some() && self.commit(db, &jobs, version).await? {
            return Ok(true);
        }
        self.commit(db, &jobs, None).await.map(|_| false)
    }

    /// Fails if another client has written to a bundle since it was sealed.
    pub(crate) async fn check_seal(&self, db: u8) -> Result<(), Error> {
        self.commit(db, &Vec::from_iter(self.seal.map(|id| SealJob::Check(id).job())), None).await.map(drop)
    }

    /// Begins a patch whose values are among the `collected` ones.
    pub(crate) fn begin(&self, collected: Arc<IncomingBundle>) -> Patch<'_> {
        Patch { patcher: self, batch: Batch { collected, changes: Vec::new(), len: 0 } }
    }

    /// Stores all `collected` keys, and deletes those that are `gone`.
    pub(crate) async fn apply(&self, collected: IncomingBundle, gone: Vec<Bytes>) -> Result<(), Error> {
        let collected = Arc::new(collected);
        let mut patch = self.begin(collected.clone());
        let mut keys = collected.keys()?;
        while let Some(key) = keys.next().await? {
            patch.push(key.name, Some(key.record.value)).await?;
        }
        for name in gone {
            patch.push(name, None).await?;
        }
        patch.flush().await
    }

    async fn commit_sealed(&self, db: u8, job: Job) -> Result<(), Error> {
        let check = self.seal.map(|id| SealJob::Check(id).job());
        let set = self.seal.map(|id| SealJob::Set(id).job());
        self.commit(db, &Vec::from_iter([check, Some(job), set].into_iter().flatten()), None).await.map(drop)
    }

    /// Runs the jobs in one transaction. Returns `false` if the bundle lacks the `version`, so that none has run.
    async fn commit(&self, db: u8, jobs: &[Job], version: Option<u64>) -> Result<bool, Error> {
        // A transaction whose outcome is unknown can be repeated, because its second run changes nothing.
        let commit = async || {
            let watched = version.map(Watched::Version);
            match self.transactions.transact(RegisterName::of_bundle(db), jobs.to_vec(), watched, None).await
            {
                Ok((results, _)) => Ok(results.is_some()),
                Err(failure) if failure == BROKEN => {
                    Err(Error::written_by_client(numbering::number_of_stored(db)))
                }
                Err(failure) => Err(Error::Patch {
                    reason: format!(
                        "cannot write to database {}: {}",
                        numbering::number_of_stored(db),
                        failure.text()
                    ),
                    is_transient: failure.is_transient(),
                }),
            }
        };
        self.cluster.retry(commit).await
    }
}

impl Patch<'_> {
    /// Gives a key a collected value, or deletes it. That may wait until the next flush.
    pub(crate) async fn push(&mut self, name: Bytes, value: Option<Value>) -> Result<(), Error> {
        let len = name.len() + value.as_ref().map_or(0, |value| spooled_len(&value.bytes));
        if self.batch.changes.len() == BATCH_KEYS_MAX || self.batch.len + len > BATCH_LEN_MAX {
            self.flush().await?;
        }
        self.batch.changes.push((name, value));
        self.batch.len += len;
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> Result<(), Error> {
        if self.batch.changes.is_empty() {
            return Ok(());
        }
        let db = self.batch.collected.db;
        let next = Batch { collected: self.batch.collected.clone(), changes: Vec::new(), len: 0 };
        let batch = Arc::new(std::mem::replace(&mut self.batch, next));
        self.patcher.commit_sealed(db, Job::Procedure(batch)).await
    }
}

impl Batch {
    fn store(&self, name: &Bytes, value: &Value, copy: &mut WorkingCopy<'_>) -> Result<(), Failure> {
        let unreadable = |error| Failure::other(format_args!("cannot read a temporary file: {error}"));
        match self.collected.spooled(&value.bytes).map_err(unreadable)? {
            Spooled::Flat(bytes) => Ok(copy.store(name, Some(Value { bytes, ..*value }), Event::SET)?),
            Spooled::Tree(mut reader) => {
                let mut failure = None;
                let entries = from_fn(|| reader.next().map_err(|error| failure = Some(error)).ok()?).fuse();
                copy.store_tree(name, value.clone(), entries, spooled_len(&value.bytes))?;
                failure.map(unreadable).map_or(Ok(()), Err)
            }
        }
    }
}

impl Procedure for Batch {
    fn carried_len(&self) -> usize {
        self.len
    }

    fn is_read_only(&self) -> bool {
        false
    }

    fn run(&self, _: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
        // An attempt that lacks pages is repeated, so it only looks for them.
        self.changes.iter().try_for_each(|(name, _)| copy.has(name).map(drop))?;
        if copy.has_missed() {
            return Err(Failure::PAGE_MISS);
        }
        // Each key comes once, and its neighbors with it, so the log would save no write.
        copy.bypass_log();
        for (name, value) in &self.changes {
            match value {
                Some(value) => self.store(name, value, copy)?,
                None => copy.store(name, None, Event::SET)?,
            }
        }
        Ok(Returned { answer: Ok(Reply::OK), messages: Vec::new(), may_have_written: true, calls: None })
    }
}

/// A bundle's writer notices the patch by the bundle's version.
impl Hooks for NoClients {
    fn has_tracked_keys(&self, _: u8) -> bool {
        false
    }

    fn track<'a>(&'a self, _: u8, _: Notes<'a>) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    fn lose_reads(&self, _: &dyn Tracked) {}

    fn publish_events<'a>(&'a self, _: u8, _: Option<u64>, _: &'a [Note]) -> BoxFuture<'a, ()> {
        Box::pin(ready(()))
    }

    fn lose_events(&self, _: u8, _: &[Note]) {}

    fn own_name(&self) -> BoxFuture<'_, String> {
        Box::pin(ready(String::new()))
    }

    fn takes_part(&self) -> bool {
        false
    }

    fn count_evicted(&self, _: u64) {}

    fn first_among(&self, _: &mut dyn Iterator<Item = &ServerName>) -> Option<ServerName> {
        None
    }
}
