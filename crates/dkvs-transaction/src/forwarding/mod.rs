//! Forwards a bundle's transactions to one front end, its *writer*, while several front ends have some. They then share
//! the writer's commits. Otherwise each front end, the *origin* of its transactions, would have to reserve the bundle,
//! fetch the others' pages, and commit a smaller batch.
//!
//! ```text
//!   origin: queue ──> batch ──────────────> writer: queue ──> commit, with the batch's receipt
//!             ^         ├─ answered ──> reply
//!             ├─────────┴─ refused, or lost ──> read the receipt ──┬─ it has run ──> reply
//!             └───────────────────── run them here <───────────────┴─ it never will
//! ```
//! Safety does not depend on who writes, so nobody elects the writer. It runs only what succeeds in a short step, and
//! leaves anything else to the origin: errors, long steps, and long replies.
//!
//! # Invariants
//! - A batch that writes stores its results in its origin's [receipt](receipts), in the same commit.
//! - A batch runs only if that receipt exists, and has a lower number. Only the origin creates it.
//! - An origin runs the transactions of a lost batch again only once it has *fenced* the batch, by giving the receipt
//!   that number.

mod encoding;
mod fence;
pub(crate) mod receipts;
mod routes;
mod writer;

use std::collections::BTreeSet;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerName;
use dkvs_proto::message::front_end::{ForwardOutcome, ForwardedBatch};

use self::encoding::{decode_results, encode_transaction};
pub(crate) use self::routes::Routes;
use crate::Transactions;
use crate::jobs::{Procedure, StepSize};
use crate::queue::Queue;

/// The most transactions and bytes in a forwarded batch.
const COUNT_MAX: usize = 1_024;
const LEN_MAX: usize = 256 << 10;

impl Transactions {
    /// The writer of a bundle, unless it is this front end. It is the first that is up, among those of the owners and
    /// then of all servers. So it usually runs beside the proposer.
    pub fn other_writer(&self, db: u8) -> Option<ServerName> {
        let ring = self.cluster.ring();
        let servers = ring.servers();
        let order = self.cluster.bundle_owners(db).into_iter().chain(servers.indices());
        self.hooks.first_among(&mut order.filter_map(|index| Some(&servers.get(index)?.name)))
    }

    /// Forwards the first transactions of `queue`, if that is due. Returns `false` if they must run here.
    pub(crate) async fn forward(&self, queue: &mut Queue<'_>) -> bool {
        let Some(writer) = self.writer_for(queue) else { return false };
        // Boxed, so that this path does not enlarge every register's task.
        Box::pin(self.forward_to(&writer, queue)).await
    }

    fn writer_for(&self, queue: &Queue<'_>) -> Option<ServerName> {
        let db = queue.name.keyspace().shared_register()?.db;
        // Clients that cache keys get their invalidations before a write's reply, which only a local step can do.
        let is_due = self.routes.is_forwarding(db) && !self.hooks.has_tracked_keys(db);
        if is_due { self.other_writer(db) } else { None }
    }

    async fn forward_to(&self, writer: &ServerName, queue: &mut Queue<'_>) -> bool {
        let db = queue.name.db;
        if !self.routes.has_receipt(db) && !self.create_receipt(&queue.name).await {
            self.routes.note_failure(db);
            return false;
        }
        queue.drop_withdrawn();
        let transactions = encode_first(queue);
        let count = transactions.len();
        if count == 0 || !queue.await_clearance(count, self.cluster.absences()).await {
            return false;
        }
        // The writer's commits outdate it.
        self.forecasts.lock().take(&queue.name);

        let batch = ForwardedBatch { db, id: self.routes.next_id(db), scripts: Vec::new(), transactions };
        let id = batch.id;
        let outcome = self.send(writer, batch, queue).await;
        if let ForwardOutcome::Ran { results, is_shared } = &outcome
            && let Some(outcomes) = decode_results(results, &queue.waiting, 0..count)
        {
            self.routes.note_success(db, *is_shared);
            self.answer(queue, outcomes);
            return true;
        }
        tracing::debug!(%writer, ?outcome, "a forwarded batch has no results");
        self.routes.note_failure(db);
        let is_refused = matches!(outcome, ForwardOutcome::Refused | ForwardOutcome::LacksScript);
        if !is_refused && queue.waiting.iter().take(count).any(|queued| queued.transaction.may_write()) {
            self.learn_outcome(queue, id, count).await;
        }
        false
    }

    async fn send(
        &self,
        writer: &ServerName,
        mut batch: ForwardedBatch,
        queue: &Queue<'_>,
    ) -> ForwardOutcome {
        let outcome = self.cluster.forward(writer, batch.clone()).await;
        if outcome != ForwardOutcome::LacksScript {
            return outcome;
        }
        let sent = queue.waiting.iter().take(batch.transactions.len());
        let sources: BTreeSet<_> = sent
            .flat_map(|queued| queued.transaction.procedures())
            .filter_map(Procedure::script_source)
            .collect();
        batch.scripts = sources.into_iter().map(Bytes::copy_from_slice).collect();
        self.cluster.forward(writer, batch).await
    }
}

/// Encodes as many of the first transactions as may be forwarded together.
fn encode_first(queue: &Queue<'_>) -> Vec<Bytes> {
    let mut len_left = LEN_MAX;
    let shared = queue.waiting.iter().take(COUNT_MAX).take_while(|queued| queued.size == StepSize::Shared);
    let encoded = shared.map_while(|queued| {
        let encoded = encode_transaction(&queued.transaction, len_left)?;
        len_left -= encoded.len();
        Some(encoded)
    });
    encoded.collect()
}
