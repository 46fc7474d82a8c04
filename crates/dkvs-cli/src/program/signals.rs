//! The signals that would end this process, caught so that a program can get them first.

use std::fs::{self, File};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;

use nix::unistd::{getpgrp, tcgetpgrp};
use rustix::process::Signal;
use signal_hook::flag::register_conditional_default;
use signal_hook::low_level::emulate_default_handler;
use tokio::signal::unix::{self, SignalKind};

use crate::failure::Failure;

const CAUGHT: [Signal; 6] =
    [Signal::INT, Signal::QUIT, Signal::TERM, Signal::HUP, Signal::USR1, Signal::USR2];

/// The signals to catch. A signal that was ignored when this process started, as under `nohup`, is left out. It must
/// stay ignored, or the user's program would not inherit that.
static HEEDED: LazyLock<Vec<Signal>> = LazyLock::new(|| {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    CAUGHT.into_iter().filter(|signal| mask.unwrap_or(0) & 1 << (signal.as_raw() - 1) == 0).collect()
});

/// Whether signals have their default action. A handler cannot be removed, so an extra one emulates the default while
/// this is set. SIGINT is exempt: the prompt, which outlives a program, handles Ctrl-C by itself.
static IS_DEFAULT: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| {
    let is_default = Arc::new(AtomicBool::new(false));
    for signal in HEEDED.iter().filter(|signal| **signal != Signal::INT) {
        let _ = register_conditional_default(signal.as_raw(), is_default.clone());
    }
    is_default
});

/// Catches the signals until it is dropped.
pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The last signal that was caught.
    pub(crate) last: Option<Signal>,
}

impl Signals {
    pub(crate) fn catch() -> Result<Self, Failure> {
        IS_DEFAULT.store(false, Ordering::SeqCst);
        let catch = |&signal: &Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let streams = HEEDED.iter().map(catch).collect::<Result<_, _>>().map_err(Failure::Runtime)?;
        Ok(Self { streams, last: None })
    }

    pub(crate) async fn next(&mut self) -> Signal {
        let caught = poll_fn(|cx| {
            for (signal, stream) in &mut self.streams {
                if stream.poll_recv(cx).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        });
        let signal = caught.await;
        *self.last.insert(signal)
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        IS_DEFAULT.store(true, Ordering::SeqCst);
    }
}

/// Whether a terminal may have sent this signal. It sends them to the whole job, so they must not be forwarded.
pub(crate) fn is_from_keyboard(signal: Signal) -> bool {
    let is_in_foreground =
        || File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()));
    [Signal::INT, Signal::QUIT].contains(&signal) && is_in_foreground()
}

/// Ends this process as if it had not caught the signal. Only then does a shell's loop stop at Ctrl-C.
pub(crate) fn die_of(signal: Signal) {
    let _ = emulate_default_handler(signal.as_raw());
}
