//! The state that the registers of one client share: batches that are not sent yet, and the sequence numbers of its
//! changes.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::transaction::LogCache;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::clocks::ReadTime;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_metrics::LenEstimate;
use dkvs_metrics::memory::{self, Share};
use dkvs_net::{CallError, Extension, Packer};
use dkvs_proto::message::register::{Held, Order, Outcome};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use super::page_memory::PageMemory;
use super::usual_time::UsualTime;
use crate::read::coalesce::Coalescer;
use crate::routing::snapshot::Snapshot;

/// How many strings above 8 MiB a client reads at a time. The limit is lower if memory is scarce.
const LONG_FETCHES_MAX: usize = 4;

/// How long the client skips an owner that other servers can reach but the client cannot.
const UNREACHABLE_FOR: Duration = Duration::from_secs(2);

/// What all registers of one client share.
pub struct Shared {
    /// Reads share a batch if their commands and timeouts are equal. Each has its deadline.
    pub(super) reads: Coalescer<(Bytes, Duration), WaitingRead>,
    pub(super) reply_len: LenEstimate,
    pub(super) messages: Mutex<Packer<Destination, WaitingChange>>,
    pub(super) message_time: UsualTime,
    /// An owner that other servers can reach but this client cannot, and until when it is skipped.
    pub(super) unreachable: Mutex<Option<(ServerName, Instant)>>,
    pub(super) numbers: Arc<Mutex<Numbers>>,
    pub(crate) wall_clock: OnceLock<Arc<dyn Fn() -> WallMs + Send + Sync>>,
    pub(crate) cluster_time: OnceLock<ReadTime>,
    /// The page cache and its budgets. Only a front end has them.
    pub page_memory: OnceLock<PageMemory>,
    /// The folded logs of bundles, unless the page memory has them.
    pub(super) logs: LogCache,
    pub(super) long_fetches: Semaphore,
}

/// The result of a direct read, with the owner that has run the command. After an error, the proposer has to run the
/// read.
pub(super) type Direct = Result<(Held, ProposerHint), Option<ProposerHint>>;

pub(super) type WaitingRead = (Instant, oneshot::Sender<Direct>);

pub(super) type ProposerAnswer = Result<Outcome, CallError>;

/// Where a change is sent. Changes share a message if they go to the same proposer, and have the same timeout.
#[derive(Clone)]
pub(super) struct Destination {
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) owner: ServerIndex,
    pub(super) timeout: Duration,
    /// A command with more than the usual patience is sent alone.
    pub(super) patience: Patience,
}

/// How long a proposer may be silent before the client turns to another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Patience {
    Usual,
    /// The command's lease has expired at a proposer before.
    Doubled,
    /// All owners have been silent, so they may just be busy, and another failover would only add to their work.
    UntilDeadline,
}

impl PartialEq for Destination {
    fn eq(&self, other: &Self) -> bool {
        self.owner == other.owner
            && self.timeout == other.timeout
            && Arc::ptr_eq(&self.snapshot, &other.snapshot)
    }
}

pub(super) struct WaitingChange {
    pub(super) command: Order,
    pub(super) deadline: Instant,
    pub(super) extension: Option<Extension>,
    pub(super) caller: oneshot::Sender<ProposerAnswer>,
}

/// Where a command goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposerHint {
    /// Send it to this owner, which has just returned the value and the time.
    Proposer(RingId, ServerIndex),
    /// Do not send it to this owner, which has just failed.
    Avoid(RingId, ServerIndex),
}

#[derive(Default)]
pub(super) struct Numbers {
    pub(super) last: u64,
    /// The changes that wait for their outcome, each as a hash of the register's name and the change's sequence number.
    pub(super) waiting: BTreeSet<(u64, u64)>,
    /// Operation ids that no change has used yet.
    pub(super) unused: BTreeSet<u64>,
}

impl Default for Shared {
    fn default() -> Self {
        Self {
            reads: Coalescer::default(),
            reply_len: LenEstimate::new(128),
            messages: Mutex::default(),
            message_time: UsualTime::default(),
            unreachable: Mutex::default(),
            numbers: Arc::default(),
            wall_clock: OnceLock::new(),
            cluster_time: OnceLock::new(),
            page_memory: OnceLock::new(),
            logs: LogCache::default(),
            long_fetches: Semaphore::new(memory::scaled(LONG_FETCHES_MAX, Share::LargeReader)),
        }
    }
}

impl Shared {
    /// Passes over an owner for a while, even if the others still take it for the proposer.
    pub(crate) fn skip(&self, owner: ServerName) {
        *self.unreachable.lock() = Some((owner, Instant::now() + UNREACHABLE_FOR));
    }
}
