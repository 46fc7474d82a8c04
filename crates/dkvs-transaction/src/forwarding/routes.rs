//! Decides when a front end forwards a bundle's transactions. It affects only speed.
//!
//! A conflict with another front end begins a *spell* of forwarding, which lasts while the writer has transactions from
//! elsewhere too. A front end that is alone commits by itself, which saves a hop and keeps its page cache current.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dkvs_commands::transaction::RECEIPT_MS;
use dkvs_proto::message::front_end::BatchId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::jobs::Transaction;

/// A spell lasts this long after the last sign of another front end. A failure interrupts it for as long.
const SPELL: Duration = Duration::from_secs(1);

/// An origin renews its receipt at this age, so that the receipt outlasts an outage that follows a batch.
const RECEIPT_AGE_MAX: Duration = Duration::from_millis(RECEIPT_MS / 10);

/// The routes of all bundles at one front end.
pub(crate) struct Routes {
    pub(super) origin: u64,
    by_db: Mutex<BTreeMap<u8, Route>>,
}

#[derive(Default)]
struct Route {
    /// The last batch's number.
    number: u64,
    /// Whether the bundle may have a receipt of this front end.
    is_used: bool,
    /// When this front end has last written its receipt.
    receipt_at: Option<Instant>,
    contended_at: Option<Instant>,
    failed_at: Option<Instant>,
    /// At the writer: the origin of the last transaction, if it was forwarded, and when that has last changed.
    last_origin: Option<u64>,
    shared_at: Option<Instant>,
}

impl Routes {
    /// `origin` must be random.
    pub(crate) fn new(origin: u64) -> Self {
        Self { origin, by_db: Mutex::default() }
    }

    /// Notes a step that this front end has made.
    pub(crate) fn note_step(&self, db: u8, transactions: &[Arc<Transaction>], is_contended: bool) {
        let now = Some(Instant::now());
        self.with(db, |route| {
            if is_contended {
                route.contended_at = now;
            }
            for transaction in transactions {
                let origin = transaction.forwarded.map(|member| member.batch.origin);
                if std::mem::replace(&mut route.last_origin, origin) != origin {
                    route.shared_at = now;
                }
            }
        });
    }

    pub(super) fn is_forwarding(&self, db: u8) -> bool {
        self.with(db, |route| is_within(route.contended_at, SPELL) && !is_within(route.failed_at, SPELL))
    }

    pub(super) fn is_shared(&self, db: u8) -> bool {
        self.with(db, |route| is_within(route.shared_at, SPELL))
    }

    pub(super) fn has_receipt(&self, db: u8) -> bool {
        self.with(db, |route| is_within(route.receipt_at, RECEIPT_AGE_MAX))
    }

    pub(super) fn next_id(&self, db: u8) -> BatchId {
        self.with(db, |route| {
            route.number += 1;
            route.is_used = true;
            BatchId { origin: self.origin, number: route.number }
        })
    }

    pub(super) fn note_receipt(&self, db: u8) {
        self.with(db, |route| route.receipt_at = Some(Instant::now()));
    }

    pub(super) fn note_success(&self, db: u8, is_shared: bool) {
        if is_shared {
            self.with(db, |route| route.contended_at = Some(Instant::now()));
        }
    }

    /// Notes a batch that was refused or lost. A flush may have deleted the receipt.
    pub(super) fn note_failure(&self, db: u8) {
        self.with(db, |route| {
            route.failed_at = Some(Instant::now());
            route.receipt_at = None;
        });
    }

    /// The bundles whose spell has ended since the last call. Their receipts count as gone.
    pub(super) fn take_unused(&self) -> Vec<u8> {
        let mut unused = Vec::new();
        for (db, route) in &mut *self.by_db.lock() {
            if !is_within(route.contended_at, SPELL) && std::mem::take(&mut route.is_used) {
                route.receipt_at = None;
                unused.push(*db);
            }
        }
        unused
    }

    fn with<A>(&self, db: u8, work: impl FnOnce(&mut Route) -> A) -> A {
        work(self.by_db.lock().entry(db).or_default())
    }
}

fn is_within(moment: Option<Instant>, time: Duration) -> bool {
    moment.is_some_and(|moment| moment.elapsed() < time)
}
