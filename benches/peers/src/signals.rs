//! Turns Ctrl-C and its like into an error, so that servers and their directories do not outlive the program.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use tokio::signal::unix::{SignalKind, signal};

static IS_STOPPED: AtomicBool = AtomicBool::new(false);

pub(crate) fn catch() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let signals = {
        let _entered = runtime.enter();
        [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()].map(signal)
    };
    for signal in signals {
        let mut signal = signal?;
        runtime.spawn(async move {
            signal.recv().await;
            IS_STOPPED.store(true, Ordering::Relaxed);
        });
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(())
}

/// Fails once a signal has arrived.
pub(crate) fn check() -> Result<()> {
    ensure!(!IS_STOPPED.load(Ordering::Relaxed), "stopped");
    Ok(())
}
