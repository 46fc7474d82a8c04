//! A server's metrics. The server's thread updates them, and any thread may read them.

use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dkvs_metrics::{Budget, Metric, Outcome, Requests, Source, US, Value, to_f64};
use dkvs_net::{Counters, Responder};
use dkvs_proto::message::Answer;
use dkvs_proto::message::admin::Operation;
use dkvs_proto::message::client::{
    ClientAnswer, ClientRequest, Failure, Found, OwnCopy, Put, PutBody, Read, ReadMany,
};
use dkvs_proto::message::health::Health;
use dkvs_replica::{CommitTimes, Replica};
use dkvs_storage::Usage;
use tokio::time::Instant;

use crate::cluster_clock::ClusterClock;
use crate::eviction::metrics::EvictionMetrics;
use crate::health::Published;
use crate::register::metrics::RegisterMetrics;

/// The value of the `door` label for the native protocol.
const FRONT_END: &str = "dkvs";

/// The limits for the keys that all clients watch at one server.
const WATCHED_KEYS_MAX: usize = 131_072;
const WATCH_BYTES_MAX: usize = 128 << 20;

#[derive(Clone, Debug)]
pub(crate) struct WatchBudgets {
    pub(crate) keys: Budget,
    pub(crate) bytes: Budget,
}

/// The metrics of one server.
#[derive(Debug)]
pub struct Metrics {
    pub(crate) requests: Requests,
    pub(crate) health: Arc<Published>,
    pub(crate) registers: Arc<RegisterMetrics>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) watches: WatchBudgets,
    pub(crate) eviction: Arc<EvictionMetrics>,
    commits: Arc<CommitTimes>,
    /// `None` without a disk.
    disk: Option<Arc<Usage>>,
    network: Arc<Counters>,
    gc_watched: Arc<dkvs_metrics::Gauge>,
    pub(crate) epoch: AtomicU64,
    pub(crate) is_changing: AtomicBool,
    /// Partitions that this server must still sync with their new owners.
    pub(crate) to_compare: AtomicU64,
}

impl Metrics {
    pub(crate) fn new(
        replica: &Replica,
        network: Arc<Counters>,
        clock: Arc<ClusterClock>,
        eviction: EvictionMetrics,
    ) -> Self {
        Self {
            requests: Requests::new(FRONT_END, &Operation::ALL),
            health: Arc::default(),
            registers: Arc::new(RegisterMetrics::new()),
            clock,
            watches: WatchBudgets {
                keys: Budget::new(WATCHED_KEYS_MAX),
                bytes: Budget::new(WATCH_BYTES_MAX),
            },
            eviction: eviction.into(),
            commits: replica.commit_times.clone(),
            disk: replica.usage(),
            network,
            gc_watched: replica.in_use().gauge().clone(),
            epoch: AtomicU64::new(0),
            is_changing: AtomicBool::new(false),
            to_compare: AtomicU64::new(0),
        }
    }
}

impl Source for Metrics {
    fn metrics(&self) -> Vec<Metric> {
        let mut metrics = self.requests.metrics();
        self.commits.list(&mut metrics);
        self.registers.list(&mut metrics);
        metrics.extend(self.eviction.list());
        metrics.extend(self.disk.iter().flat_map(|usage| disk_metrics(usage)));
        let Counters { received, sent, junk, greeted, unsent, overloaded, expired, .. } = &*self.network;
        let datagrams = |direction: &str, count| {
            Metric::new("datagrams", "Datagrams that arrived and left.", Value::count(count))
                .label("direction", direction)
        };
        metrics.extend([datagrams("in", received), datagrams("out", sent)]);
        let reasons = [("junk", junk), ("unsent", unsent), ("overloaded", overloaded), ("expired", expired)];
        metrics.extend(reasons.into_iter().map(|(reason, count)| {
            let help = "Messages that had no effect. Their senders repeat them if they still need an answer.";
            Metric::new("datagrams_dropped", help, Value::count(count)).label("reason", reason)
        }));
        metrics.push(Metric::new(
            "handshakes",
            "Handshakes that callers began. Each caller begins one when it starts and one every half minute.",
            Value::count(greeted),
        ));
        metrics.push(Metric::new(
            "retransmissions",
            "Requests to other servers that were sent again.",
            Value::count(&self.network.retransmitted),
        ));
        let help = "Answers that asked their callers to slow down, because requests waited in line.";
        metrics.push(Metric::new("busy_answers", help, Value::count(&self.network.busy)));
        metrics.push(Metric::new(
            "turn_duration_seconds",
            "Time of a turn of the server's thread. All requests wait during a turn.",
            self.network.ticks_us.value(US),
        ));
        let gauge = |name, help, value| Metric::new(name, help, Value::Gauge(to_f64(value)));
        metrics.extend([
            gauge(
                "gc_watched_keys",
                "Deleted keys in the present rounds of tombstone GC.",
                self.gc_watched.level("").now,
            ),
            gauge(
                "watched_keys",
                "Keys that clients watch here, once for each client.",
                self.watches.keys.level("").now,
            ),
            gauge("epoch", "Counts the changes of servers.", self.epoch.load(Ordering::Relaxed)),
            gauge(
                "servers_changing",
                "Whether servers come or go at the moment: 1 or 0.",
                u64::from(self.is_changing.load(Ordering::Relaxed)),
            ),
            gauge(
                "change_partitions_left",
                "Partitions that this server has to copy to new owners before the change can end.",
                self.to_compare.load(Ordering::Relaxed),
            ),
        ]);
        let error_ms = self.clock.time().error_ms;
        let error_s = to_f64(error_ms.unsigned_abs()) / 1_000.0;
        metrics.push(Metric::new(
            "clock_error_seconds",
            "How far this server's clock is ahead of the median of its own and its peers'. Negative if it is behind.",
            Value::Gauge(if error_ms < 0 { -error_s } else { error_s }),
        ));
        metrics.extend(self.health.lock().lags.iter().map(|lag| {
            let help = "Age of this server's oldest write that another datacenter may lack.";
            let lag_s = Value::Gauge(to_f64(lag.lag_ms) / 1_000.0);
            Metric::new("datacenter_lag_seconds", help, lag_s).label("datacenter", &lag.datacenter)
        }));
        metrics.extend(self.health.lock().certificate_expires.map(|time| {
            let help = "When the certificate of the process expires, in seconds since 1970.";
            gauge("certificate_expiry_timestamp_seconds", help, time / 1_000)
        }));
        metrics
    }

    fn health(&self) -> Option<Health> {
        Some(self.health.lock().health.clone())
    }
}

fn disk_metrics(Usage { disk_bytes, reserved_bytes, stalls, stalled_us }: &Usage) -> [Metric; 4] {
    let read = |number: &AtomicU64| to_f64(number.load(Ordering::Relaxed));
    [
        Metric::new(
            "disk_bytes",
            "Bytes of the store's files, garbage included.",
            Value::Gauge(read(disk_bytes)),
        ),
        Metric::new(
            "disk_reserved_bytes",
            "Free bytes that are kept for flushes and compactions.",
            Value::Gauge(read(reserved_bytes)),
        ),
        Metric::new(
            "write_stalls",
            "Commits that were delayed because the disk was behind.",
            Value::count(stalls),
        ),
        Metric::new(
            "write_stall_seconds",
            "Time for which commits were delayed because the disk was behind.",
            Value::Counter(read(stalled_us) / 1e6),
        ),
    ]
}

/// A [`Responder`] that also records the request's outcome and latency.
#[derive(Debug)]
pub(crate) struct ClientReply {
    reply: Responder,
    metrics: Arc<Metrics>,
    /// `None` for a forwarded request, which the forwarding server counts, and for registers, which have their own.
    operation: Option<Operation>,
    arrived: Instant,
    /// Its background work follows the latency. Empty for a request that waits or scans by its nature.
    replica: Weak<Replica>,
}

impl ClientReply {
    pub(crate) fn new(
        reply: Responder,
        request: &ClientRequest,
        metrics: &Arc<Metrics>,
        replica: &Rc<Replica>,
    ) -> Self {
        let operation = match request {
            ClientRequest::Put(Put { forwarded: true, .. })
            | ClientRequest::ScopedPut(Put { forwarded: true, .. }, _)
            | ClientRequest::ReadRegisters(_)
            | ClientRequest::Propose(_)
            | ClientRequest::Watch(_)
            | ClientRequest::CheckContext { .. }
            | ClientRequest::ReadPages(_)
            | ClientRequest::WritePages(_)
            | ClientRequest::LargestCollections
            | ClientRequest::FrontEnd(_) => None,
            ClientRequest::Put(put) | ClientRequest::ScopedPut(put, _) => {
                Some(if put.body == PutBody::Tombstone { Operation::Delete } else { Operation::Put })
            }
            ClientRequest::Edit(_) => Some(Operation::Put),
            ClientRequest::Get(_) | ClientRequest::ScopedGet(..) => Some(Operation::Get),
            ClientRequest::Read(Read { with_values: true, .. })
            | ClientRequest::ReadMany(ReadMany { with_values: true, .. }) => Some(Operation::Read),
            ClientRequest::Read(Read { with_values: false, .. })
            | ClientRequest::ReadMany(ReadMany { with_values: false, .. }) => Some(Operation::Check),
            ClientRequest::List(_)
            | ClientRequest::ListItems(_)
            | ClientRequest::ReadRange(_)
            | ClientRequest::ListRegisters { .. } => Some(Operation::List),
        };
        let is_long = operation == Some(Operation::List)
            || matches!(request, ClientRequest::Watch(_) | ClientRequest::FrontEnd(_));
        let replica = if is_long { Weak::new() } else { Rc::downgrade(replica) };
        Self { reply, metrics: metrics.clone(), operation, arrived: Instant::now(), replica }
    }

    pub(crate) fn into_responder(self) -> Responder {
        self.reply
    }

    pub(crate) fn reach(&self) -> dkvs_net::Reach {
        self.reply.reach()
    }

    pub(crate) fn may_be_repeated(&self) -> bool {
        self.reply.may_be_repeated()
    }

    pub(crate) fn send(self, answer: ClientAnswer) {
        let now = Instant::now();
        let took = now - self.arrived;
        if let Some(replica) = self.replica.upgrade() {
            replica.pieces.client_answered(took, now);
        }
        if let Some(operation) = self.operation {
            let count = |outcome| self.metrics.requests.answered(operation, outcome, took);
            if let ClientAnswer::Copies(copies) = &answer {
                // The client retries the missing keys, which are counted then.
                copies.iter().flatten().for_each(|copy| count(outcome_of(operation, copy)));
            } else {
                count(outcome(operation, &answer));
            }
        }
        self.reply.send_owned(Answer::Client(answer));
    }
}

fn found(values: &[Found]) -> Outcome {
    let has_value = values.iter().any(|found| found.body != PutBody::Tombstone);
    if has_value { Outcome::Ok } else { Outcome::NotFound }
}

fn outcome_of(operation: Operation, copy: &OwnCopy) -> Outcome {
    if operation == Operation::Read { found(&copy.values) } else { Outcome::Ok }
}

fn outcome(operation: Operation, answer: &ClientAnswer) -> Outcome {
    match answer {
        ClientAnswer::Get(done) => found(&done.values),
        ClientAnswer::Copy(copy) => outcome_of(operation, copy),
        ClientAnswer::Copies(_)
        | ClientAnswer::Put(_)
        | ClientAnswer::List(_)
        | ClientAnswer::Range(_)
        | ClientAnswer::Pages(_)
        | ClientAnswer::PagesWritten
        | ClientAnswer::LargestCollections(_)
        | ClientAnswer::Edited(Ok(_))
        | ClientAnswer::Held(_)
        | ClientAnswer::Proposed(_)
        | ClientAnswer::Watched(_)
        | ClientAnswer::Checked(_)
        | ClientAnswer::FrontEnd(_) => Outcome::Ok,
        ClientAnswer::Edited(Err(_)) => Outcome::Unavailable,
        ClientAnswer::Failed(Failure::Refused(_)) => Outcome::Refused,
        ClientAnswer::Failed(Failure::Quorum(_)) => match operation {
            Operation::Put | Operation::Delete => Outcome::Unknown,
            Operation::Get | Operation::Read | Operation::Check | Operation::List => Outcome::Unavailable,
        },
    }
}
