//! `FLUSHDB` and `FLUSHALL`, which list the keys in pages, and delete one page at a time. Only a bundle is flushed
//! atomically.
//!
//! Each page is deleted as one run. Keys that the run does not delete are then deleted one by one, with retries. Any
//! delete may also remove a value that was written since the flush began.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkvs::Durability;
use dkvs_commands::{Command, is};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_driver::front_end::write_run::RunChange;
use dkvs_driver::listing::Listing;
use dkvs_driver::listing::walk::KeyWalk;
use dkvs_metrics::Outcome;
use dkvs_proto::message::refused::RefusalReason;
use dkvs_proto::message::run::RunOutcome;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::Job;
use futures::StreamExt;
use tokio::time::{Instant, sleep};

use crate::commands::execute::run_operation;
use crate::commands::spec::Running;
use crate::commands::tasks::{all_written, each, start};
use crate::keyspace::databases::keyspace_in;
use crate::requests::Change;
use crate::session::{Caller, FlushRight};

/// How long a delete is retried after its first failure.
const RETRY_TIME_MAX: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The flush of one database.
struct Flush<'a> {
    caller: &'a Caller,
    keyspace: Keyspace,
    may_have_deleted: AtomicBool,
    /// Set when a delete has finally failed, so that no further delete begins.
    has_failed: AtomicBool,
}

/// `FLUSHDB [ASYNC | SYNC]`
pub(crate) fn flushdb(caller: &Caller, keyspace: Keyspace, arguments: &[Bytes]) -> Result<Running, Failure> {
    check_flush(caller.flush_right(keyspace.shared_register().is_some()), arguments)?;
    let caller = caller.clone();
    start(async move { flush(&caller, keyspace).await.map(|()| Reply::OK) })
}

/// `FLUSHALL [ASYNC | SYNC]`: flushes the databases 0 to 31 and the selected one. So it spares the keys and locks of
/// DKVS's own clients.
pub(crate) fn flushall(caller: &Caller, arguments: &[Bytes]) -> Result<Running, Failure> {
    check_flush(caller.flush_right(false), arguments)?;
    let caller = caller.clone();
    start(async move {
        let numbering = caller.front_end.databases.await_numbering().await?;
        let bundles = numbering.stored_bundles().map(Keyspace::Bundle);
        let keyspaces = BTreeSet::from_iter(bundles.chain([keyspace_in(numbering, caller.db)?]));
        all_written(each(keyspaces, |keyspace| flush(&caller, keyspace)).await)?;
        Ok(Reply::OK)
    })
}

pub(super) fn check_flush(right: FlushRight, arguments: &[Bytes]) -> Result<(), Failure> {
    match &arguments[1..] {
        [] => {}
        [option] if is(option, "ASYNC") || is(option, "SYNC") => {}
        _ => return Err(Failure::SYNTAX),
    }
    match right {
        FlushRight::Granted => Ok(()),
        FlushRight::NeedsAdmin => Err(Failure::fixed(
            "NOPERM this user has no permissions to run the 'flushdb' command here. The role write may flush only the \
             databases 0 to 31, and only while 0 to 15 are not closed",
        )),
        FlushRight::SwitchedOff => Err(Failure::refused(
            RefusalReason::FlushOff,
            "deleting all keys is switched off: start the server with --redis-flush, or set redis_flush = true",
        )),
    }
}

async fn flush(caller: &Caller, keyspace: Keyspace) -> Result<(), Failure> {
    let listing = match keyspace {
        // This listing includes the keys that `GET` does not find, but that have an older sibling.
        Keyspace::Quorum => Listing::Keys,
        Keyspace::Registers(db) => Listing::Registers(db),
        Keyspace::Bundle(db) => {
            caller.note_register_change(db, &[]);
            return caller
                .front_end
                .registers
                .transactions
                .run_job(RegisterName::of_bundle(db), Job::Flush)
                .await
                .map(drop);
        }
    };
    let flush = Flush { caller, keyspace, may_have_deleted: false.into(), has_failed: false.into() };
    let ended = flush.run(listing).await;
    if flush.may_have_deleted.into_inner() { ended.map_err(Failure::after_others) } else { ended }
}

impl Flush<'_> {
    async fn run(&self, listing: Listing) -> Result<(), Failure> {
        let mut pages = self.caller.front_end.cluster.driver().walk_keys(KeyWalk::of(listing));
        while let Some(page) = pages.next().await {
            let left = self.delete_in_run(page?.keys, listing).await;
            each(left, |key| self.retry_delete(key)).await.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Returns the keys that may still have a value.
    async fn delete_in_run(&self, keys: Vec<Bytes>, listing: Listing) -> Vec<Bytes> {
        let db = if let Listing::Registers(db) = listing { Some(db) } else { None };
        let cluster = &self.caller.front_end.cluster;
        let copies = cluster.ring().copies();
        if let Some(db) = db {
            for key in &keys {
                self.caller.note_register_change(db, key);
            }
        } else if self.caller.quorum_choice.n.is_some_and(|n| n != copies) {
            // A run cannot use the N that this connection has chosen, so each key is deleted by itself.
            return keys;
        }
        let changes =
            keys.iter().map(|key| RunChange { key: key.clone(), value: None, name: None }).collect();
        let outcomes = cluster.driver().write_run(db, changes, Durability::default()).await;
        let may_have_deleted = outcomes.iter().any(|outcome| *outcome != RunOutcome::Untouched);
        self.may_have_deleted.fetch_or(may_have_deleted, Ordering::Relaxed);
        if db.is_none() && outcomes.contains(&RunOutcome::Written) {
            self.caller.recent_writes.lock().add_unnamed(copies);
        }
        let left = keys.into_iter().zip(outcomes).filter(|(_, outcome)| *outcome != RunOutcome::Written);
        left.map(|(key, _)| key).collect()
    }

    async fn retry_delete(&self, key: Bytes) -> Result<(), Failure> {
        let mut first_failure = None;
        while !self.has_failed.load(Ordering::Relaxed) {
            let failure = self.delete(key.clone()).await.err();
            let may_have_deleted =
                failure.as_ref().is_none_or(|failure| failure.outcome() == Outcome::Unknown);
            self.may_have_deleted.fetch_or(may_have_deleted, Ordering::Relaxed);
            let Some(failure) = failure else { break };
            if !failure.is_transient()
                || first_failure.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIME_MAX
            {
                self.has_failed.store(true, Ordering::Relaxed);
                return Err(failure);
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn delete(&self, key: Bytes) -> Result<(), Failure> {
        if self.keyspace == Keyspace::Quorum {
            return self.caller.put(Change::delete(key)).await.map(drop);
        }
        run_operation(self.caller, self.keyspace, key, Command::DELETE).await.map(drop)
    }
}
