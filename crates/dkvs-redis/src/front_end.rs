//! The state that all connections share.
//!
//! Each thread has its own cluster client, and batches and caches its own reads. All other state is shared. So the
//! writes of a key wait in one queue, whichever threads they come from.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dkvs::register::BUNDLES;
use dkvs::{Client, ServerName};
use dkvs_commands::glob;
use dkvs_core::keyspace::Keyspace;
use dkvs_driver::absence::Absences;
use dkvs_driver::read::cache::ReadCacheConfig;
use dkvs_metrics::Budget;
use dkvs_metrics::busy_keys::BusyKeys;
use dkvs_metrics::memory::{self, Share};
use dkvs_proto::message::activity::FrontEndActivity;
use dkvs_proto::message::refused::{RefusalReason, USE_BUNDLE};
use dkvs_transaction::backpressure::Backpressure;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine::workers::Workers;
use dkvs_transaction::{BundleSizes, Transactions, machine};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::address::Address;
use crate::clients::Clients;
use crate::command_stats::CommandStats;
use crate::config::Config;
use crate::keyspace::atomic::{Audience, Registers};
use crate::keyspace::blocked::Blocked;
use crate::keyspace::databases::Databases;
use crate::keyspace::quorum::{Edits, QuorumClient, Reads, Writes};
use crate::monitors::Monitors;
use crate::peers::Peers;
use crate::peers::drain::Drain;
use crate::pubsub::Subscriptions;
use crate::request_budget::RequestBudget;
use crate::script_cache::SharedScripts;
use crate::slow_log::SlowLog;
use crate::tracking::Tracking;

/// How long an operation may take while its servers are slow but still respond.
const OPERATION_MAX: Duration = Duration::from_secs(30);

/// How long a client that asks for the master waits for the writer to answer.
const WRITER_SEARCH_MAX: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct FrontEnd {
    pub(crate) cluster: Client,
    pub(crate) quorum_client: Arc<QuorumClient>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) writes: Arc<Writes>,
    pub(crate) edits: Arc<Edits>,
    pub(crate) registers: Arc<Registers>,
    pub(crate) blocked: Arc<Blocked>,
    pub(crate) databases: Arc<Databases>,
    pub(crate) scripts: Arc<SharedScripts>,
    pub(crate) workers: Arc<Workers>,
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) tracking: Arc<Tracking>,
    pub(crate) peers: Arc<Peers>,
    /// The address that the other front ends are told. An empty host stands for that of the server.
    pub(crate) address: Arc<OnceLock<Address>>,
    /// The server of database 0's writer, when a client has last asked for the master. `None` unless it is another one.
    pub(crate) other_writer: Arc<Mutex<Option<ServerName>>>,
    pub(crate) drain: Arc<Drain>,
    pub(crate) slow_log: Arc<SlowLog>,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) command_stats: Arc<CommandStats>,
    pub(crate) busy_keys: Arc<BusyKeys>,
    /// The number of keys under each stored number, as `INFO` last estimated it.
    pub(crate) register_counts: Arc<[AtomicU64; BUNDLES.end as usize]>,
    /// Memory for replies.
    pub(crate) budget: Budget,
    pub(crate) config: Config,
    pub(crate) clients: Arc<Clients>,
    pub(crate) started: Instant,
    /// Memory for long requests.
    pub(crate) request_bytes: RequestBudget,
    /// Memory for subscriptions and blocked commands. They may stay for days, so long requests must not wait for them.
    pub(crate) waiter_bytes: Budget,
    /// The number of connections that were closed since the last [`tick`](Self::tick) because their bundle was
    /// unavailable.
    closed_by_outage: Arc<AtomicU64>,
    /// The number of closed connections whose waiting writes were dropped since the last tick.
    dropped_writes: Arc<AtomicU64>,
    /// The same for connections that were closed during an absence.
    late_writes: Arc<AtomicU64>,
    /// The total number of commands at the last tick. `commands_per_s` is its growth in the second before that tick.
    commands_at_tick: Arc<AtomicU64>,
    commands_per_s: Arc<AtomicU64>,
}

impl FrontEnd {
    pub(crate) fn new(cluster: Client, config: Config, command_stats: CommandStats) -> Self {
        let budget = config.metrics.reply_bytes.get_or_init(|| Budget::new(config.reply_bytes_max)).clone();
        let waiter_bytes = Budget::new(config.request_bytes_max.min(memory::share(Share::Waiters)));
        let cluster = prepared(&cluster, &config);
        let backpressure = Backpressure::new(cluster.timeout(), budget.clone());
        let quorum_client = Arc::new(QuorumClient::new(cluster.clone(), backpressure.clone()));
        let workers = Arc::<Workers>::default();
        let databases = Arc::new(Databases::new(cluster.clone()));
        let subscriptions = Arc::new(Subscriptions::new(budget.clone(), config.master_name.clone()));
        let peers = Peers::new(cluster.clone(), subscriptions.clone(), config.inbox.clone());
        let tracking = Tracking::new();
        let audience = Audience {
            tracking: tracking.clone(),
            peers: peers.clone(),
            evicted_keys: config.evicted_keys.clone(),
            inbox: config.inbox.clone(),
        };
        let transactions = Arc::new(Transactions::new(
            cluster.driver().clone(),
            backpressure,
            workers.clone(),
            cluster.driver().page_memory().unwrap_or_else(machine::page_memory),
            BundleSizes::new(config.eviction.clone()),
            Arc::new(audience),
        ));
        let registers = Arc::new(Registers::new(cluster.driver().clone(), transactions));
        let reads = Reads::new(quorum_client.clone(), budget.clone());
        Self {
            writes: Writes::new(quorum_client.clone(), reads.clone(), cluster.value_len_max()),
            edits: Edits::new(quorum_client.clone(), cluster.value_len_max()),
            reads,
            quorum_client,
            databases,
            cluster,
            registers,
            blocked: Arc::new(Blocked::new(waiter_bytes.clone())),
            scripts: SharedScripts::new(peers.clone()),
            workers,
            subscriptions,
            tracking,
            peers,
            address: Arc::default(),
            other_writer: Arc::default(),
            drain: Arc::default(),
            slow_log: Arc::new(SlowLog::new()),
            monitors: Monitors::new(),
            command_stats: Arc::new(command_stats),
            busy_keys: Arc::default(),
            register_counts: Arc::new(std::array::from_fn(|_| AtomicU64::new(0))),
            budget,
            request_bytes: RequestBudget::new(config.request_bytes_max),
            waiter_bytes,
            config,
            clients: Arc::new(Clients::new(machine::random())),
            started: Instant::now(),
            closed_by_outage: Arc::default(),
            dropped_writes: Arc::default(),
            late_writes: Arc::default(),
            commands_at_tick: Arc::default(),
            commands_per_s: Arc::default(),
        }
    }

    /// The same front end, for the thread whose client is `cluster`.
    pub(crate) fn with_client(&self, cluster: Client) -> Self {
        let cluster = prepared(&cluster, &self.config);
        let quorum_client = self.quorum_client.with_thread(cluster.clone());
        let reads = Reads::new(quorum_client.clone(), self.budget.clone());
        Self {
            writes: self.writes.with_thread(quorum_client.clone(), reads.clone()),
            edits: self.edits.with_thread(quorum_client.clone()),
            registers: self.registers.with_thread(cluster.driver().clone(), self.workers.clone()),
            reads,
            quorum_client,
            cluster,
            ..self.clone()
        }
    }

    /// Whether a quorum key matches `redis_merge_keys`, and so accepts the commands of counters and collections.
    pub(crate) fn merges(&self, key: &[u8]) -> bool {
        self.config.merge_keys.iter().any(|pattern| glob::matches(pattern.as_bytes(), key))
    }

    /// Refuses a command that quorum keys cannot run. Many libraries swallow errors, so it is counted and logged too.
    pub(crate) fn refuse(&self, command: &str) -> Failure {
        // A subcommand counts as its command.
        let command = command.split('|').next().unwrap_or(command);
        if self.config.metrics.count_refusals(RefusalReason::QuorumKeys, command, 1) == 1 {
            tracing::warn!(
                command,
                "quorum keys refuse a Redis command that needs an atomic change: let the client {USE_BUNDLE}"
            );
        }
        Failure::needs_register(command)
    }

    /// Counts a failure as a refusal if Redis would have run the command. `command` is its name in the command table.
    pub(crate) fn note_failure(&self, command: &str, failure: &Failure) {
        // `refuse` has already counted the refusals by quorum keys, and a `dkvs.*` command is no refusal, because Redis
        // lacks it too.
        if let Some(reason) = failure.refusal().filter(|reason| *reason != RefusalReason::QuorumKeys)
            && !command.starts_with("dkvs.")
        {
            self.note_refusal(&command.to_uppercase().replace('|', " "), reason);
        }
    }

    /// Counts a refusal, and logs the first of its kind. The log omits the error text, which may quote keys.
    pub(crate) fn note_refusal(&self, command: &str, reason: RefusalReason) {
        if self.config.metrics.count_refusals(reason, command, 1) == 1 {
            let advice = reason.advice();
            let reason = reason.name();
            tracing::warn!(
                command,
                reason,
                "the Redis front end refuses a command that Redis does: {advice}"
            );
        }
    }

    /// Counts a connection that an outage closed in place of an error reply. Its client gets no reason, so the next
    /// tick logs one.
    pub(crate) fn note_outage(&self) {
        self.closed_by_outage.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a closed connection whose waiting writes were dropped for lack of memory.
    pub(crate) fn note_dropped_writes(&self) {
        self.dropped_writes.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a connection whose writes were dropped, because its client has closed it during an absence.
    pub(crate) fn note_late_writes(&self) {
        self.late_writes.fetch_add(1, Ordering::Relaxed);
    }

    /// The stored number of the bundle whose writer is the master of Sentinel and cluster clients.
    pub(crate) fn first_bundle(&self) -> u8 {
        if let Some(Keyspace::Bundle(db)) = self.databases.keyspace(0) { db } else { BUNDLES.start }
    }

    /// Renews [`other_writer`](Self::other_writer).
    pub(crate) async fn find_writer(&self) {
        let transactions = &self.registers.transactions;
        let db = self.first_bundle();
        let found = if transactions.is_writer(db) || self.peers.all().is_empty() {
            None
        } else {
            timeout(WRITER_SEARCH_MAX, transactions.other_writer(db)).await.ok().flatten()
        };
        *self.other_writer.lock() = found;
    }

    pub(crate) fn absences(&self) -> &Arc<Absences> {
        self.cluster.driver().absences()
    }

    /// Checks whether the front end should drain, that is, send its clients to other servers. Returns whether all
    /// connections must close now.
    pub(crate) fn follow_drain(&self) -> bool {
        let must_close = self.drain.follow(self.peers.drain_reason(), Instant::now());
        let is_draining = self.drain.reason().is_some();
        self.config.metrics.set_draining(is_draining);
        // A draining front end may miss the writes of others, so its clients must drop the keys that they cache.
        if is_draining && self.tracking.reader_count() > 0 {
            let tracking = self.tracking.clone();
            tokio::spawn(async move { tracking.invalidate_all().await });
        }
        must_close
    }

    pub(crate) fn activity(&self) -> FrontEndActivity {
        FrontEndActivity {
            server: self.cluster.driver().own_servers().first().map(ToString::to_string).unwrap_or_default(),
            slowest: self.slow_log.slowest(),
            busiest: self.busy_keys.report(),
        }
    }

    /// Runs once a second: closes connections that have timed out, updates statistics, and logs the failures that
    /// cannot be reported to clients.
    pub(crate) fn tick(&self) {
        self.clients.check(self.config.idle_max, &self.config.credentials);
        self.peers.held_up.tick();
        self.config.metrics.set_long_steps(self.registers.transactions.long_steps.reports());
        let commands = self.command_stats.total();
        let before = self.commands_at_tick.swap(commands, Ordering::Relaxed);
        self.commands_per_s.store(commands.saturating_sub(before), Ordering::Relaxed);
        let connections = self.closed_by_outage.swap(0, Ordering::Relaxed);
        if connections > 0 {
            tracing::warn!(
                connections,
                "closing Redis connections to bundles whose servers are away or overloaded: see 'dkvs-client status'"
            );
        }
        let connections = self.dropped_writes.swap(0, Ordering::Relaxed);
        if connections > 0 {
            tracing::warn!(
                connections,
                "dropping the waiting writes of closed Redis connections, which have filled half of \
                 redis_request_bytes_max: 'dkvs-client status' tells what holds them up"
            );
        }
        let connections = self.late_writes.swap(0, Ordering::Relaxed);
        if connections > 0 {
            tracing::warn!(
                connections,
                "dropping the writes of Redis clients that have closed their connections while this server was \
                 paused or cut off"
            );
        }
    }

    /// The approximate number of commands in the last second.
    pub(crate) fn commands_per_s(&self) -> u64 {
        self.commands_per_s.load(Ordering::Relaxed)
    }
}

/// Configures a thread's cluster client for the front end.
fn prepared(cluster: &Client, config: &Config) -> Client {
    cluster.driver().wait_for_progress(OPERATION_MAX);
    cluster.driver().enable_read_cache(ReadCacheConfig::default());
    config.metrics.read_caches.add(cluster.driver());
    cluster.driver().with_collections().into()
}
