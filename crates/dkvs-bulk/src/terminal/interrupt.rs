//! Ctrl-C. The first one lets an operation clean up. If the operation is stuck, as in a write to a full pipe, the
//! second ends the process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::SIGINT;
use signal_hook::flag;
use tokio::signal::unix::{SignalKind, signal};

use crate::error::Error;

/// The exit status after Ctrl-C, as shells report it.
pub const INTERRUPTED_STATUS: u8 = 130;

/// Whether a Ctrl-C has arrived that no operation has handled yet.
static IS_PENDING: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let is_pending = Arc::new(AtomicBool::new(false));
    // Handlers run in this order, so a signal sees only the flag of an earlier one.
    let _only_the_first_counts =
        flag::register_conditional_shutdown(SIGINT, INTERRUPTED_STATUS.into(), is_pending.clone())
            .and_then(|_| flag::register(SIGINT, is_pending.clone()));
    is_pending
});

/// Waits for Ctrl-C.
pub async fn ctrl_c() {
    let is_pending = LazyLock::force(&IS_PENDING);
    if tokio::signal::ctrl_c().await.is_err() {
        return std::future::pending().await;
    }
    is_pending.store(false, Ordering::SeqCst);
}

/// Waits for Ctrl-C or SIGTERM.
pub(crate) async fn stop_signal() {
    let Ok(mut terminate) = signal(SignalKind::terminate()) else { return ctrl_c().await };
    tokio::select! {
        () = ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

/// Runs `work`, and drops it at Ctrl-C.
pub async fn until_ctrl_c<T, E: From<Error>>(work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
    tokio::select! {
        biased;
        () = ctrl_c() => Err(Error::Interrupted { can_resume: false }.into()),
        ended = work => ended,
    }
}
