//! `lock`: runs a program while holding a lock, and releases the lock when the program and its descendants have ended.
//!
//! Like `flock`, this command keeps its lock while its shell job is suspended. But the lock is a lease, so one process
//! must keep running to renew it. The shell needs another process that stops with the job:
//!
//! ```text
//!   shell ──> front ──> holder ──> program       all but the holder are in the job's process group
//! ```
//! The *front* is the process that the user has started. It starts the *holder* with the same arguments, relays signals
//! to it, and ends with its status.

use std::env;
use std::io::stderr;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use dkvs::RegisterError;
use dkvs::register::LockGuard;
use dkvs_bulk::terminal::note;
use nix::unistd::{Pid, getpgrp, setpgid};
use rustix::process::Signal;
use rustix::termios::{LocalModes, tcgetattr};
use tokio::time::{sleep, timeout};

use crate::args::Common;
use crate::args::wait::LockOp;
use crate::failure::Failure;
use crate::program::signals::{Signals, die_of, is_from_keyboard};
use crate::program::{Program, ended_by, outcome};
use crate::register::open_client;

/// Set in the environment of the holder.
const IS_HOLDER: &str = "__DKVS_LOCK_HOLDER";

/// The time between SIGTERM and SIGKILL is the lease divided by this. A lock is reported lost with a fifth of its lease
/// left, so the program is killed before the lease ends.
const KILL_DELAY_DIVISOR: u32 = 10;

/// The user gets a note if descendants outlast the program by this time.
const NOTE_AFTER: Duration = Duration::from_secs(2);

pub(crate) async fn run(op: &LockOp, common: &Common) -> Result<(), Failure> {
    if env::var_os(IS_HOLDER).is_some() { hold(op, common).await } else { stand_in_front(op).await }
}

async fn stand_in_front(op: &LockOp) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let mut command = Command::new(env::current_exe().map_err(Failure::Runtime)?);
    let mut holder = Program::start(command.args(env::args_os().skip(1)).env(IS_HOLDER, "1"))?;
    let status = loop {
        tokio::select! {
            biased;
            signal = signals.next() => holder.relay(signal),
            status = holder.ended() => break status,
        }
    };
    if status.signal().is_some() {
        // The holder was killed, so nobody renews the lease.
        holder.terminate(op.ttl / KILL_DELAY_DIVISOR).await;
    }
    let is_interrupted =
        status.code() == Some(128 + Signal::INT.as_raw()) || status.signal() == Some(Signal::INT.as_raw());
    if is_interrupted && signals.last == Some(Signal::INT) && is_from_keyboard(Signal::INT) {
        die_of(Signal::INT);
    }
    outcome(status)
}

async fn hold(op: &LockOp, common: &Common) -> Result<(), Failure> {
    // If the front is killed, the job is meant to end.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::TERM));
    let client = open_client(common).await?;
    let mut signals = Signals::catch()?;
    let lock = client.register(op.db, op.key.clone()).lock().ttl(op.ttl).label(&op.label);
    let lock = if op.no_wait { lock.if_free() } else { lock };
    let end = async { drop(timeout(op.wait.unwrap_or(Duration::MAX), signals.next()).await) };
    let guard = match lock.until(end).await {
        Ok(Some(guard)) => guard,
        Ok(None) | Err(RegisterError::Conflict { .. }) => {
            return Err(signals.last.map_or(Failure::LockHeld, |signal| ended_by(signal.as_raw())));
        }
        Err(error) => return Err(error.into()),
    };
    let ran = supervise(op, &guard, &mut signals).await;
    // The release may take at most one lease, after which the lock is free anyway.
    match timeout(op.ttl, guard.release()).await {
        Ok(Err(RegisterError::Conflict { .. })) => return Err(Failure::LockLost),
        Ok(Err(error)) if ran.is_ok() => note(&format!("the lock stays until its lease ends: {error}")),
        Ok(_) | Err(_) => {}
    }
    outcome(ran?)
}

async fn supervise(op: &LockOp, guard: &LockGuard, signals: &mut Signals) -> Result<ExitStatus, Failure> {
    if guard.is_lost() {
        return Err(Failure::LockLost);
    }
    let mut command = Command::new(&op.command[0]);
    command.args(&op.command[1..]).env("DKVS_LOCK_TOKEN", guard.token().to_string()).env_remove(IS_HOLDER);
    let mut program = Program::start(&mut command)?;

    // The holder leaves the job's process group, so that Ctrl-Z does not stop the renewals. These calls fail only if
    // the job has ended.
    let job = getpgrp();
    let _ = setpgid(Pid::this(), Pid::this());
    let ran = tokio::select! {
        biased;
        () = guard.lost() => Err(Failure::LockLost),
        status = await_all(&mut program, signals) => Ok(status),
    };
    if ran.is_err() {
        program.terminate(op.ttl / KILL_DELAY_DIVISOR).await;
    }
    let _ = setpgid(Pid::this(), job);
    ran
}

async fn await_all(program: &mut Program, signals: &mut Signals) -> ExitStatus {
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => program.forward(signal),
            _ = program.ended() => break,
        }
    }
    let explain = async {
        sleep(NOTE_AFTER).await;
        // With `TOSTOP`, the terminal would stop the holder for writing from outside the job.
        if !tcgetattr(stderr()).is_ok_and(|terminal| terminal.local_modes.contains(LocalModes::TOSTOP)) {
            note("the program has ended; the lock stays held for the processes that it has left behind");
        }
        std::future::pending().await
    };
    tokio::select! {
        status = program.all_ended(signals) => status,
        never = explain => never,
    }
}
