//! `MONITOR`: shows connections the commands that have run through this front end.
//!
//! A command is shown when it ends, because only its reply tells whether it has run. A script may be attempted several
//! times, so its commands wait in a [`Transcript`] until then.
//!
//! The lines wait in a monitor's queue of [notices](crate::invalidations), so one that does not read is disconnected.

use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dkvs_metrics::memory::{self, Share};
use dkvs_metrics::{Budget, Permit};
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::machine::time;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::clients::Client;
use crate::invalidations::Notice;
use crate::slow_log::words::redacted;

/// A line is cut after about this many bytes of arguments.
const SHOWN_LEN_MAX: usize = 64 << 10;

/// The bytes that a line takes in a monitor's queue, beside its words.
const LINE_OVERHEAD_LEN: usize = 128;

/// Stands for words or commands that are left out.
const CUT: &str = " \"...\"";

pub(crate) struct Monitors {
    all: Mutex<Vec<Weak<Client>>>,
    /// Lets commands skip the lock while nobody monitors.
    has_any: AtomicBool,
    undelivered: Budget,
    /// Limits all transcripts together, to half of what one monitor's queue holds.
    transcribed: Budget,
}

/// A command that has ended.
pub(crate) struct Ended<'a> {
    pub(crate) name: &'a str,
    /// Its flags, as `COMMAND` reports them.
    pub(crate) flags: &'a [&'a str],
    pub(crate) words: &'a [Bytes],
    pub(crate) failure: Option<&'a Failure>,
    pub(crate) transcript: Option<&'a Transcript>,
}

/// The commands of the last attempt at a script.
pub(crate) struct Transcript {
    attempt: Mutex<Attempt>,
    budget: Budget,
}

#[derive(Default)]
struct Attempt {
    commands: Vec<(String, Permit)>,
    /// Whether later commands are missing, for lack of memory.
    is_cut: bool,
    /// Set once the script has returned.
    result: Option<Result<(), Failure>>,
}

/// An [`Attempt`] on its way from a bundle's writer to the script's own front end.
#[derive(Serialize, Deserialize)]
pub(crate) struct TranscriptReport {
    commands: Vec<String>,
    is_cut: bool,
    result: Option<Result<(), Failure>>,
}

impl Monitors {
    pub(crate) fn new() -> Arc<Self> {
        let undelivered = Budget::new(memory::share(Share::Messages));
        let transcribed = Budget::new(undelivered.limit() / 4);
        Arc::new(Self { all: Mutex::default(), has_any: AtomicBool::new(false), undelivered, transcribed })
    }

    pub(crate) fn add(&self, client: &Arc<Client>) {
        let mut all = self.all.lock();
        all.retain(|other| other.upgrade().is_some_and(|other| other.id != client.id));
        all.push(Arc::downgrade(client));
        client.about.lock().is_monitor = true;
        self.has_any.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// A transcript for a script that begins now. `None` while nobody monitors.
    pub(crate) fn transcript(&self) -> Option<Box<Transcript>> {
        self.has_any().then(|| self.new_transcript())
    }

    pub(crate) fn new_transcript(&self) -> Box<Transcript> {
        Box::new(Transcript { attempt: Mutex::default(), budget: self.transcribed.clone() })
    }

    /// Shows a command if it has run, and then those that it has called. As in Redis, administrative ones are left out.
    pub(crate) fn show(
        &self,
        sender: &Client,
        db: u8,
        Ended { name, flags, words, failure, transcript }: Ended<'_>,
    ) {
        let attempt = transcript.and_then(|transcript| transcript.take_if_counted(failure));
        if flags.contains(&"admin") || attempt.is_none() && !has_run(failure) {
            return;
        }
        let now = time::since_1970();
        let start = format!("{}.{:06} [{db}", now.as_secs(), now.subsec_micros());
        let mut lines = vec![format!("{start} {}]{}", sender.address, quoted(name, words))];
        if let Some(Attempt { commands, is_cut, .. }) = attempt {
            lines.extend(commands.into_iter().map(|(command, _)| format!("{start} lua]{command}")));
            lines.extend(is_cut.then(|| format!("{start} lua]{CUT}")));
        }
        self.send(&lines);
    }

    fn send(&self, lines: &[String]) {
        let mut all = self.all.lock();
        all.retain(|monitor| {
            let Some(monitor) = monitor.upgrade().filter(|monitor| monitor.about.lock().is_monitor) else {
                return false;
            };
            let push = |line: &String| {
                monitor.invalidations.push(Notice::Command(line.clone()), 0, &self.undelivered)
            };
            let is_queued = lines.iter().try_for_each(push).is_ok();
            if !is_queued {
                tracing::warn!(
                    client = %monitor.address,
                    "a Redis monitor does not keep up, so its connection is closed"
                );
                monitor.closed.cancel();
            }
            is_queued
        });
        self.has_any.store(!all.is_empty(), Ordering::Relaxed);
    }
}

impl Transcript {
    pub(crate) fn begin_attempt(&self) {
        *self.attempt.lock() = Attempt::default();
    }

    /// Adds a command that the script has called.
    pub(crate) fn add(&self, Ended { name, flags, words, failure, .. }: Ended<'_>) {
        let mut attempt = self.attempt.lock();
        let is_forbidden = failure.is_some() && flags.contains(&"noscript");
        if attempt.is_cut || is_forbidden || !has_run(failure) {
            return;
        }
        attempt.add(quoted(name, words), &self.budget);
    }

    pub(crate) fn report(&self) -> TranscriptReport {
        let Attempt { commands, is_cut, result } = &*self.attempt.lock();
        let commands = commands.iter().map(|(command, _)| command.clone()).collect();
        TranscriptReport { commands, is_cut: *is_cut, result: result.clone() }
    }

    pub(crate) fn absorb(&self, TranscriptReport { commands, is_cut, result }: TranscriptReport) {
        let mut attempt = Attempt { result, ..Attempt::default() };
        commands.into_iter().for_each(|command| attempt.add(command, &self.budget));
        attempt.is_cut |= is_cut;
        *self.attempt.lock() = attempt;
    }

    pub(crate) fn end_attempt(&self, answer: &Result<Reply, Failure>) {
        self.attempt.lock().result = Some(answer.as_ref().map(drop).map_err(Failure::clone));
    }

    /// The last attempt, if the client's reply is its result. Any other failure has discarded the attempt.
    fn take_if_counted(&self, failure: Option<&Failure>) -> Option<Attempt> {
        let attempt = std::mem::take(&mut *self.attempt.lock());
        let has_counted = attempt.result.as_ref()?.as_ref().err() == failure;
        has_counted.then_some(attempt)
    }
}

impl Attempt {
    fn add(&mut self, command: String, budget: &Budget) {
        match budget.try_take(LINE_OVERHEAD_LEN + command.len()).filter(|_| !self.is_cut) {
            Some(permit) => self.commands.push((command, permit)),
            None => self.is_cut = true,
        }
    }
}

/// Whether a command that ends so may have run. As in Redis, that includes one whose arguments were wrong.
fn has_run(failure: Option<&Failure>) -> bool {
    failure.is_none_or(|failure| matches!(failure.kind(), FailureKind::Invalid | FailureKind::Unknown))
}

/// The words of a command, each after a space.
fn quoted(name: &str, words: &[Bytes]) -> String {
    let mut line = String::new();
    let mut len_left = SHOWN_LEN_MAX;
    for word in redacted(name, words) {
        let shown = &word[..word.len().min(len_left)];
        // Redis leaves a single quote as it is.
        let escaped = shown.escape_ascii().to_string().replace("\\'", "'");
        write!(line, " \"{escaped}\"").expect("a string takes any text");
        let Some(left) = len_left.checked_sub(word.len() + 1) else { return line + CUT };
        len_left = left;
    }
    line
}
