//! Ctrl-C. The first one lets an operation clean up. If the operation is stuck, as in a write to a full pipe, the
//! second ends the process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag;

use crate::failure::{Exit, Failure};

/// Whether a Ctrl-C has come that no operation has noticed.
static IS_PENDING: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let is_pending = Arc::new(AtomicBool::new(false));
    // Handlers run in this order, so a signal sees only the flag of an earlier one.
    let _only_the_first_counts =
        flag::register_conditional_shutdown(SIGINT, Exit::Interrupted.status().into(), is_pending.clone())
            .and_then(|_| flag::register(SIGINT, is_pending.clone()));
    is_pending
});

/// Waits for Ctrl-C.
pub(crate) async fn ctrl_c() {
    let is_pending = LazyLock::force(&IS_PENDING);
    if tokio::signal::ctrl_c().await.is_err() {
        return std::future::pending().await;
    }
    is_pending.store(false, Ordering::SeqCst);
}

pub(crate) async fn until_ctrl_c<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = ctrl_c() => Err(Failure::Interrupted { can_go_on: false }),
        ended = work => ended,
    }
}
