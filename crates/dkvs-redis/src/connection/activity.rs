//! Reports a connection's commands to the front end's statistics: their keys, their outcomes, and which were slow.
//!
//! The commands of a pipeline overlap, and their completions are observed only in order. So each command is charged
//! with the time for which it held up its connection: from its start, or from the end of the connection's previous wait
//! if that was later. But commands that share a transaction end together, so a cheap one would get the time of a costly
//! one behind it. Therefore a slow script is charged at least its run time, and a command with a long reply all the
//! time since the previous long reply.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering;
use dkvs_metrics::Outcome;
use dkvs_metrics::busy_keys::KeyUse;
use dkvs_proto::message::activity::{KeySpace, SlowCommand};
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::machine::time;
use tokio::time::Instant;

use super::Connection;
use crate::commands::hits::key_lookups;
use crate::commands::spec::{Answer, Execution, Spec};
use crate::monitors::Ended;
use crate::scripts::Invocation;
use crate::slow_log::ranking::{Blame, Candidate};
use crate::slow_log::words;

/// A command with a reply of this length is assumed to have caused its own latency, because reading that much takes
/// milliseconds.
pub(super) const LONG_REPLY_LEN: usize = 1 << 20;

/// Divides a connection's time among its commands.
pub(super) struct Stopwatch {
    last_lap: Instant,
    last_long_reply: Instant,
}

impl Stopwatch {
    pub(super) fn start() -> Self {
        let now = Instant::now();
        Self { last_lap: now, last_long_reply: now }
    }

    /// The time from `begun` to `now` that no other command was charged with.
    pub(super) fn lap(&mut self, begun: Instant, now: Instant) -> Duration {
        now - begun.max(std::mem::replace(&mut self.last_lap, now))
    }

    /// The time from `begun` to `now` that no other long reply was charged with.
    pub(super) fn lap_of_long_reply(&mut self, begun: Instant, now: Instant) -> Duration {
        now - begun.max(std::mem::replace(&mut self.last_long_reply, now))
    }
}

/// A command's keys: first those at fixed positions, then the movable ones.
fn keys_of<'a>(spec: &Spec, arguments: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
    let movable = spec.movable_keys(arguments).unwrap_or_default();
    // Libraries pass empty strings for a script's unused keys.
    spec.keys.of(arguments).chain(movable.iter().filter(|key| !key.is_empty()))
}

impl Connection {
    pub(super) fn count_keys(&mut self, spec: &Spec, arguments: &[Bytes]) {
        let Some(space) = self.space_of(spec) else { return };
        let busy_keys = &self.session.caller.front_end.busy_keys;
        for key in keys_of(spec, arguments) {
            busy_keys.count(&mut self.sampler, space, key, KeyUse::Command);
        }
    }

    /// Counts a command on keys that has ended after `time`.
    pub(super) fn count_answer(&self, spec: &Spec, arguments: &[Bytes], answer: &Answer, time: Duration) {
        let Some(operation) = spec.operation() else { return };
        let outcome = match answer {
            Ok(Reply::Null) => Outcome::NotFound,
            Ok(_) => Outcome::Ok,
            Err(failure) => failure.outcome(),
        };
        let front_end = self.session.front_end();
        front_end.config.metrics.requests.answered(operation, outcome, time);
        front_end.command_stats.count_lookups(key_lookups(spec, arguments, answer));
        // Servers see only the commits of a bundle, so its commands are added to the metrics of this front end's own
        // server.
        if numbering::keyspace(self.session.caller.db).is_some_and(|keyspace| !keyspace.owners_run_commands())
            && let Some(requests) = front_end.config.inbox.server_requests()
        {
            requests.count_untimed(operation, outcome, 1);
        }
    }

    /// Tells the [monitors](crate::monitors) of a command that has ended.
    pub(super) fn show(&self, spec: &Spec, words: &[Bytes], failure: Option<&Failure>) {
        self.show_with(spec, words, failure, None);
    }

    /// Like [`show`](Self::show), for a command that may be a script.
    pub(super) fn show_with(
        &self,
        spec: &Spec,
        words: &[Bytes],
        failure: Option<&Failure>,
        script: Option<&Invocation>,
    ) {
        let monitors = &self.session.front_end().monitors;
        if monitors.has_any() {
            let transcript = script.and_then(|script| script.transcript.as_deref());
            monitors.show(
                &self.session.client,
                self.session.caller.db,
                Ended { transcript, ..spec.ended(words, failure) },
            );
        }
    }

    /// Adds a command to the slow log if it took long enough.
    pub(super) fn log_if_slow(&self, spec: &Spec, arguments: &[Bytes], took: Duration) {
        self.blame_if_slow(spec, arguments, took, Blame::Unknown);
    }

    /// Like [`log_if_slow`](Self::log_if_slow), but `blame` says whether the command caused that time or only shared
    /// it.
    pub(super) fn blame_if_slow(&self, spec: &Spec, arguments: &[Bytes], took: Duration, blame: Blame) {
        if let Some(candidate) = self.if_slow(spec, arguments, took) {
            self.log_slow(Candidate { blame, ..*candidate });
        }
    }

    pub(super) fn blame_script(&self, script: &Invocation) -> Blame {
        if self.session.front_end().slow_log.is_slow(script.run_time()) {
            Blame::Cause
        } else {
            Blame::Unknown
        }
    }

    /// Records a command's time, and returns its slow log entry if that time is long enough. The entry is boxed to keep
    /// a blocked client's future small.
    pub(super) fn if_slow(&self, spec: &Spec, arguments: &[Bytes], took: Duration) -> Option<Box<Candidate>> {
        let front_end = self.session.front_end();
        // The commands of a transaction share their time, so only `EXEC` counts it.
        let own_time = if self.session.caller.is_in_exec { Duration::ZERO } else { took };
        front_end.command_stats.count(spec.name, own_time);
        if !front_end.slow_log.is_slow(took) {
            return None;
        }
        let script = match spec.name {
            "eval" | "eval_ro" => Some(words::title(&arguments[1])),
            "evalsha" | "evalsha_ro" => {
                front_end.scripts.cache.get(&arguments[1]).map(|script| words::title(script.source()))
            }
            _ => None,
        };
        let client_name = words::shortened(&self.session.client.about.lock().name);
        let db = self.session.caller.db;
        let command = SlowCommand {
            time_ms: 0,
            duration_us: u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            db,
            words: words::shown(spec.name, arguments),
            script: script.unwrap_or_default(),
            client: self.session.client.address.to_string(),
            client_name,
        };
        Some(Box::new(Candidate {
            command,
            name: spec.name,
            first_key: keys_of(spec, arguments).next().map(|key| words::shortened(key)),
            bundle: numbering::keyspace(db).and_then(Keyspace::shared_register).map(|it| it.db),
            end: Instant::now(),
            blame: Blame::Unknown,
        }))
    }

    /// Logs a command that ends now.
    pub(super) fn log_slow(&self, mut candidate: Candidate) {
        candidate.command.time_ms = time::wall(time::now());
        self.session.front_end().slow_log.push(candidate);
    }

    /// The key space of a command's keys. `None` if it has no keys, or the numbering is not known yet.
    fn space_of(&mut self, spec: &Spec) -> Option<KeySpace> {
        spec.operation()?;
        if !spec.uses_database() && !matches!(spec.run, Execution::Script) {
            return Some(KeySpace::Keys);
        }
        let db = self.command_db();
        match self.known_keyspace(db)? {
            Keyspace::Quorum => Some(KeySpace::Keys),
            Keyspace::Registers(db) | Keyspace::Bundle(db) => Some(KeySpace::Database(db)),
        }
    }
}
