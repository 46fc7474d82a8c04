//! `lock`: runs a program while it holds a lock.
//!
//! The program gets a process group of its own, so that signals reach its children too. On a terminal it stays in this
//! one, because only the foreground group may read the keyboard.

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{IsTerminal, stdin};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::task::Poll;
use std::time::Duration;

use dkvs::RegisterError;
use dkvs::register::LockGuard;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use crate::args::Common;
use crate::args::wait::LockOp;
use crate::connect::Cluster;
use crate::failure::Failure;
use crate::output::note;
use crate::register::await_lone_server;

const FORWARDED: [Signal; 6] =
    [Signal::INT, Signal::QUIT, Signal::TERM, Signal::HUP, Signal::USR1, Signal::USR2];

/// A lock is lost with a fifth of its lease left. The program has a tenth between TERM and KILL.
const KILL_PART: u32 = 10;

struct Signals(Vec<(Signal, unix::Signal)>);

struct Program {
    child: Child,
    pid: Option<Pid>,
    has_own_group: bool,
}

pub(crate) async fn run(op: &LockOp, common: &Common) -> Result<(), Failure> {
    let client = Cluster::open_for(common, Some(op.db)).await?.client;
    await_lone_server(&client).await;
    let mut signals = Signals::catch()?;
    let lock = client.register(op.db, op.key.clone()).lock().ttl(op.ttl).label(&op.label);
    let mut caught = None;
    let end = async { caught = timeout(op.wait.unwrap_or(Duration::MAX), signals.next()).await.ok() };
    let guard = match if op.no_wait { lock.if_free() } else { lock }.until(end).await {
        Ok(Some(guard)) => guard,
        Ok(None) | Err(RegisterError::Conflict { .. }) => {
            return Err(caught.map_or(Failure::LockHeld, |signal| ended_by(signal.as_raw())));
        }
        Err(error) => return Err(error.into()),
    };
    let ran = supervise(op, &guard, &mut signals).await;
    // After one lease, the lock is free anyway.
    match timeout(op.ttl, guard.release()).await {
        Ok(Err(RegisterError::Conflict { .. })) => return Err(Failure::LockLost),
        Ok(Err(error)) if ran.is_ok() => note(&format!("the lock stays until its lease ends: {error}")),
        Ok(_) | Err(_) => {}
    }
    let status = ran?;
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure::Exited(u8::try_from(code).unwrap_or(u8::MAX))),
        None => Err(ended_by(status.signal().unwrap_or(0))),
    }
}

async fn supervise(op: &LockOp, guard: &LockGuard, signals: &mut Signals) -> Result<ExitStatus, Failure> {
    let not_run = |error| Failure::NotRun { program: op.command[0].clone(), error };
    if guard.is_lost() {
        return Err(Failure::LockLost);
    }
    let mut program = Program::start(&op.command, guard.token()).map_err(not_run)?;
    loop {
        tokio::select! {
            biased;
            () = guard.lost() => break,
            status = program.child.wait() => return status.map_err(not_run),
            // A terminal sends these two to the whole group by itself.
            signal = signals.next() => if program.has_own_group || ![Signal::INT, Signal::QUIT].contains(&signal) {
                program.signal(signal);
            },
        }
    }
    program.signal(Signal::TERM);
    if timeout(op.ttl / KILL_PART, program.child.wait()).await.is_err() || program.has_own_group {
        program.signal(Signal::KILL);
    }
    program.child.wait().await.map_err(not_run)?;
    Err(Failure::LockLost)
}

/// As a shell reports it.
fn ended_by(signal: i32) -> Failure {
    Failure::Exited(u8::try_from(128 + signal).unwrap_or(u8::MAX))
}

impl Program {
    fn start(words: &[OsString], token: u64) -> std::io::Result<Self> {
        let has_own_group = !stdin().is_terminal();
        let mut command = Command::new(&words[0]);
        if has_own_group {
            command.process_group(0);
        }
        let child = command.args(&words[1..]).env("DKVS_LOCK_TOKEN", token.to_string()).spawn()?;
        Ok(Self { pid: child.id().and_then(|id| Pid::from_raw(id.cast_signed())), child, has_own_group })
    }

    fn signal(&self, signal: Signal) {
        let send = if self.has_own_group { kill_process_group } else { kill_process };
        // It may have ended.
        let _ = self.pid.map(|pid| send(pid, signal));
    }
}

impl Signals {
    fn catch() -> Result<Self, Failure> {
        let catch = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        FORWARDED.into_iter().map(catch).collect::<Result<_, _>>().map(Self).map_err(Failure::Runtime)
    }

    async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let caught = self
                .0
                .iter_mut()
                .find_map(|(signal, stream)| stream.poll_recv(cx).is_ready().then_some(*signal));
            caught.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
