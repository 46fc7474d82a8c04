//! `EXEC`: runs the commands that `MULTI` has queued as one step, or refuses them all.
//!
//! | the commands with keys | run as |
//! |---|---|
//! | share a register or a bundle | one transaction, which also checks a `WATCH` |
//! | share a key that merges | one edit |
//! | only read, and share a quorum key | one get |
//! | are only one, or none | they would without `MULTI` |
//!
//! Commands without a key, such as `PUBLISH`, run after the step. A command that exceeds a [limit](Failure::is_limit)
//! of DKVS discards the whole transaction.

use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{BlockingPop, Class, Command};
use dkvs_core::keyspace::{Keyspace, RegisterName};
use dkvs_proto::message::edit::COMMANDS_MAX;
use dkvs_proto::message::refused::{RefusalReason, USE_BUNDLE};
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::jobs::watched::Watched;
use dkvs_transaction::jobs::{Done, Job};
use dkvs_transaction::reply_budget::Charged;
use tokio::time::Instant;

use super::activity::LONG_REPLY_LEN;
use super::pacing::pace_commands;
use super::{Connection, End};
use crate::commands::execute::run_on_quorum_key;
use crate::commands::handlers::pubsub;
use crate::commands::handlers::scripting::load_script;
use crate::commands::job::{RegisterJob, reply_of};
use crate::commands::plan::{Finish, KeyOperation, Plan};
use crate::commands::spec::{Execution, Spec};
use crate::connection::multi::Queued;
use crate::scripts::Invocation;
use crate::scripts::counts::learn_missed;
use crate::scripts::eval::parse_eval;
use crate::session::Watch;
use crate::slow_log::ranking::Blame;
use crate::tracking::TrackedCommand;

const WATCH_FAILED: Failure =
    Failure::fixed("ERR a WATCH has failed: do what its error says, and begin again with WATCH");

const SEVERAL_DATABASES: Failure = Failure::of(
    FailureKind::Refused(RefusalReason::SeveralKeys),
    "ERR a transaction cannot reach several databases: keep all its keys in the same one",
);

/// How `EXEC` runs a queued command.
enum ExecPart {
    /// The command works on one register. It may be a script.
    Job(RegisterJob, Option<Arc<Invocation>>),
    /// The command is one operation on this quorum key.
    Quorum(Bytes, Command, Finish),
    /// The command's arguments are invalid.
    Wrong(Failure),
    /// The command touches no key, and runs after the step.
    Keyless,
    /// The command cannot share a step with another one.
    Alone,
}

/// What a step runs on.
#[derive(Clone)]
enum Target {
    Register(RegisterName, Option<Watched>),
    QuorumKey(Bytes),
}

/// Where a command of a transaction gets its reply.
enum ReplySource {
    Job(Option<Finish>),
    Wrong(Failure),
    RunAfterwards,
}

impl ExecPart {
    fn name(&self) -> Option<&RegisterName> {
        if let Self::Job(job, _) = self { Some(&job.register) } else { None }
    }
}

/// Classifies a command on quorum keys.
fn quorum_part(spec: &Spec, arguments: &[Bytes]) -> ExecPart {
    match spec.planner().map(|planner| planner(arguments)) {
        Some(Ok(Plan { operations, finish })) => match operations.into_inner() {
            Ok([KeyOperation { key, command, count: 1 }]) => ExecPart::Quorum(key, command, finish),
            Ok(_) | Err(_) => ExecPart::Alone,
        },
        // Parsing checks the size limits of registers. Those do not apply to quorum keys, so only other errors are
        // final.
        Some(Err(failure)) if !failure.is_limit() => ExecPart::Wrong(failure),
        Some(Err(_)) | None => ExecPart::Alone,
    }
}

/// The commands that touch keys.
fn with_keys(parts: &[(ExecPart, Queued)]) -> impl Iterator<Item = &(ExecPart, Queued)> {
    parts.iter().filter(|(part, _)| !matches!(part, ExecPart::Wrong(_) | ExecPart::Keyless))
}

/// The register, if the watched one and those of all commands are the same.
fn only_register(watched: Option<&RegisterName>, parts: &[(ExecPart, Queued)]) -> Option<RegisterName> {
    let name = watched.or_else(|| parts.iter().find_map(|(part, _)| part.name()))?;
    with_keys(parts).all(|(part, _)| part.name() == Some(name)).then(|| name.clone())
}

/// Splits the parts into the jobs to run, and the source of each command's reply.
async fn take_jobs(parts: Vec<(ExecPart, Queued)>) -> (Vec<Job>, Vec<(ReplySource, Queued)>) {
    let mut jobs = Vec::with_capacity(parts.len());
    let mut sources = Vec::with_capacity(parts.len());
    for (part, queued) in parts {
        let source = match part {
            ExecPart::Job(RegisterJob { job, finish, .. }, _) => {
                jobs.push(job);
                ReplySource::Job(finish)
            }
            ExecPart::Quorum(key, command, finish) => {
                jobs.push(Job::Command { key, command, count: 1 });
                ReplySource::Job(Some(finish))
            }
            ExecPart::Wrong(failure) => ReplySource::Wrong(failure),
            ExecPart::Keyless | ExecPart::Alone => ReplySource::RunAfterwards,
        };
        sources.push((source, queued));
        pace_commands(sources.len()).await;
    }
    (jobs, sources)
}

/// The Lua scripts of a step, by their indexes in it.
fn scripts_in(parts: &[(ExecPart, Queued)]) -> BTreeMap<usize, Arc<Invocation>> {
    let mut scripts = BTreeMap::new();
    for (index, (part, _)) in parts.iter().enumerate() {
        if let ExecPart::Job(_, Some(script)) = part {
            scripts.insert(index, script.clone());
        }
    }
    scripts
}

/// The index of the job whose arguments and reply are the longest together, and whether it is to blame for the step's
/// time.
fn largest_job(parts: &[(ReplySource, Queued)], results: &[Done]) -> (usize, Blame) {
    let jobs = parts.iter().enumerate().filter(|(_, (source, _))| matches!(source, ReplySource::Job(_)));
    // A step that has failed has no results.
    let reply_lens = results.iter().map(Done::reply_len).chain(iter::repeat(0));
    let largest = jobs.zip(reply_lens).max_by_key(|((_, (_, queued)), reply_len)| len_of(queued) + reply_len);
    match largest {
        Some(((index, _), LONG_REPLY_LEN..)) => (index, Blame::Cause),
        Some(((index, _), _)) => (index, Blame::Unknown),
        None => (0, Blame::Unknown),
    }
}

fn len_of(queued: &Queued) -> usize {
    queued.arguments.iter().map(Bytes::len).sum()
}

impl Connection {
    /// Runs the commands queued since `MULTI`. Their replies form one array.
    pub(super) async fn exec(&mut self) -> Result<(), End> {
        if self.queue.is_none() {
            return self.answer(Err(Failure::fixed("ERR EXEC without MULTI"))).await;
        }
        let watch = self.session.watch.take();
        let Some(queue) = self.end_multi().filter(|queue| !queue.is_broken) else {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return self.answer(Err(Failure::fixed(text))).await;
        };
        let (name, watched) = match watch.map(|watch| *watch) {
            None => (None, None),
            Some(Watch::Register(name, watched)) => (Some(name), Some(watched)),
            Some(Watch::Failed { .. }) => return self.answer(Err(WATCH_FAILED.aborting())).await,
        };
        self.flush_pipeline().await?;
        let mut parts = Vec::with_capacity(queue.commands.len());
        let mut counting = Vec::new();
        for queued in queue.commands {
            let part = self.part(&queued, &mut counting).await;
            if let ExecPart::Wrong(failure) = &part
                && failure.is_limit()
            {
                return self.answer_to(queued.spec.name, Err(failure.aborting())).await;
            }
            parts.push((part, queued));
            pace_commands(parts.len()).await;
        }
        // A single command on a register needs no transaction to be atomic, and saves a round trip without one.
        if let Some(name) = only_register(name.as_ref(), &parts)
            && (watched.is_some() || parts.len() > 1 || !name.keyspace().owners_run_commands())
        {
            return self.transact(Target::Register(name, watched), parts, &counting).await;
        }
        if watched.is_none() {
            if with_keys(&parts).count() <= 1 {
                return self.run_in_order(parts).await;
            }
            if let Some(key) = self.only_quorum_key(&parts) {
                return self.transact(Target::QuorumKey(key), parts, &[]).await;
            }
        }
        let commands = with_keys(&parts).map(|(_, queued)| queued).collect();
        let refusal = self.refusal(name.as_ref(), commands).await;
        self.answer_to("exec", Err(refusal.aborting())).await
    }

    /// A script that needs the subscribers of other servers is also added to `counting`.
    async fn part(
        &mut self,
        Queued { spec, db, arguments }: &Queued,
        counting: &mut Vec<Arc<Invocation>>,
    ) -> ExecPart {
        let keyless_failure = match spec.name {
            // The script is loaded now, because a later `EVALSHA` in the transaction must find it.
            "script|load" => load_script(&self.session.caller.front_end, &arguments[2]).await.err(),
            "publish" | "spublish" => pubsub::message(arguments).err(),
            _ => None,
        };
        if let Some(failure) = keyless_failure {
            return ExecPart::Wrong(failure);
        }
        if matches!(spec.run, Execution::Script) {
            let invocation = match parse_eval(&self.session, *db, spec, arguments).await {
                Ok(invocation) => invocation,
                Err(failure) => return ExecPart::Wrong(failure),
            };
            counting.extend(invocation.counts.is_some().then(|| invocation.clone()));
            let keyspace = self.keyspace(*db).await.ok();
            return match keyspace.and_then(|keyspace| RegisterJob::of_script(keyspace, &invocation)) {
                Some(job) => ExecPart::Job(job, Some(invocation)),
                None if invocation.has_keys() => ExecPart::Alone,
                None => ExecPart::Keyless,
            };
        }
        if !spec.uses_database() {
            return if spec.operation().is_some() { ExecPart::Alone } else { ExecPart::Keyless };
        }
        let keyspace = match self.keyspace(*db).await {
            Ok(Keyspace::Quorum) => return quorum_part(spec, arguments),
            Ok(keyspace) => keyspace,
            Err(_) => return ExecPart::Alone,
        };
        match RegisterJob::of_command(&self.session, *db, keyspace, spec, arguments) {
            Ok(Some(job)) => ExecPart::Job(job, None),
            Ok(None) => ExecPart::Alone,
            // A blocking pop on several registers cannot be one job, but is still valid: it tries them one after the
            // other.
            Err(_)
                if spec.is_blocking
                    && BlockingPop::parse(&arguments[0], &arguments[1..]).is_ok_and(|pop| !pop.is_move()) =>
            {
                ExecPart::Alone
            }
            Err(failure) => ExecPart::Wrong(failure),
        }
    }

    /// The key, if all commands have the same quorum key, and fit one get or one edit.
    fn only_quorum_key(&self, parts: &[(ExecPart, Queued)]) -> Option<Bytes> {
        let (ExecPart::Quorum(key, ..), _) = with_keys(parts).next()? else { return None };
        let mut commands = Vec::new();
        for (part, _) in with_keys(parts) {
            let ExecPart::Quorum(own, command, _) = part else { return None };
            if own != key {
                return None;
            }
            commands.push(command);
        }
        let is_get = commands.iter().all(|command| command.class() == Class::Read);
        let is_edit = commands.len() <= COMMANDS_MAX
            && commands.iter().all(|command| command.merges())
            && self.session.front_end().merges(key);
        (is_get || is_edit).then(|| key.clone())
    }

    /// Says why the commands cannot be one step, and what to do.
    async fn refusal(&mut self, watched: Option<&RegisterName>, commands: Vec<&Queued>) -> Failure {
        let mut shared = watched.map(RegisterName::keyspace);
        for Queued { spec, db, .. } in commands {
            if !spec.uses_database() && !matches!(spec.run, Execution::Script) {
                let name = spec.name.to_uppercase();
                let text = format!("{name} cannot be part of a larger step: send it outside MULTI");
                return Failure::refused(RefusalReason::SeveralKeys, text);
            }
            match self.keyspace(*db).await {
                Ok(keyspace) if *shared.get_or_insert(keyspace) == keyspace => {}
                Ok(_) => return SEVERAL_DATABASES,
                Err(failure) => return failure,
            }
        }
        if watched.is_some() {
            return Failure::several_keys("after WATCH all commands must have the watched key");
        }
        // Among quorum keys, even commands with the same key may not be one step.
        let text = format!("these commands cannot be one step in this database: {USE_BUNDLE}");
        Failure::refused(RefusalReason::SeveralKeys, text)
    }

    /// Runs commands of which at most one has keys.
    async fn run_in_order(&mut self, parts: Vec<(ExecPart, Queued)>) -> Result<(), End> {
        // No invalidation can be sent within the array of replies, so the written keys are invalidated before it.
        self.track_step(parts.iter().map(|(_, queued)| queued), None);
        self.deliver_before_step().await?;
        self.begin_replies(parts.len());
        for (index, (part, queued)) in parts.into_iter().enumerate() {
            pace_commands(index).await;
            if let ExecPart::Wrong(failure) = part {
                self.flush_pipeline().await?;
                self.show(queued.spec, &queued.arguments, Some(&failure));
                let answer = Err(failure);
                self.count_answer(queued.spec, &queued.arguments, &answer, Duration::ZERO);
                self.answer_to(queued.spec.name, answer).await?;
            } else {
                self.execute_queued(queued).await?;
            }
        }
        self.flush_pipeline().await
    }

    /// Runs the jobs in one step. There are no results if a watched key has changed.
    async fn run_step(
        &mut self,
        target: Target,
        jobs: Vec<Job>,
    ) -> Result<Charged<Option<Vec<Done>>>, Failure> {
        match target {
            Target::Register(name, watched) => {
                if jobs.iter().any(Job::may_write) {
                    self.session.caller.note_register_change(name.db, &name.key);
                }
                let transactions = self.session.front_end().registers.transactions.clone();
                let tracked = self.session.caller.tracked.clone().map(TrackedCommand::boxed);
                self.attend(transactions.transact(name, jobs, watched, tracked)).await
            }
            Target::QuorumKey(key) => {
                let command = |job| if let Job::Command { command, .. } = job { Some(command) } else { None };
                let commands = jobs.into_iter().filter_map(command).collect();
                let replies =
                    self.attend(run_on_quorum_key(self.session.caller.clone(), key, commands)).await?;
                Ok((Some(replies.into_iter().map(Done::Command).collect()), None))
            }
        }
    }

    /// Like [`Self::run_step`], but repeats the step while its `counting` scripts miss
    /// [counts](crate::scripts::counts).
    async fn run_counting_step(
        &mut self,
        target: Target,
        jobs: Vec<Job>,
        counting: &[Arc<Invocation>],
    ) -> Result<Charged<Option<Vec<Done>>>, Failure> {
        if counting.is_empty() {
            return self.run_step(target, jobs).await;
        }
        let peers = self.session.front_end().peers.clone();
        loop {
            let ran = self.run_step(target.clone(), jobs.clone()).await;
            let Err(failure) = &ran else { return ran };
            if !learn_missed(&peers, counting, failure).await {
                return ran;
            }
        }
    }

    /// Runs the commands with keys in one step, and then the others.
    async fn transact(
        &mut self,
        target: Target,
        parts: Vec<(ExecPart, Queued)>,
        counting: &[Arc<Invocation>],
    ) -> Result<(), End> {
        let front_end = self.session.caller.front_end.clone();
        // An `AUTH` among the commands does not move the messages of its scripts.
        let team = self.session.caller.team();
        let begun = Instant::now();
        let scripts = scripts_in(&parts);
        let (jobs, parts) = take_jobs(parts).await;
        let transacted = self.run_counting_step(target, jobs, counting).await;
        self.track_step(parts.iter().map(|(_, queued)| queued), self.session.caller.tracked.as_ref());
        self.deliver_before_step().await?;
        // The commands run as one step, so each is charged the time of the whole step.
        let took = begun.elapsed();
        // One command represents the step in the ranking of the slowest commands.
        let results = if let Ok((Some(results), _)) = &transacted { &results[..] } else { &[] };
        let (ranked, blame) = match scripts.iter().max_by_key(|(_, script)| script.run_time()) {
            Some((index, script)) if self.blame_script(script) == Blame::Cause => (*index, Blame::Cause),
            Some(_) | None => largest_job(&parts, results),
        };
        let blame_at = |index| if index == ranked { blame } else { Blame::Companion };
        let (results, _charge) = match transacted {
            Ok((Some(results), charge)) => (results, charge),
            Ok((None, _)) => return self.answer(Ok(Reply::NullArray)).await,
            Err(failure) => {
                front_end.note_failure("exec", &failure);
                if failure.kind() == FailureKind::Unknown {
                    for (_, queued) in
                        parts.iter().filter(|(source, _)| matches!(source, ReplySource::Job(_)))
                    {
                        self.show(queued.spec, &queued.arguments, Some(&failure));
                    }
                }
                let answer = Err(if failure.is_limit() { failure.aborting() } else { failure });
                for (index, (_, queued)) in parts.into_iter().enumerate() {
                    self.count_answer(queued.spec, &queued.arguments, &answer, begun.elapsed());
                    self.blame_if_slow(queued.spec, &queued.arguments, took, blame_at(index));
                    pace_commands(index).await;
                }
                return self.answer(answer).await;
            }
        };
        self.begin_replies(parts.len());
        let mut results = results.into_iter();
        for (index, (source, queued)) in parts.into_iter().enumerate() {
            pace_commands(index).await;
            let answer = match source {
                ReplySource::Job(finish) => {
                    // Earlier commands finish first, so that their messages are published before a script's.
                    self.flush_pipeline().await?;
                    reply_of(&front_end, team, results.next().expect("each job has a result"), finish).await
                }
                ReplySource::Wrong(failure) => {
                    self.flush_pipeline().await?;
                    Err(failure)
                }
                ReplySource::RunAfterwards => {
                    self.execute_queued(queued).await?;
                    continue;
                }
            };
            let script = scripts.get(&index).map(Arc::as_ref);
            self.show_with(queued.spec, &queued.arguments, answer.as_ref().err(), script);
            self.count_answer(queued.spec, &queued.arguments, &answer, begun.elapsed());
            self.blame_if_slow(queued.spec, &queued.arguments, took, blame_at(index));
            self.answer_to(queued.spec.name, answer).await?;
        }
        self.flush_pipeline().await
    }

    /// Reports the keys of these commands to [tracking](crate::tracking), for client-side caching.
    fn track_step<'q>(&self, commands: impl Iterator<Item = &'q Queued>, tracked: Option<&TrackedCommand>) {
        if self.may_track() {
            for Queued { spec, db, arguments } in commands {
                self.track(spec, arguments, *db, tracked);
            }
        }
    }

    /// Appends the invalidations that must precede the reply to `EXEC`.
    async fn deliver_before_step(&mut self) -> Result<(), End> {
        if self.has_invalidations() {
            Box::pin(self.deliver_invalidations(self.command_number())).await?;
        }
        Ok(())
    }

    /// Begins the array of replies. No command blocks from now on, until `EXEC` has ended.
    fn begin_replies(&mut self, count: usize) {
        self.session.caller.is_in_exec = true;
        // The array has begun, so an outage must give error replies from now on, and not close the connection.
        self.has_written = true;
        let wants_reply = self.advance_reply_mode();
        if wants_reply {
            self.output.begin_array(count);
        }
    }

    async fn execute_queued(&mut self, Queued { spec, arguments, .. }: Queued) -> Result<(), End> {
        Box::pin(self.execute(spec, arguments)).await
    }
}
