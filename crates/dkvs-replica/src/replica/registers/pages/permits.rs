//! Limits the work on pages that runs on the store's threads at a time, and with that its memory.
//!
//! The cost of a command is not known in advance. So a *permit*, the right to a thread, has a class that bounds the
//! bytes of pages its work may read. All work begins with a permit of the shortest class, and trades it for a permit of
//! a longer class as it grows. If none is free, the work gives up its thread and its pages, waits, and starts over.
//! Short work thus never waits for long work to end.

use std::sync::Arc;

use dkvs_metrics::memory::{self, Share};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The classes of permits. Together they leave 8 of the store's 32 threads for reads of records.
const CLASSES: [PermitClass; 3] = [
    PermitClass { work_max: 2 << 20, permits: 16, share: Share::ShortCommands },
    PermitClass { work_max: 16 << 20, permits: 6, share: Share::ShortCommands },
    PermitClass { work_max: usize::MAX, permits: 2, share: Share::LongCommands },
];

struct PermitClass {
    /// The most work that a permit of this class covers, in bytes of pages.
    work_max: usize,
    /// The number of permits with ample memory, and the memory share by which that number is scaled.
    permits: usize,
    share: Share,
}

/// The free permits of each class. Its clones share them.
#[derive(Clone, Debug)]
pub(super) struct PagePermits([Arc<Semaphore>; CLASSES.len()]);

/// The right to a thread of the store, and to the memory for some work on pages.
#[derive(Debug)]
pub struct PagePermit {
    pool: PagePermits,
    class: usize,
    held: OwnedSemaphorePermit,
    /// The work for which no permit was free.
    refused: Option<usize>,
}

impl PagePermits {
    pub(super) fn new() -> Self {
        Self(CLASSES.map(|class| Arc::new(Semaphore::new(memory::scaled(class.permits, class.share)))))
    }

    /// Waits for a permit that covers this much work, first come, first served.
    pub(super) async fn take(self, work: usize) -> PagePermit {
        let class = class_of(work);
        let held = self.0[class].clone().acquire_owned().await.expect("nobody closes the semaphores");
        PagePermit { pool: self, class, held, refused: None }
    }
}

impl PagePermit {
    /// Whether the permit covers this much work, if necessary after a trade. A refusal is final.
    pub(super) fn try_cover(&mut self, work: usize) -> bool {
        let class = class_of(work);
        if class > self.class && self.refused.is_none() {
            match self.pool.0[class].clone().try_acquire_owned() {
                Ok(held) => {
                    self.held = held;
                    self.class = class;
                }
                Err(_) => self.refused = Some(work),
            }
        }
        self.refused.is_none()
    }

    pub(super) fn refused(&self) -> Option<usize> {
        self.refused
    }
}

fn class_of(work: usize) -> usize {
    CLASSES.partition_point(|class| class.work_max < work)
}
