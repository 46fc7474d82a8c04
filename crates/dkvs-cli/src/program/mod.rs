//! Runs a user's program, for `lock` and `watch --exec`.
//!
//! The program stays in the process group of the user's job, as under `flock`. So it reads the terminal, and gets
//! Ctrl-C and Ctrl-Z, as if it had been started directly. Other signals are forwarded to all its [descendants], as
//! `timeout` does.
//!
//! A descendant with a session of its own is a daemon. It gets no forwarded signal, and nobody waits for it.

mod descendants;

pub(crate) mod signals;

use std::os::unix::process::ExitStatusExt;
use std::process::{ChildStdin, Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use self::signals::{Signals, is_from_keyboard};
use crate::failure::Failure;

/// The polling interval for descendants. SIGCHLD reports only the end of a direct child.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A started program, with its descendants. If it is dropped before the program ends, they all get SIGTERM.
pub(crate) struct Program {
    pid: Pid,
    /// The exit status, once the program has ended.
    status: Option<ExitStatus>,
    /// The program's stdin, if the command requested a pipe.
    pub(crate) stdin: Option<ChildStdin>,
    child_ended: unix::Signal,
}

impl Program {
    pub(crate) fn start(command: &mut Command) -> Result<Self, Failure> {
        descendants::adopt_orphans();
        let child_ended = unix::signal(SignalKind::child()).map_err(Failure::Runtime)?;
        let spawned = command.spawn();
        let mut child =
            spawned.map_err(|error| Failure::NotRun { program: command.get_program().into(), error })?;
        Ok(Self { pid: Pid::from_child(&child), status: None, stdin: child.stdin.take(), child_ended })
    }

    /// Waits until the program itself has ended.
    pub(crate) async fn ended(&mut self) -> ExitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status {
                return status;
            }
            self.child_ended.recv().await;
        }
    }

    /// Waits until its descendants have ended too. Meanwhile they get the signals of this process.
    pub(crate) async fn all_ended(&mut self, signals: &mut Signals) -> ExitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status
                && descendants::list().iter().all(|process| process.is_daemon)
            {
                return status;
            }
            let pause = if self.status.is_some() { POLL_INTERVAL } else { Duration::MAX };
            tokio::select! {
                biased;
                signal = signals.next() => self.forward(signal),
                _ = timeout(pause, self.child_ended.recv()) => {}
            }
        }
    }

    /// Forwards a signal that this process has received to the program and its descendants.
    pub(crate) fn forward(&self, signal: Signal) {
        if is_from_keyboard(signal) {
            return;
        }
        for process in
            descendants::list().iter().filter(|process| !process.is_daemon || process.pid == self.pid)
        {
            send(process.pid, signal);
        }
    }

    /// Sends a signal to the program alone, for a program that forwards signals itself.
    pub(crate) fn relay(&self, signal: Signal) {
        if self.status.is_none() && !is_from_keyboard(signal) {
            send(self.pid, signal);
        }
    }

    /// Ends the program and all its descendants, even daemons: with SIGTERM, and after `grace` with SIGKILL.
    pub(crate) async fn terminate(&mut self, grace: Duration) {
        self.signal_all(Signal::TERM);
        let all_gone = async {
            while !descendants::list().is_empty() {
                let _ = timeout(POLL_INTERVAL, self.child_ended.recv()).await;
            }
        };
        let _ = timeout(grace, all_gone).await;
        // The kill is repeated, because a process may start another just before it dies.
        while self.signal_all(Signal::KILL) {
            let _ = timeout(POLL_INTERVAL, self.child_ended.recv()).await;
        }
        self.reap();
    }

    /// Signals all descendants, and returns whether any signal was delivered. A process of another user cannot be
    /// signalled.
    fn signal_all(&self, signal: Signal) -> bool {
        descendants::list().iter().filter(|process| kill_process(process.pid, signal).is_ok()).count() > 0
    }

    /// Collects the children that have ended: the program, and the orphans that this process has adopted.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == self.pid {
                self.status = Some(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        if self.status.is_none() {
            self.forward(Signal::TERM);
        }
    }
}

/// Sends a signal. SIGCONT follows SIGTERM and SIGHUP, because a stopped process handles signals only once it
/// continues.
fn send(pid: Pid, signal: Signal) {
    // An error is ignored, because the process may have ended.
    let _ = kill_process(pid, signal);
    if [Signal::TERM, Signal::HUP].contains(&signal) {
        let _ = kill_process(pid, Signal::CONT);
    }
}

/// The result of this process for a program's status, as a shell reports it.
pub(crate) fn outcome(status: ExitStatus) -> Result<(), Failure> {
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::Exited(u8::try_from(code).unwrap_or(u8::MAX))),
        None => Err(ended_by(status.signal().unwrap_or(0))),
    }
}

pub(crate) fn ended_by(signal: i32) -> Failure {
    Failure::Exited(u8::try_from(128 + signal).unwrap_or(u8::MAX))
}
