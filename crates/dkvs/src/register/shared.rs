//! What the registers of one client share: batches that have not left, and the numbers of its changes.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_metrics::LenEstimate;
use dkvs_net::CallError;
use dkvs_proto::message::register::{Held, Order, Outcome};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::read::coalesce::Coalescer;
use crate::snapshot::Snapshot;

pub(crate) struct Shared {
    /// Reads share a batch if their commands and timeouts are equal. Each has its deadline.
    pub(super) reads: Coalescer<(Bytes, Duration), (Instant, oneshot::Sender<Direct>)>,
    pub(super) reply_len: LenEstimate,
    pub(super) messages: Mutex<Vec<Message>>,
    /// The owner that the client passes over, and until when.
    pub(super) shunned: Mutex<Option<(ServerName, Instant)>>,
    pub(super) numbers: Arc<Mutex<Numbers>>,
    pub(super) wall_clock: OnceLock<Arc<dyn Fn() -> WallMs + Send + Sync>>,
}

/// The end of a direct read, with the owner that has run the command. After an error the proposer has to read.
pub(super) type Direct = Result<(Held, Hint), Option<Hint>>;

pub(super) type Heard = Result<Outcome, CallError>;

/// Where an order goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hint {
    /// To this owner, which has told the value and the time a moment ago.
    Proposer(RingId, ServerIndex),
    /// Not to this one, which has just failed.
    Avoid(RingId, ServerIndex),
}

/// Changes for one proposer.
pub(super) struct Message {
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) owner: ServerIndex,
    /// Orders share a message if their timeouts are equal. It has the earliest of their deadlines.
    pub(super) timeout: Duration,
    pub(super) deadline: Instant,
    pub(super) len: usize,
    pub(super) orders: Vec<Order>,
    pub(super) waiting: Vec<oneshot::Sender<Heard>>,
}

#[derive(Default)]
pub(super) struct Numbers {
    pub(super) last: u64,
    /// The changes that wait for their outcome.
    pub(super) waiting: BTreeSet<u64>,
    /// Operation ids that no change has used yet.
    pub(super) unused: BTreeSet<u64>,
}

impl Default for Shared {
    fn default() -> Self {
        let (reads, messages, shunned, numbers, wall_clock) = Default::default();
        Self { reads, reply_len: LenEstimate::new(128), messages, shunned, numbers, wall_clock }
    }
}

/// No code under these locks leaves their contents half changed.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
