//! Keeps a write from starting if its client has closed the connection during an [absence](dkvs_driver::absence).
//!
//! Hyper drops a request when its connection closes. But it looks only once it has read the whole request, and the
//! write would have started by then. So after an absence, a write first waits for a moment.

use std::sync::Arc;

use dkvs_driver::absence::{self, Absences, GRACE};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// What a connection knows of its client.
pub(crate) struct Presence {
    absences: Arc<Absences>,
    /// When the client last proved that it has not failed over.
    confirmed: Mutex<Instant>,
}

impl Presence {
    /// Call it when the connection is accepted.
    pub(crate) fn new(absences: Arc<Absences>) -> Self {
        Self { absences, confirmed: Mutex::new(absence::opened_at()) }
    }

    pub(crate) fn is_doubted(&self) -> bool {
        self.absences.doubts(*self.confirmed.lock())
    }

    /// Gives hyper the time to notice a close. That proves something only if the request `is_whole`.
    pub(crate) async fn confirm(&self, is_whole: bool) {
        sleep(GRACE).await;
        if is_whole {
            *self.confirmed.lock() = Instant::now();
        }
    }
}
