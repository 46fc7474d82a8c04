//! Runs the *sweeps* that are due, which delete the pages that changes have replaced. Also keeps track of the largest
//! collection.
//!
//! A sweep yields to clients only until the next sweep is due. Its work is proportional to their changes, so it must
//! keep up with them.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_metrics::memory::{self, Share};
use dkvs_replica::ReplicaError;
use dkvs_replica::registers::Swept;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::requests::register::Registers;

const TICK: Duration = Duration::from_millis(500);

/// The delay between the start of a sweep and its first deletion. A tree that was current can therefore be read for
/// this long without a pin.
const GRACE: Duration = Duration::from_secs(2);

/// Limits for the sweeps that have begun, and for those that read and delete concurrently.
const BEGUN_MAX: usize = 8_192;
const WORKING_MAX: usize = 16;

/// A sweep *marks* the pages that are in use, and deletes the others. This is the most marks for each level of its
/// tree. Each takes about 30 bytes.
const MARKS_MAX: usize = 1 << 20;

/// The pause after a sweep that has failed.
const RETRY: Duration = Duration::from_secs(5);

/// The longest pause of sweeps while a register receives its first tree.
const ARRIVAL_PAUSE_MAX: Duration = Duration::from_secs(120);

/// The sweeps under way. Dropping it stops them.
struct Sweeps {
    /// The sweep tasks. Each returns the name of its register.
    tasks: JoinSet<Bytes>,
    names: BTreeSet<Bytes>,
    permits: Rc<Semaphore>,
    /// The last name that was read from the index.
    cursor: Bytes,
}

impl Registers {
    /// Runs until dropped. A server without large collections reads nothing after the first tick.
    pub(in crate::requests::register) async fn maintain_pages(self: &Rc<Self>) {
        let replica = &self.owners.replica;
        let permits = Rc::new(Semaphore::new(WORKING_MAX));
        let mut sweeps =
            Sweeps { tasks: JoinSet::new(), names: BTreeSet::new(), permits, cursor: Bytes::new() };
        let mut has_news = true;
        loop {
            sleep(TICK).await;
            replica.release_pins();
            has_news |= replica.take_page_news();
            while let Some(Ok(name)) = sweeps.tasks.try_join_next() {
                sweeps.names.remove(&name);
                has_news = true;
            }
            if has_news {
                let is_done = self.begin_sweeps(&mut sweeps).await;
                let largest = self.find_largest().await;
                has_news = !matches!(is_done, Ok(true)) || largest.is_err();
                if let Ok(largest) = largest {
                    // A key may fill up without changing the size of its bundle much.
                    has_news |= self.is_worth_watching(largest.len);
                    self.metrics.set_largest(largest);
                }
            }
        }
    }

    /// Starts the sweeps that are due, up to the limit. Returns whether it has read the whole index.
    async fn begin_sweeps(self: &Rc<Self>, sweeps: &mut Sweeps) -> Result<bool, ReplicaError> {
        let is_from_start = sweeps.cursor.is_empty();
        while sweeps.names.len() < BEGUN_MAX {
            let names = self.owners.replica.unswept_registers(&sweeps.cursor).await?;
            sweeps.cursor = names.last().cloned().unwrap_or_default();
            if names.is_empty() {
                return Ok(is_from_start);
            }
            for name in names.into_iter().filter(|name| sweeps.names.insert(name.clone())) {
                sweeps.tasks.spawn_local(self.clone().sweep_pages(name, sweeps.permits.clone()));
            }
        }
        Ok(false)
    }

    /// The mark limit of a sweep. Tests that make pages tiny also get a low limit, so that their sweeps run out of
    /// marks.
    fn marks_max(&self) -> usize {
        let entries_max = self.config.page_limits.entries_max;
        memory::scaled(MARKS_MAX, Share::Backlog).min(entries_max.saturating_pow(3) / 2)
    }

    async fn sweep_pages(self: Rc<Self>, name: Bytes, permits: Rc<Semaphore>) -> Bytes {
        let replica = &self.owners.replica;
        let mut began = Instant::now();
        let mut has_tree = true;
        let sweep = async {
            let sweep = replica.begin_sweep(&name).await?.with_marks_max(self.marks_max());
            has_tree = sweep.has_tree();
            sleep(GRACE).await;
            let _permit = permits.acquire().await;
            began = Instant::now();
            replica.finish_sweep(sweep).await
        };
        let pause = match sweep.await {
            Ok(Swept::Clean) => Duration::ZERO,
            // Further sweeps would mark the growing tree again and again, and find no garbage.
            Ok(Swept::Again) if !has_tree => {
                let pause = began.elapsed();
                while replica.is_receiving(&name, GRACE) && began.elapsed() < ARRIVAL_PAUSE_MAX {
                    sleep(TICK).await;
                }
                pause
            }
            // A long read, or a long copy from other owners, keeps making new sweeps due. So pause for as long as this
            // sweep took.
            Ok(Swept::Again) => began.elapsed(),
            Ok(Swept::Lost(lost)) => {
                if self.repair_pages(&name, lost).await {
                    Duration::ZERO
                } else {
                    RETRY + began.elapsed()
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot sweep the pages of a collection now");
                RETRY
            }
        };
        sleep(pause).await;
        name
    }
}
