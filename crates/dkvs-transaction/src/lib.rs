//! Transactions: scripts, `MULTI`, changes whose reply may be long, and all commands in a bundle.
//!
//! A register has one queue here. The queued transactions run in order on its working copy, as a batch, and share its
//! commit. So many connections on a hot key neither conflict nor each wait for a sync.
//!
//! A bundle has one *writer*, the front end that runs all its transactions. Any other front end only relays them.
//!
//! ```text
//!   origin: queue ──> relay ──┐                                  ┌──> relay ──> reply
//!   writer: queue <───────────┴──> step: run, seal, commit ──────┴──> reply
//!             ^                      │
//!             └──────────────────────┘  after a failure: read again, separate, become long, purge or wait
//! ```
//!
//! | a transaction is | in |
//! |---|---|
//! | queued | `queue/serve.rs`, with its [`jobs`] |
//! | sent to the writer, if that is elsewhere | `relay/origin.rs`, and received in `relay/link.rs` |
//! | run | `batch/mod.rs`, on the thread that `step/run.rs` chooses, or alone in `long_step/` |
//! | kept, if it blocks | `writer/waiters.rs` |
//! | committed and answered | `step/commit.rs`; `step/undecided.rs` if the outcome is unknown |
//! | repeated | `step/mod.rs`, as the table in `step/repeat.rs` decides |
//!
//! `writer/mod.rs` says how a front end becomes the writer, and `relay/mod.rs` how a command counts once when the
//! writer changes. The Redis front end calls [`Transactions`], and is called back through its [`hooks`].
//! [`dkvs_commands::transaction`] follows one script through a page miss and its commit.

// The life of a transaction.
mod batch;
pub mod jobs;
mod long_step;
mod patience;
mod purge;
mod queue;
mod queued;
mod relay;
mod step;
mod writer;

// What the front end supplies.
pub mod hooks;
pub mod tracked;

// What transactions share with the front end's other commands.
pub mod backpressure;
pub mod failure;
pub mod machine;
pub mod procedure_limits;
pub mod reply_budget;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dkvs_driver::Driver;
use dkvs_driver::register::PageMemory;
use dkvs_metrics::LenEstimate;

use self::backpressure::Backpressure;

use self::hooks::Hooks;
pub use self::long_step::LongSteps;
use self::machine::work_queue::WorkQueue;
use self::machine::workers::Workers;
pub use self::purge::eviction::{BundleLen, BundleSizes};
use self::queue::Arrivals;
pub use self::writer::wait::Wait;
use crate::writer::mailbox::{Bundles, Mailbox};

/// The pause before a commit is retried. Some failures return at once, and would cause a busy loop.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// One thread's handle to the transactions of a front end.
pub struct Transactions {
    cluster: Driver,
    /// The front end's budgets for long values and replies.
    pub backpressure: Backpressure,
    /// The work that waits for a worker.
    pub work_queue: Arc<WorkQueue>,
    /// The long steps of all threads.
    pub long_steps: Arc<LongSteps>,
    arrivals: Arc<Arrivals>,
    bundles: Arc<Bundles>,
    page_memory: PageMemory,
    bundle_sizes: Arc<BundleSizes>,
    hooks: Arc<dyn Hooks>,
    /// An estimate of the length of the next transaction's value, from the recent ones.
    transacted_len: LenEstimate,
    /// The expired keys of bundles that commits have deleted.
    pub expired_keys: Arc<AtomicU64>,
}

impl Transactions {
    /// The handle of a front end's first thread.
    pub fn new(
        cluster: Driver,
        backpressure: Backpressure,
        workers: Arc<Workers>,
        page_memory: PageMemory,
        bundle_sizes: Arc<BundleSizes>,
        hooks: Arc<dyn Hooks>,
    ) -> Self {
        cluster.set_page_memory(page_memory.clone());
        Self {
            cluster,
            backpressure,
            work_queue: WorkQueue::new(workers),
            long_steps: Arc::new(LongSteps::new(machine::step_limits())),
            arrivals: Arc::default(),
            bundles: Arc::new(Bundles::new()),
            page_memory,
            bundle_sizes,
            hooks,
            transacted_len: LenEstimate::new(0),
            expired_keys: Arc::default(),
        }
    }

    /// A handle for another thread, which shares the transaction queues and the page cache.
    pub fn with_thread(&self, cluster: Driver, workers: Arc<Workers>) -> Arc<Self> {
        Arc::new(Self {
            long_steps: self.long_steps.clone(),
            arrivals: self.arrivals.clone(),
            bundles: self.bundles.clone(),
            expired_keys: self.expired_keys.clone(),
            ..Self::new(
                cluster,
                self.backpressure.clone(),
                workers,
                self.page_memory.clone(),
                self.bundle_sizes.clone(),
                self.hooks.clone(),
            )
        })
    }

    fn mailbox(&self, db: u8) -> &Arc<Mailbox> {
        &self.bundles.mailboxes[usize::from(db)]
    }
}
