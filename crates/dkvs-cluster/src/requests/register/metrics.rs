//! The metrics of registers. The server's thread updates them, and any thread may read them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_core::numbering;
use dkvs_metrics::memory::{self, Share};
use dkvs_metrics::{Budget, Gauge, Level, Metric};
use dkvs_proto::message::register::{Outcome, RefusedCommand, RegistersReport};
use dkvs_replica::Totals;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Registers;
use super::backpressure::PROPOSAL_BYTES_MAX;
use super::bundles::BundleSize;
use super::pages::catch_up::CATCH_UPS_MAX;
use super::pages::largest::Largest;
use super::queue::WAITING_MAX;
use super::votes::BYTES_MAX;

const PUBLISH_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct RegisterMetrics {
    registers: AtomicU64,
    tombstones: AtomicU64,
    done: AtomicU64,
    not_done: AtomicU64,
    unknown: AtomicU64,
    conflicts: AtomicU64,
    refused_rounds: AtomicU64,
    /// The length of the most recently changed command queue.
    pub(super) waiting: Gauge,
    /// The bytes in flight to the acceptor that was contacted most recently.
    pub(super) vote_bytes: Gauge,
    /// The budget for the bytes of long states that are being proposed.
    pub(super) proposal_bytes: Budget,
    /// The budgets for large collections that are being *pulled*, or copied from other owners, and for the pages of
    /// proposals that wait for those pulls.
    pub(super) catch_ups: Budget,
    pub(super) backlog_bytes: Budget,
    pulled_bytes: AtomicU64,
    largest: Mutex<Largest>,
    /// The bundles, under the numbers by which users know them.
    bundles: Mutex<Vec<BundleSize>>,
}

impl RegisterMetrics {
    pub(crate) fn new() -> Self {
        Self {
            registers: AtomicU64::new(0),
            tombstones: AtomicU64::new(0),
            done: AtomicU64::new(0),
            not_done: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            conflicts: AtomicU64::new(0),
            refused_rounds: AtomicU64::new(0),
            waiting: Gauge::new(WAITING_MAX),
            vote_bytes: Gauge::new(BYTES_MAX),
            proposal_bytes: Budget::new(PROPOSAL_BYTES_MAX),
            catch_ups: Budget::new(CATCH_UPS_MAX),
            backlog_bytes: Budget::new(memory::share(Share::Backlog)),
            pulled_bytes: AtomicU64::new(0),
            largest: Mutex::default(),
            bundles: Mutex::default(),
        }
    }

    pub(super) fn count(&self, outcome: &Outcome) {
        let counter = match outcome {
            Outcome::Done { .. } | Outcome::Reserved { .. } | Outcome::Settled(_) => &self.done,
            Outcome::NoQuorum { was_proposed: true, .. } | Outcome::Interrupted | Outcome::Forgotten => {
                &self.unknown
            }
            Outcome::NoQuorum { .. } | Outcome::Elsewhere(_) | Outcome::Late | Outcome::Refused(_) => {
                &self.not_done
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
        if matches!(outcome, Outcome::Done { reply, .. } if reply.is_empty()) {
            self.conflicts.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn count_refused_round(&self) {
        self.refused_rounds.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_pulled(&self, len: usize) {
        self.pulled_bytes.fetch_add(len as u64, Ordering::Relaxed);
    }

    pub(crate) fn largest(&self) -> Largest {
        self.largest.lock().clone()
    }

    pub(super) fn set_largest(&self, largest: Largest) {
        *self.largest.lock() = largest;
    }

    fn bundles(&self) -> Vec<BundleSize> {
        self.bundles.lock().clone()
    }

    pub(crate) fn levels(&self) -> [Level; 5] {
        [
            self.waiting.level("register_waiting"),
            self.vote_bytes.level("register_vote_bytes"),
            self.proposal_bytes.level("register_proposal_bytes"),
            self.catch_ups.level("collection_pulls"),
            self.backlog_bytes.level("collection_backlog_bytes"),
        ]
    }

    pub(crate) fn list(&self, into: &mut Vec<Metric>) {
        let largest = self.largest();
        let outcomes = [("done", &self.done), ("not_done", &self.not_done), ("unknown", &self.unknown)];
        into.extend(outcomes.map(|(outcome, count)| {
            Metric::counter(
                "register_commands",
                "Commands on registers that this server has handled as their proposer.",
                count,
            )
            .label("outcome", outcome)
        }));
        into.extend([
            Metric::gauge(
                "registers",
                "Registers with a value on this server.",
                self.registers.load(Ordering::Relaxed),
            ),
            Metric::gauge(
                "register_tombstones",
                "Deleted registers on this server.",
                self.tombstones.load(Ordering::Relaxed),
            ),
            Metric::gauge(
                "register_waiting_commands",
                "Commands that wait for the register that was used last.",
                self.waiting.level("").now,
            ),
            Metric::counter(
                "register_conflicts",
                "Commands on registers whose condition did not hold.",
                &self.conflicts,
            ),
            Metric::counter(
                "register_refused_rounds",
                "Paxos rounds of this server that a higher one has ended.",
                &self.refused_rounds,
            ),
            Metric::counter(
                "collection_pulled_bytes",
                "Pages of large collections that this server has pulled from others.",
                &self.pulled_bytes,
            ),
            Metric::gauge(
                "collection_largest_bytes",
                "The largest collection on this server, to within an eighth. If it is nearly full, db says where.",
                largest.len,
            )
            .label("db", largest.nearly_full_db()),
        ]);
        for BundleSize { db, keys, bytes } in self.bundles() {
            let sizes = [
                Metric::gauge("bundle_keys", "Keys in this server's copy of a bundle.", keys),
                Metric::gauge(
                    "bundle_bytes",
                    "Size of this server's copy of a bundle, as its limit counts it.",
                    bytes,
                ),
            ];
            into.extend(sizes.map(|size| size.label("db", db.to_string())));
        }
    }
}

impl Registers {
    /// Copies the totals to the metrics, until dropped.
    pub(super) async fn publish_totals(&self) {
        loop {
            let Totals { keys, tombstones, .. } = self.owners.replica.register_totals();
            self.metrics.registers.store(keys, Ordering::Relaxed);
            self.metrics.tombstones.store(tombstones, Ordering::Relaxed);
            let mut bundles = self.bundle_sizes().await;
            // Even an unused bundle stores the flags of keyspace notifications.
            bundles.retain(|bundle| bundle.keys > 0);
            for bundle in &mut bundles {
                bundle.db = numbering::number_of_stored(bundle.db);
            }
            *self.metrics.bundles.lock() = bundles;
            sleep(PUBLISH_PAUSE).await;
        }
    }

    pub(crate) fn report(&self) -> RegistersReport {
        let metrics = &self.metrics;
        let replica = &self.owners.replica;
        let Totals { keys, tombstones, bytes } = replica.register_totals();
        let refused = (self.config.refused_commands)().into_iter();
        RegistersReport {
            voting: self.reported_voting(),
            registers: keys,
            tombstones,
            bytes,
            done: metrics.done.load(Ordering::Relaxed),
            not_done: metrics.not_done.load(Ordering::Relaxed),
            unknown: metrics.unknown.load(Ordering::Relaxed),
            conflicts: metrics.conflicts.load(Ordering::Relaxed),
            refused_rounds: metrics.refused_rounds.load(Ordering::Relaxed),
            reserved: None,
            refused_commands: refused.map(|(name, count)| RefusedCommand { name, count }).collect(),
        }
    }
}
