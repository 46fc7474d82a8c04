//! Signal handling. The first SIGINT or SIGTERM starts a clean stop, and the second exits at once. SIGHUP reloads the
//! keys, which is harmless when a closing terminal sends it.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The conventional status after an interrupt: 128 + SIGINT.
const STATUS_INTERRUPTED: i32 = 130;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    Stop,
    Reload,
}

/// Handlers for SIGINT (Ctrl-C), SIGTERM and SIGHUP. Once installed, these signals no longer kill the process.
pub(crate) struct Signals {
    hangup: Signal,
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn install() -> io::Result<Self> {
        Ok(Self {
            hangup: signal(SignalKind::hangup())?,
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    pub(crate) async fn next(&mut self) -> Asked {
        tokio::select! {
            _ = self.hangup.recv() => Asked::Reload,
            _ = self.interrupt.recv() => Asked::Stop,
            _ = self.terminate.recv() => Asked::Stop,
        }
    }

    /// Exits at the next stop signal, even in the middle of a clean stop.
    pub(crate) fn exit_at_next(mut self) {
        tokio::spawn(async move {
            while self.next().await != Asked::Stop {}
            tracing::warn!("stopped at once by a second signal; the next start will recover the data");
            crate::stderr::flush();
            std::process::exit(STATUS_INTERRUPTED);
        });
    }
}

/// Runs `start`, and lets a stop signal end the process meanwhile. That is the default, except for the first process of
/// a container: the kernel drops the signals that it has no handler for.
pub(crate) async fn interruptible<T>(start: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    if std::process::id() != 1 {
        return start.await;
    }
    let mut signals = Signals::install()?;
    let watch = tokio::spawn(async move {
        while signals.next().await != Asked::Stop {}
        crate::stderr::flush();
        std::process::exit(STATUS_INTERRUPTED);
    });
    let started = start.await;
    watch.abort();
    started
}
