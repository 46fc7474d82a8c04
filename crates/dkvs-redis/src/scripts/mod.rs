//! Scripts: what lies between `EVAL` and the [sandbox](dkvs_lua).
//!
//! A script runs on a [worker](dkvs_transaction::machine::workers) as the body of a [transaction](dkvs_transaction), so
//! on a copy of its key's value. Its writes and messages take effect together afterwards, or not at all. Only front
//! ends run Lua, and owners see only its writes.
//!
//! In a bundle a script may touch all keys. Elsewhere, a script that declares several keys, or a quorum key, first runs
//! without any. If it then touches one of them, that attempt is thrown away, and the script runs again on that key's
//! register. If the key is a quorum key, the script is refused.

pub(crate) mod eval;

mod host;

mod admission;

mod reach;

pub(crate) mod counts;
pub(crate) mod relayed;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::Role;
use dkvs_commands::Slot;
use dkvs_commands::transaction::{AttemptPages, FetchedPages, WorkingCopy};
use dkvs_commands::tree::PageLimits;
use dkvs_lua::{Sandbox, Script};
use dkvs_proto::message::channels::Team;
use dkvs_proto::page::PageIds;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::{Procedure, Returned};
use dkvs_transaction::machine::time;
use dkvs_transaction::procedure_limits;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::counts::Counts;
use self::host::Host;
use self::reach::{Abort, Reach};
use crate::commands::relayed::{RelayedProcedure, ScriptCall};

use crate::monitors::Transcript;
use crate::pubsub::Subscriptions;
use crate::session::Allowed;

/// One `EVAL`, at the front end that runs it.
pub(crate) struct Invocation {
    pub(crate) script: Arc<Script>,
    pub(crate) call: ScriptCall,
    pub(crate) subscriptions: Arc<Subscriptions>,
    /// Present if it may look at the reply of a `PUBLISH`, and there are other servers.
    pub(crate) counts: Option<Counts>,
    /// The time of all its attempts so far.
    pub(crate) run_time: Mutex<Duration>,
    /// Present if a client monitors the front end of the script's caller.
    pub(crate) transcript: Option<Box<Transcript>>,
}

impl Invocation {
    pub(crate) fn new(subscriptions: Arc<Subscriptions>, script: Arc<Script>, call: ScriptCall) -> Self {
        Self { script, call, subscriptions, counts: None, run_time: Mutex::default(), transcript: None }
    }

    /// How long its Lua code has run so far, in all attempts.
    pub(crate) fn run_time(&self) -> Duration {
        *self.run_time.lock()
    }

    fn add_run_time(&self, time: Duration) {
        let mut run_time = self.run_time.lock();
        *run_time = run_time.saturating_add(time);
    }

    fn team(&self) -> Team {
        self.call.allowed.map_or(Team::UNLIMITED, Allowed::team)
    }

    pub(crate) fn has_keys(&self) -> bool {
        !self.call.keys.is_empty()
    }

    /// The key, if the script declares exactly one.
    pub(crate) fn only_key(&self) -> Option<&Bytes> {
        self.call.keys.first().filter(|first| self.call.keys.iter().all(|key| key == *first))
    }

    /// Runs the script until it touches a key. Call this only on a worker.
    fn run_keyless(&self) -> Result<Returned, Abort> {
        let pages =
            AttemptPages::new(FetchedPages::default(), None, PageIds::default(), PageLimits::default());
        let mut copy = WorkingCopy::of_register(Slot::new(None, time::now().unsigned_abs()), &pages);
        copy.procedure_limits = procedure_limits::short();
        self.run_within(Reach::OneOf(&self.call.keys), &mut copy)
    }

    fn run_within(&self, reach: Reach<'_>, copy: &mut WorkingCopy<'_>) -> Result<Returned, Abort> {
        if let Some(transcript) = &self.transcript {
            transcript.begin_attempt();
        }
        let mut host = Host::new(self, reach, copy);
        let run = |sandbox: &mut Sandbox| {
            sandbox.run(&self.script, &self.call.keys, &self.call.arguments, self.call.version, &mut host)
        };
        let begun = Instant::now();
        let ran = Sandbox::of_this_thread(run);
        self.add_run_time(begun.elapsed());
        let returned = host.conclude(ran)?;
        if let Some(transcript) = &self.transcript {
            transcript.end_attempt(&returned.answer);
        }
        Ok(returned)
    }
}

impl Procedure for Invocation {
    fn carried_len(&self) -> usize {
        self.call.arguments.iter().map(Bytes::len).max().unwrap_or(0)
    }

    fn is_read_only(&self) -> bool {
        self.call.is_read_only || self.call.role.is_some_and(|role| role < Role::Write)
    }

    fn script_sha(&self) -> Option<&str> {
        Some(self.script.sha())
    }

    fn script_source(&self) -> Option<&[u8]> {
        Some(self.script.source())
    }

    fn encode(&self) -> Option<Bytes> {
        let script = RelayedProcedure::Script {
            sha: self.script.sha(),
            call: self.call.clone(),
            counts: self.counts.as_ref().map(Counts::known),
            is_monitored: self.transcript.is_some(),
        };
        Some(script.encode())
    }

    fn report(&self) -> Bytes {
        self.encode_report()
    }

    fn absorb(&self, report: &[u8]) {
        self.absorb_report(report);
    }

    fn run(&self, key: &Bytes, copy: &mut WorkingCopy<'_>) -> Result<Returned, Failure> {
        let reach = if copy.is_bundle() { Reach::Bundle } else { Reach::Key(key) };
        self.run_within(reach, copy).map_err(|abort| match abort {
            Abort::Refused(failure) => failure,
            Abort::NeedsPages => Failure::PAGE_MISS,
            Abort::NeedsKey(_) => unreachable!("only an attempt without a key looks for one"),
        })
    }
}
