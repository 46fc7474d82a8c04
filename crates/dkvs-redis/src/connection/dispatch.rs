//! Checks a command, and then starts it, answers it, or queues it for `EXEC`.

use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::Support;
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_core::numbering::Numbering;
use dkvs_proto::message::refused::RefusalReason;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use futures::TryFutureExt;
use tokio::time::Instant;

use super::io::WRITE_LEN;
use super::pacing::pace_commands;
use super::under_way::{CachedRead, Held, Stage, Trace, UnderWay};
use super::{Connection, End};
use crate::commands::handlers::pubsub;
use crate::commands::job::RegisterJob;
use crate::commands::lookup::checked;
use crate::commands::spec::{Access, Answer, Execution, Handler, Spec};
use crate::commands::table::COMMANDS;
use crate::commands::{limit, merging, missing};
use crate::connection::footprint::Footprint;
use crate::connection::multi::Queue;
use crate::keyspace::databases::keyspace_in;
use crate::peers::drain::WhileDraining;
use crate::scripts::eval::{parse_eval, start_alone};
use crate::session::Replies;

/// The commands whose replies name the master.
const NAMES_MASTER: [&str; 6] = [
    "sentinel|get-master-addr-by-name",
    "sentinel|master",
    "sentinel|masters",
    "cluster|slots",
    "cluster|shards",
    "cluster|nodes",
];

impl Connection {
    /// Starts a command, which may still be in flight when this returns.
    pub(super) async fn begin(&mut self, arguments: Vec<Bytes>) -> Result<(), End> {
        if speaks_http(&arguments[0]) {
            tracing::warn!(
                client = %self.session.client.address,
                "a Redis client speaks HTTP, so its connection is closed: a web page may try to reach the keys"
            );
            return Err(End::Closed);
        }
        let spec = match checked(&arguments) {
            Ok(spec) => spec,
            Err((spec, failure)) => {
                if spec.is_none()
                    && !self.session.must_authenticate()
                    && let Some(command) = missing::name_of(&arguments)
                {
                    self.session.front_end().note_refusal(command, RefusalReason::Unsupported);
                }
                return self.reject(spec, failure).await;
            }
        };
        // Draining is checked before authentication, because a proxy's health check has no credential.
        if let Some(reason) = self.session.front_end().drain.reason() {
            if spec.while_draining == WhileDraining::Closes {
                return Err(End::Asked);
            }
            let is_first = matches!(self.session.client.about.lock().command, "NULL" | "auth" | "hello");
            if let Some(failure) = reason.refusal(spec.while_draining, is_first) {
                return self.reject(Some(spec), failure).await;
            }
        }
        if let Err(failure) = self.admit(spec, &arguments).and_then(|()| self.choose_tracking(spec)) {
            return self.reject(Some(spec), failure).await;
        }
        self.session.client.about.lock().command = spec.name;
        self.count_keys(spec, &arguments);
        // No reply can reach the client, so a read is skipped. Its writes still run.
        if self.presence.is_unreachable() && self.queue.is_none() && spec.is_read() {
            self.advance_reply_mode();
            return Ok(());
        }
        self.newcomer.note_command(spec);
        let may_write = spec.may_write(&arguments);
        if let Some(failure) = self.refusal_of_newcomer(spec, may_write).await {
            return self.reject(Some(spec), failure).await;
        }
        let starts_write = match &self.queue {
            Some(queue) => matches!(spec.run, Execution::Exec) && queue.may_write(),
            None => may_write,
        };
        if starts_write && let Some(failure) = self.confirm_client().await? {
            return self.reject(Some(spec), failure).await;
        }
        if may_write {
            self.presence.note_write();
        }
        match &self.queue {
            Some(_) if matches!(spec.run, Execution::Watch) => {
                self.answer(Err(Failure::fixed("ERR WATCH inside MULTI is not allowed"))).await
            }
            Some(queue) if spec.is_queued => self.enqueue(spec, queue.db, arguments).await,
            Some(_) | None => {
                if spec.name == "reset" {
                    self.queue = None;
                }
                self.execute(spec, arguments).await
            }
        }
    }

    /// Checks that the client may run a command.
    fn admit(&self, spec: &Spec, arguments: &[Bytes]) -> Result<(), Failure> {
        spec.check(&self.session)?;
        let Some(allowed) = self.session.caller.allowed() else { return Ok(()) };
        limit::check(allowed, spec, self.command_db(), arguments)
    }

    /// The database in which the arriving command will run. Within `MULTI`, a queued `SELECT` has changed it.
    pub(super) fn command_db(&self) -> u8 {
        self.queue.as_ref().map_or(self.session.caller.db, |queue| queue.db)
    }

    /// Queues a command for `EXEC`, unless its database `db` would refuse it.
    async fn enqueue(&mut self, spec: &'static Spec, db: u8, arguments: Vec<Bytes>) -> Result<(), End> {
        match self.keyspace_of(spec, db).await {
            Ok(Keyspace::Quorum) if spec.needs_register() => {
                // The plan is checked first, because another database would not fix an error in the arguments.
                let front_end = self.session.front_end();
                let admitted = match spec.planner() {
                    Some(plan) if !spec.is_blocking || spec.support == Some(Support::OneKey) => {
                        plan(&arguments).and_then(|plan| merging::admitted(front_end, spec, plan)).map(drop)
                    }
                    Some(_) | None => Err(front_end.refuse(&spec.name.to_uppercase())),
                };
                if let Err(failure) = admitted {
                    return self.reject(Some(spec), failure).await;
                }
            }
            Ok(_) => {}
            Err(failure) => return self.reject(Some(spec), failure).await,
        }
        if let Some(queue) = &mut self.queue {
            queue.push(spec, arguments);
            self.session.client.about.lock().queued = Some(queue.commands.len());
            pace_commands(queue.commands.len()).await;
        }
        self.answer(Ok(Reply::Status("QUEUED".into()))).await
    }

    /// Rejects a command. If it is inside `MULTI` or is a `WATCH`, that also makes `EXEC` abort.
    async fn reject(&mut self, spec: Option<&'static Spec>, failure: Failure) -> Result<(), End> {
        if let Some(spec) = spec {
            self.session.front_end().note_failure(spec.name, &failure);
        }
        let is_exec = spec.is_some_and(|spec| matches!(spec.run, Execution::Exec));
        let is_watch = spec.is_some_and(|spec| matches!(spec.run, Execution::Watch));
        let failure = match &mut self.queue {
            _ if is_exec => {
                self.end_multi();
                failure.aborting()
            }
            Some(queue) => {
                queue.is_broken = true;
                failure
            }
            // After an error that Redis has too, such as a missing argument, `EXEC` runs as it does there.
            None if is_watch && failure.kind() != FailureKind::Invalid => {
                self.fail_watch();
                failure
            }
            None => failure,
        };
        self.answer(Err(failure)).await
    }

    /// The keys of database `db`.
    pub(super) async fn keyspace(&mut self, db: u8) -> Result<Keyspace, Failure> {
        if let Some(keyspace) = self.known_keyspace(db) {
            return Ok(keyspace);
        }
        let numbering = match self.numbering.take() {
            Some(known) => known,
            None => Box::pin(self.session.front_end().databases.await_numbering()).await,
        };
        keyspace_in(self.numbering.insert(numbering).clone()?, db)
    }

    /// Like [`Self::keyspace`], but `None` if that would wait or fail.
    pub(super) fn known_keyspace(&mut self, db: u8) -> Option<Keyspace> {
        if self.numbering.is_none() && self.session.front_end().databases.numbering() == Numbering::Bundles {
            self.numbering = Some(Ok(Numbering::Bundles));
        }
        let numbering =
            if let Some(Ok(numbering)) = self.numbering { numbering } else { Numbering::Undecided };
        numbering.served(db)
    }

    /// The keys that a command works on while `db` is selected.
    async fn keyspace_of(&mut self, spec: &Spec, db: u8) -> Result<Keyspace, Failure> {
        if spec.uses_database() { self.keyspace(db).await } else { Ok(Keyspace::Quorum) }
    }

    /// Forgets the watched key, and returns the commands since `MULTI`.
    pub(super) fn end_multi(&mut self) -> Option<Queue> {
        self.session.watch = None;
        self.session.client.about.lock().queued = None;
        self.queue.take()
    }

    pub(super) async fn execute(&mut self, spec: &'static Spec, arguments: Vec<Bytes>) -> Result<(), End> {
        match spec.run {
            Execution::Keys(..) if spec.is_blocking || spec.reads_streams => {
                Box::pin(self.run_blocking(spec, arguments)).await
            }
            Execution::Keys(access, handler) => self.start(spec, access, handler, arguments).await,
            // Boxed, to keep the future of other commands small.
            Execution::Script => Box::pin(self.start_script(spec, arguments)).await,
            Execution::Subscribe(kind) => Box::pin(self.subscribe(spec, kind, &arguments)).await,
            Execution::Unsubscribe(kind) => Box::pin(self.unsubscribe(spec, kind, &arguments)).await,
            Execution::Session(run) => {
                self.flush_pipeline().await?;
                let begun = Instant::now();
                if NAMES_MASTER.contains(&spec.name) {
                    Box::pin(self.session.front_end().find_writer()).await;
                }
                let answer = if spec.name == "client|tracking" {
                    Box::pin(self.switch_tracking(run, &arguments)).await
                } else {
                    run(&mut self.session, &arguments)
                };
                self.show(spec, &arguments, answer.as_ref().err());
                self.log_if_slow(spec, &arguments, begun.elapsed());
                self.answer_to(spec.name, answer).await
            }
            Execution::Commands(run) => {
                self.flush_pipeline().await?;
                let begun = Instant::now();
                let answer = run(&COMMANDS, &arguments);
                self.show(spec, &arguments, answer.as_ref().err());
                self.log_if_slow(spec, &arguments, begun.elapsed());
                self.answer_to(spec.name, answer).await
            }
            Execution::Subcommand => self.answer(Err(Failure::arity(spec.name))).await,
            Execution::Multi if self.queue.is_some() => {
                self.answer(Err(Failure::fixed("ERR MULTI calls can not be nested"))).await
            }
            Execution::Multi => {
                self.queue = Some(Queue::new(self.session.caller.db));
                self.session.client.about.lock().queued = Some(0);
                self.acknowledge(spec, &arguments).await
            }
            Execution::Discard if self.queue.is_none() => {
                self.answer(Err(Failure::fixed("ERR DISCARD without MULTI"))).await
            }
            Execution::Discard => {
                self.end_multi();
                self.acknowledge(spec, &arguments).await
            }
            Execution::Watch => {
                self.flush_pipeline().await?;
                let begun = Instant::now();
                let answer = Box::pin(self.watch(&arguments[1..])).await;
                self.show(spec, &arguments, answer.as_ref().err());
                self.log_if_slow(spec, &arguments, begun.elapsed());
                self.answer_to(spec.name, answer).await
            }
            Execution::Exec => {
                if self.queue.as_ref().is_some_and(Queue::may_write) {
                    self.presence.note_write();
                }
                let begun = Instant::now();
                Box::pin(self.exec()).await?;
                self.show(spec, &arguments, None);
                // The slow log records only the queued commands, not `EXEC` itself.
                self.session.front_end().command_stats.count(spec.name, begun.elapsed());
                self.session.caller.is_in_exec = false;
                Ok(())
            }
        }
    }

    /// Answers a command that takes no time.
    async fn acknowledge(&mut self, spec: &Spec, arguments: &[Bytes]) -> Result<(), End> {
        self.answer(Ok(Reply::OK)).await?;
        self.show(spec, arguments, None);
        self.log_if_slow(spec, arguments, Duration::ZERO);
        Ok(())
    }

    async fn start(
        &mut self,
        spec: &'static Spec,
        access: Access,
        handler: Handler,
        arguments: Vec<Bytes>,
    ) -> Result<(), End> {
        // The previous command was a cache hit, which takes almost no time. Its start time is reused, to save a clock
        // read.
        let begun = match self.under_way.back() {
            Some(previous) if previous.hit().is_some() && self.has_free_slot() => previous.begun,
            Some(_) | None => Instant::now(),
        };
        let mut keyspace = self.keyspace_of(spec, self.session.caller.db).await;
        if access == Access::Publish
            && let Err(failure) = Box::pin(self.session.front_end().peers.check_protocol()).await
        {
            keyspace = Err(failure);
        }
        let mut footprint = match keyspace {
            // The bundle's queue keeps its commands in order, so they need not wait for each other.
            Ok(Keyspace::Bundle(db)) => Footprint::of(Access::Replace, [&RegisterName::of_bundle(db).key]),
            // Commands on a register run one after the other, unless they share a transaction.
            Ok(Keyspace::Registers(_)) if access != Access::All => {
                Footprint::new(spec, Access::Change, &arguments)
            }
            // Edits keep their order in the key's queue. `GETEX` and `BITFIELD` may be plain reads, which bypass that
            // queue.
            Ok(Keyspace::Quorum)
                if merging::is_edit(self.session.front_end(), spec, &arguments)
                    && !matches!(spec.name, "getex" | "bitfield") =>
            {
                Footprint::new(spec, Access::Replace, &arguments)
            }
            Ok(_) | Err(_) => Footprint::new(spec, access, &arguments),
        };
        let held = Held { handler, keyspace, arguments };
        while !self.has_free_slot() {
            self.retire().await?;
        }
        // A read whose keys are tracked for client-side caching can neither use the cache nor be *held*, that is,
        // started after later commands. It must start while it is the current command, and learn the revision (the
        // version) of each key.
        let is_tracked =
            self.session.caller.tracked.as_ref().is_some_and(|tracked| tracked.is_cached) && spec.is_read();
        if !is_tracked && let Some((hit, done)) = self.try_cache(spec, &footprint, &held) {
            self.push(
                spec,
                footprint,
                Stage::Cached(Box::new(CachedRead { hit: Some(hit), done, held })),
                begun,
                Trace::default(),
            );
            return Ok(());
        }
        if held.may_join(spec) {
            // A transaction pays off if more changes of the key follow. If the command can be held, that is decided
            // later, when its successors are known. Otherwise, unparsed input is taken as a sign that more changes
            // follow.
            let should_transact = !spec.is_read() && !self.input.is_empty() && !self.may_hold();
            let invites = |earlier: &UnderWay| {
                earlier.invites(&footprint) || should_transact && earlier.footprint.has_keys_of(&footprint)
            };
            if self.under_way.iter().any(invites) {
                footprint.join();
            }
        }
        if self.make_way(&mut footprint, !is_tracked).await? {
            self.push(spec, footprint, Stage::Held(Box::new(held)), begun, Trace::default());
        } else {
            if access == Access::Publish {
                let topic = pubsub::topic(&held.arguments);
                Box::pin(self.session.front_end().peers.wait_for_outboxes(&topic)).await;
            }
            let running = held.start(&self.session, spec, &footprint);
            self.push(spec, footprint, Stage::Running(running), begun, Trace::of(held.arguments));
        }
        Ok(())
    }

    async fn start_script(&mut self, spec: &'static Spec, arguments: Vec<Bytes>) -> Result<(), End> {
        let begun = Instant::now();
        let db = self.session.caller.db;
        // A `SCRIPT LOAD` of this script may be under way. A footprint without keys waits only for such exclusive
        // commands.
        self.make_way(&mut Footprint::of(Access::Read, None), false).await?;
        let invocation = match parse_eval(&self.session, db, spec, &arguments).await {
            Ok(invocation) => invocation,
            Err(failure) => {
                let took = self.stopwatch.lap(begun, Instant::now());
                self.log_if_slow(spec, &arguments, took);
                self.flush_pipeline().await?;
                self.show(spec, &arguments, Some(&failure));
                return self.answer_to(spec.name, Err(failure)).await;
            }
        };
        let trace = Trace { script: Some(invocation.clone()), ..Trace::of(arguments) };
        let (keyspace, unserved) = match self.keyspace(db).await {
            // A script that touches no key runs even while its database has no keyspace.
            Err(failure) if !invocation.has_keys() => (Ok(Keyspace::Quorum), Some(failure)),
            keyspace => (keyspace, None),
        };
        let job = keyspace.as_ref().ok().and_then(|keyspace| RegisterJob::of_script(*keyspace, &invocation));
        let job = job.filter(|_| invocation.counts.is_none());
        // A register's queue keeps its scripts in order. Any other script waits for the whole pipeline.
        let mut footprint = match &job {
            Some(job) => Footprint::of(Access::Replace, [&job.register.key]),
            None => Footprint::of(Access::All, None),
        };
        self.make_way(&mut footprint, false).await?;
        let running = match job {
            Some(job) => Ok(job.enqueue(&self.session.caller)),
            None => keyspace.map(|keyspace| start_alone(&self.session.caller, keyspace, invocation)),
        };
        let mut running = running.unwrap_or_else(|failure| Box::pin(std::future::ready(Err(failure))));
        if let Some(unserved) = unserved {
            let is_refusal = |failure: &Failure| matches!(failure.kind(), FailureKind::Refused(_));
            running = Box::pin(
                running.map_err(move |failure| if is_refusal(&failure) { unserved } else { failure }),
            );
        }
        self.push(spec, footprint, Stage::Running(running), begun, trace);
        Ok(())
    }

    fn push(
        &mut self,
        spec: &'static Spec,
        footprint: Footprint,
        stage: Stage,
        begun: Instant,
        mut trace: Trace,
    ) {
        trace.number = self.command_number();
        trace.tracked.clone_from(&self.session.caller.tracked);
        let wants_reply = self.advance_reply_mode();
        let version = if wants_reply { Some(self.session.version) } else { None };
        self.under_way.push_back(UnderWay { spec, footprint, stage, begun, version, trace });
    }

    /// Like [`Self::answer`], for a reply that may be a refusal.
    pub(super) async fn answer_to(&mut self, command: &str, answer: Answer) -> Result<(), End> {
        if let Err(failure) = &answer {
            self.session.front_end().note_failure(command, failure);
        }
        self.answer(answer).await
    }

    /// Appends a reply that is ready.
    pub(super) async fn answer(&mut self, answer: Answer) -> Result<(), End> {
        self.flush_pipeline().await?;
        let wants_reply = self.advance_reply_mode();
        if wants_reply {
            self.end_if_down(&answer).await?;
            self.append(answer.unwrap_or_else(Reply::from), self.session.version).await?;
        }
        if self.output.len() >= WRITE_LEN {
            self.write().await?;
        }
        Ok(())
    }

    /// Advances the mode of `CLIENT REPLY` past one command. Returns whether the client wants that command's reply.
    pub(super) fn advance_reply_mode(&mut self) -> bool {
        let (wants, next) = match self.session.replies {
            Replies::On => (true, Replies::On),
            Replies::Off => (false, Replies::Off),
            Replies::SkipNext => (false, Replies::Skip),
            Replies::Skip => (false, Replies::On),
        };
        self.session.replies = next;
        wants
    }
}

/// Detects an HTTP request. A web page can make a browser post commands to any port.
fn speaks_http(command: &[u8]) -> bool {
    command.eq_ignore_ascii_case(b"POST") || command.eq_ignore_ascii_case(b"Host:")
}
