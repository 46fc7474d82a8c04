//! Signal handling. The first SIGINT or SIGTERM starts a clean stop, and the second exits at once. SIGHUP reloads the
//! cluster key and the certificate, which is harmless when a closing terminal sends it.
//!
//! Until a server serves, the first signal ends the process. That is safe, and does not wait for a long migration.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// The conventional status after an interrupt: 128 + SIGINT.
const STATUS_INTERRUPTED: i32 = 130;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Stop,
    Reload,
}

/// Records the requests that signals have made, until the process can act on them.
pub(crate) struct Signals {
    has_handlers: bool,
    state: Arc<SignalState>,
}

#[derive(Default)]
struct SignalState {
    is_serving: AtomicBool,
    stop: CancellationToken,
    reload: Notify,
}

impl Signals {
    pub(crate) fn new() -> anyhow::Result<Self> {
        let mut signals = Self { has_handlers: false, state: Arc::default() };
        // Process 1 of a container ignores signals for which it has no handler, so it needs the handlers at once.
        if std::process::id() == 1 {
            signals.install_handlers()?;
        }
        Ok(signals)
    }

    /// From now on, the first stop signal asks for a clean stop. Call this before a server serves.
    pub(crate) fn begin_serving(&mut self) -> anyhow::Result<()> {
        self.state.is_serving.store(true, Ordering::Relaxed);
        if self.has_handlers { Ok(()) } else { self.install_handlers() }
    }

    /// A token that is cancelled once a clean stop has been requested.
    pub(crate) fn stop(&self) -> &CancellationToken {
        &self.state.stop
    }

    pub(crate) async fn next(&self) -> Asked {
        tokio::select! {
            () = self.state.stop.cancelled() => Asked::Stop,
            () = self.state.reload.notified() => Asked::Reload,
        }
    }

    fn install_handlers(&mut self) -> anyhow::Result<()> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        let mut hangup = listen(SignalKind::hangup())?;
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let state = self.state.clone();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = hangup.recv() => state.reload.notify_one(),
                    _ = interrupt.recv() => state.stop_or_exit(),
                    _ = terminate.recv() => state.stop_or_exit(),
                }
            }
        });
        self.has_handlers = true;
        Ok(())
    }
}

impl SignalState {
    fn stop_or_exit(&self) {
        if self.stop.is_cancelled() {
            tracing::warn!("stopped at once by a second signal; the next start will recover the data");
        } else if self.is_serving.load(Ordering::Relaxed) {
            self.stop.cancel();
            return;
        }
        crate::stderr::flush();
        std::process::exit(STATUS_INTERRUPTED);
    }
}
