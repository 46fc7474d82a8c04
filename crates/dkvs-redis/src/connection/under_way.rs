//! One command of a pipeline, from its arrival to its reply.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::keyspace::Keyspace;
use dkvs_driver::read::cache::entry::Hit;
use dkvs_metrics::Permit;
use dkvs_resp::Version;
use dkvs_transaction::failure::Failure;
use tokio::time::Instant;

use super::footprint::Footprint;
use crate::commands::execute::begin;
use crate::commands::spec::{Answer, Handler, Running, Spec};
use crate::scripts::Invocation;
use crate::session::Session;
use crate::tracking::TrackedCommand;

/// A command whose reply is not written yet.
pub(super) struct UnderWay {
    pub(super) spec: &'static Spec,
    pub(super) footprint: Footprint,
    pub(super) stage: Stage,
    /// When the command was dispatched, before any wait for conflicting commands.
    pub(super) begun: Instant,
    /// `None` if the client wants no reply.
    pub(super) version: Option<Version>,
    pub(super) trace: Trace,
}

/// What the slow log and tracking need to know of a command that has started.
#[derive(Default)]
pub(super) struct Trace {
    /// The command's arguments. Empty until the command starts, because its [`Held`] owns them until then.
    pub(super) arguments: Vec<Bytes>,
    pub(super) script: Option<Arc<Invocation>>,
    /// How long the connection waited for the command before it became the oldest.
    pub(super) waited: Duration,
    /// The command's number, if its connection has tracking on.
    pub(super) number: u64,
    pub(super) tracked: Option<TrackedCommand>,
}

pub(super) enum Stage {
    Held(Box<Held>),
    Running(Running),
    Cached(Box<CachedRead>),
    /// The command has finished, and its reply waits for an earlier command.
    Done(Box<(Answer, Option<Permit>)>),
}

/// A read that has hit the cache.
pub(super) struct CachedRead {
    /// The cache entry that was used. `None` once the key's owners have confirmed it, which completes the read.
    pub(super) hit: Option<Hit>,
    pub(super) done: (Answer, Option<Permit>),
    /// The command to run if the barriers do not confirm the hit.
    pub(super) held: Held,
}

impl Trace {
    pub(super) fn of(arguments: Vec<Bytes>) -> Self {
        Self { arguments, ..Self::default() }
    }

    /// The command's time, given the `wait` since it became the oldest. A slow script may end together with an earlier
    /// command that shares its transaction, so the result is at least the script's run time.
    pub(super) fn time(&self, wait: Duration) -> Duration {
        (self.waited + wait).max(self.script.as_ref().map_or(Duration::ZERO, |script| script.run_time()))
    }
}

impl UnderWay {
    /// The command's cache hit, unless the key's owners have already confirmed it.
    pub(super) fn hit(&self) -> Option<&Hit> {
        if let Stage::Cached(read) = &self.stage { read.hit.as_ref() } else { None }
    }

    pub(super) fn is_confirmed_hit(&self) -> bool {
        matches!(&self.stage, Stage::Cached(read) if read.hit.is_none())
    }

    /// Whether a later command has to wait for this one.
    pub(super) fn excludes(&self, later: &Footprint) -> bool {
        match self.stage {
            Stage::Cached(_) if self.is_confirmed_hit() => later.is_exclusive(),
            Stage::Held(_) | Stage::Cached(_) => later.is_exclusive() || self.footprint.shares_key(later),
            Stage::Running(_) => self.footprint.excludes(later),
            Stage::Done(_) => later.is_exclusive(),
        }
    }

    /// Whether this is a transaction that a later command on a register can join.
    pub(super) fn invites(&self, later: &Footprint) -> bool {
        self.footprint.has_joined()
            && self.footprint.has_keys_of(later)
            && !matches!(self.stage, Stage::Done(_))
    }
}

/// A command on keys that has not started.
#[derive(Clone)]
pub(super) struct Held {
    pub(super) handler: Handler,
    pub(super) keyspace: Result<Keyspace, Failure>,
    pub(super) arguments: Vec<Bytes>,
}

impl Held {
    /// Whether a pipeline may choose to run it as a transaction of its register.
    pub(super) fn may_join(&self, spec: &Spec) -> bool {
        matches!(self.keyspace, Ok(Keyspace::Registers(_))) && spec.planner().is_some()
    }

    pub(super) fn start(&self, session: &Session, spec: &'static Spec, footprint: &Footprint) -> Running {
        let begin =
            |keyspace| begin(session, spec, self.handler, keyspace, &self.arguments, footprint.has_joined());
        self.keyspace.clone().and_then(begin).unwrap_or_else(|failure| Box::pin(ready(Err(failure))))
    }
}
