//! `EXEC`: runs the commands that `MULTI` has queued.
//!
//! If all queued commands that touch a key touch the same register, they run as one transaction on it. Otherwise they
//! are a *batch* of separate steps, which others may see half done. A batch cannot honor a `WATCH`, so it is refused if
//! a key is watched. In a batch, neighbors with the same register, or the same key that merges, are still one step.
//! Each step waits for the one before, except in a [long series](super::repeats) of the same command on different keys.
//! All keys of a bundle are one register. Commands without a key, such as `PUBLISH`, run after the transaction.
//!
//! A command that exceeds a [limit](Failure::is_limit) of DKVS discards the whole transaction. It discards a batch only
//! if the arguments show the excess before anything runs.

use std::collections::VecDeque;
use std::iter;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{BlockingPop, Class, Command};
use dkvs_proto::message::edit::COMMANDS_MAX;
use dkvs_resp::Reply;
use dkvs_transaction::failure::{Failure, FailureKind};
use dkvs_transaction::jobs::{Done, Job, Procedure, Watched};
use dkvs_transaction::keyspace::{Keyspace, RegisterName};
use tokio::time::Instant;

use super::activity::LONG_REPLY_LEN;
use super::pacing::pace_commands;
use super::repeats::{SingleKeyCommand, concurrent_len};
use super::{Connection, End};
use crate::commands::handlers::pubsub;
use crate::commands::handlers::scripting::load_script;
use crate::commands::job::{RegisterJob, reply_of};
use crate::commands::plan::{Finish, KeyOperation, Plan};
use crate::commands::spec::{Execution, Spec};
use crate::connection::multi::Queued;
use crate::scripts::eval::parse_eval;
use crate::session::Watch;
use crate::slow_log::ranking::Blame;
use crate::tracking::TrackedCommand;

/// A batch sends the replies that are ready at this interval. Otherwise the client of a long batch would time out, and
/// might send it again.
const BATCH_SILENCE_MAX: Duration = Duration::from_millis(100);

/// The error for the rest of a batch after an outage. Those commands would overtake the failed one, and each would wait
/// for its own timeout.
const AFTER_OUTAGE: Failure = Failure::of(
    FailureKind::Unavailable,
    "TRYAGAIN nothing was done, because an earlier command of the transaction has found its servers away or overloaded",
);

/// How `EXEC` runs a queued command.
enum ExecPart {
    /// The command works on one register.
    Job(RegisterJob),
    /// The command works on this key that merges.
    Edit(Bytes, Command, Finish),
    /// The command's arguments are invalid.
    Wrong(Failure),
    /// The command touches no key, and runs after the transaction.
    Keyless,
    /// The command cannot be part of a transaction.
    Alone,
}

/// Where a command of a transaction gets its reply.
enum ReplySource {
    Job(Option<Finish>),
    Wrong(Failure),
    RunAfterwards,
}

impl ExecPart {
    fn name(&self) -> Option<&RegisterName> {
        if let Self::Job(job) = self { Some(&job.register) } else { None }
    }
}

/// The register, if the watched one and those of all commands are the same.
fn only_register(
    watched: Option<RegisterName>,
    parts: &VecDeque<(ExecPart, Queued)>,
) -> Option<RegisterName> {
    let name = watched.or_else(|| parts.iter().find_map(|(part, _)| part.name().cloned()))?;
    let fits = |part: &ExecPart| {
        !matches!(part, ExecPart::Alone | ExecPart::Edit(..)) && part.name().is_none_or(|own| *own == name)
    };
    if parts.iter().all(|(part, _)| fits(part)) { Some(name) } else { None }
}

/// The key, if several commands at the front share a key that merges, and at least one of them changes it.
fn shared_edit(parts: &VecDeque<(ExecPart, Queued)>) -> Option<Bytes> {
    let (ExecPart::Edit(key, ..), _) = parts.front()? else { return None };
    let is_change = commands_on(key, parts).any(|command| command.class() != Class::Read);
    if is_change && commands_on(key, parts).count() > 1 { Some(key.clone()) } else { None }
}

/// The commands at the front that have this key, as far as they fit an edit.
fn commands_on<'a>(
    key: &'a Bytes,
    parts: &'a VecDeque<(ExecPart, Queued)>,
) -> impl Iterator<Item = &'a Command> {
    parts.iter().take(COMMANDS_MAX).map_while(move |(part, _)| {
        let ExecPart::Edit(own, command, _) = part else { return None };
        if own == key { Some(command) } else { None }
    })
}

/// Describes a command for the search for [repeated commands](super::repeats). `None` unless it has exactly one key.
fn single_key_command((part, queued): &(ExecPart, Queued)) -> Option<SingleKeyCommand<'_>> {
    let Queued { spec, arguments, .. } = queued;
    let key = match part {
        ExecPart::Job(job) => &job.register.key,
        ExecPart::Edit(key, ..) => key,
        ExecPart::Alone => {
            let mut keys = spec.keys.of(arguments);
            keys.next().filter(|_| keys.next().is_none())?
        }
        ExecPart::Wrong(_) | ExecPart::Keyless => return None,
    };
    let script = if matches!(spec.run, Execution::Script) { Some(&arguments[1][..]) } else { None };
    Some(SingleKeyCommand { name: spec.name, script, key })
}

/// Splits the parts into the jobs to run, and the source of each command's reply.
async fn take_jobs(parts: Vec<(ExecPart, Queued)>) -> (Vec<Job>, Vec<(ReplySource, Queued)>) {
    let mut jobs = Vec::with_capacity(parts.len());
    let mut sources = Vec::with_capacity(parts.len());
    for (part, queued) in parts {
        let source = match part {
            ExecPart::Job(RegisterJob { job, finish, .. }) => {
                jobs.push(job);
                ReplySource::Job(finish)
            }
            ExecPart::Wrong(failure) => ReplySource::Wrong(failure),
            ExecPart::Keyless | ExecPart::Alone | ExecPart::Edit(..) => ReplySource::RunAfterwards,
        };
        sources.push((source, queued));
        pace_commands(sources.len()).await;
    }
    (jobs, sources)
}

/// The Lua scripts of a step, with their indexes in it.
fn scripts_in(parts: &[(ExecPart, Queued)]) -> Vec<(usize, Arc<dyn Procedure>)> {
    let mut scripts = Vec::new();
    for (index, (part, queued)) in parts.iter().enumerate() {
        if let ExecPart::Job(RegisterJob { job: Job::Procedure(script), .. }) = part
            && matches!(queued.spec.run, Execution::Script)
        {
            scripts.push((index, script.clone()));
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
            Some(Watch::Failed { .. }) => {
                return self.answer(Err(Failure::other("a WATCH has failed").aborting())).await;
            }
        };
        self.flush_pipeline().await?;
        let mut parts = VecDeque::with_capacity(queue.commands.len());
        for queued in queue.commands {
            let part = self.part(&queued).await;
            if let ExecPart::Wrong(failure) = &part
                && failure.is_limit()
            {
                return self.answer_to(queued.spec.name, Err(failure.aborting())).await;
            }
            parts.push_back((part, queued));
            pace_commands(parts.len()).await;
        }
        match only_register(name, &parts) {
            // A single command on a register needs no transaction to be atomic. So it falls through to the last arm,
            // which saves a round trip.
            Some(name) if watched.is_some() || parts.len() > 1 || !name.keyspace().owners_run_commands() => {
                self.transact(name, parts.into(), watched, true).await
            }
            None if matches!(watched, Some(Watched::Revisions(_))) => {
                self.answer_to("exec", Err(Failure::ACROSS_DATABASES.aborting())).await
            }
            None if watched.is_some() => {
                let reason = Failure::several_keys("after WATCH all commands must have the watched key");
                self.answer_to("exec", Err(reason.aborting())).await
            }
            None | Some(_) => self.batch(parts).await,
        }
    }

    async fn part(&mut self, Queued { spec, db, arguments }: &Queued) -> ExecPart {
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
            let keyspace = self.keyspace(*db).await.ok();
            return match keyspace.and_then(|keyspace| RegisterJob::of_script(keyspace, &invocation)) {
                Some(job) => ExecPart::Job(job),
                None if invocation.has_keys() => ExecPart::Alone,
                None => ExecPart::Keyless,
            };
        }
        if !spec.uses_database() {
            return if spec.operation().is_some() { ExecPart::Alone } else { ExecPart::Keyless };
        }
        let keyspace = match self.keyspace(*db).await {
            Ok(Keyspace::Quorum) => return self.quorum_part(spec, arguments),
            Ok(keyspace) => keyspace,
            Err(_) => return ExecPart::Alone,
        };
        match RegisterJob::of_command(&self.session, *db, keyspace, spec, arguments) {
            Ok(Some(job)) => ExecPart::Job(job),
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

    /// Classifies a command on quorum keys. Only keys that merge can run several commands in one step.
    fn quorum_part(&self, spec: &Spec, arguments: &[Bytes]) -> ExecPart {
        match spec.planner().map(|planner| planner(arguments)) {
            Some(Ok(Plan { operations, finish })) => match operations.into_inner() {
                Ok([KeyOperation { key, command, count: 1 }])
                    if command.merges() && self.session.front_end().merges(&key) =>
                {
                    ExecPart::Edit(key, command, finish)
                }
                Ok(_) | Err(_) => ExecPart::Alone,
            },
            // Parsing checks the size limits of registers. Those do not apply to quorum keys, so only other errors are
            // final.
            Some(Err(failure)) if !failure.is_limit() => ExecPart::Wrong(failure),
            Some(Err(_)) | None => ExecPart::Alone,
        }
    }

    /// Runs the commands in order: each begins when the one before has taken effect, unless both belong to a long
    /// series.
    async fn batch(&mut self, mut parts: VecDeque<(ExecPart, Queued)>) -> Result<(), End> {
        // Replies are sent while later commands still run. So all keys that the batch writes are invalidated in the
        // clients' caches before it begins.
        self.track_step(parts.iter().map(|(_, queued)| queued), None);
        self.deliver_before_step().await?;
        self.begin_replies(parts.len());
        self.has_met_outage = false;
        let mut sent_at = Instant::now();
        // The number of commands at the front that need not wait for each other.
        let mut concurrent_left = 0;
        for index in 0.. {
            pace_commands(index).await;
            if sent_at.elapsed() >= BATCH_SILENCE_MAX {
                // The batch continues even if its client has disconnected.
                let _ = self.write().await;
                sent_at = Instant::now();
            }
            if self.has_met_outage
                && parts.front().is_some_and(|(part, _)| !matches!(part, ExecPart::Keyless))
            {
                parts.pop_front();
                self.answer(Err(AFTER_OUTAGE)).await?;
                continue;
            }
            if let Some(key) = shared_edit(&parts) {
                self.edit(key, &mut parts).await?;
                continue;
            }
            if concurrent_left == 0 {
                concurrent_left = concurrent_len(parts.iter().map(single_key_command));
            }
            concurrent_left -= 1;
            let Some((part, queued)) = parts.pop_front() else { break };
            let neighbors = parts
                .iter()
                .take_while(|(next, _)| next.name().is_some() && next.name() == part.name())
                .count();
            match part.name().cloned() {
                Some(name) if neighbors > 0 => {
                    self.flush_pipeline().await?;
                    let step = iter::once((part, queued)).chain(parts.drain(..neighbors)).collect();
                    self.transact(name, step, None, false).await?;
                }
                None | Some(_) => {
                    self.execute_queued(queued).await?;
                    // A pipeline would let commands on other keys overtake this one.
                    if concurrent_left == 0 && !matches!(part, ExecPart::Keyless) {
                        self.flush_pipeline().await?;
                    }
                }
            }
        }
        self.flush_pipeline().await
    }

    /// Runs the commands at the front that have this key as one edit.
    async fn edit(&mut self, key: Bytes, parts: &mut VecDeque<(ExecPart, Queued)>) -> Result<(), End> {
        self.flush_pipeline().await?;
        let begun = Instant::now();
        let mut commands = Vec::new();
        let mut finishes = Vec::new();
        let len = commands_on(&key, parts).count();
        let ranked = (0..len).max_by_key(|&index| len_of(&parts[index].1));
        for (part, queued) in parts.drain(..len) {
            if let ExecPart::Edit(_, command, finish) = part {
                commands.push(command);
                finishes.push((finish, queued));
            }
        }
        let replies = self.attend(self.session.caller.edit(key, commands)).await;
        self.track_step(finishes.iter().map(|(_, queued)| queued), self.session.caller.tracked.as_ref());
        let took = begun.elapsed();
        for (index, (finish, Queued { spec, arguments, .. })) in finishes.into_iter().enumerate() {
            let blame = if Some(index) == ranked { Blame::Unknown } else { Blame::Companion };
            self.blame_if_slow(spec, &arguments, took, blame);
            let answer =
                replies.as_ref().map_err(Failure::clone).and_then(|replies| finish(&replies[index..=index]));
            self.count_answer(spec, &arguments, &answer, begun.elapsed());
            self.answer_to(spec.name, answer).await?;
        }
        Ok(())
    }

    /// Runs the jobs among `parts` in one step. `is_whole` means that `parts` are all commands of the `EXEC`.
    async fn transact(
        &mut self,
        name: RegisterName,
        parts: Vec<(ExecPart, Queued)>,
        watched: Option<Watched>,
        is_whole: bool,
    ) -> Result<(), End> {
        let front_end = self.session.caller.front_end.clone();
        let begun = Instant::now();
        let scripts = scripts_in(&parts);
        let (jobs, parts) = take_jobs(parts).await;
        self.session.caller.note_register_change();
        let tracked = self.session.caller.tracked.clone().map(TrackedCommand::boxed);
        let transacted =
            self.attend(front_end.registers.transactions.transact(name, jobs, watched, tracked)).await;
        self.track_step(parts.iter().map(|(_, queued)| queued), self.session.caller.tracked.as_ref());
        self.deliver_before_step().await?;
        // The commands run as one step, so each is charged the time of the whole step.
        let took = begun.elapsed();
        // One command represents the step in the ranking of the slowest commands.
        let results = if let Ok((Some(results), _)) = &transacted { &results[..] } else { &[] };
        let (ranked, blame) = match scripts.into_iter().max_by_key(|(_, script)| script.run_time()) {
            Some((index, script)) if self.blame_script(&*script) == Blame::Cause => (index, Blame::Cause),
            Some(_) | None => largest_job(&parts, results),
        };
        let blame_at = |index| if index == ranked { blame } else { Blame::Companion };
        let (results, _charge) = match transacted {
            Ok((Some(results), charge)) => (results, charge),
            Ok((None, _)) => return self.answer(Ok(Reply::NullArray)).await,
            Err(failure) => {
                front_end.note_failure("exec", &failure);
                let answer = Err(if is_whole && failure.is_limit() { failure.aborting() } else { failure });
                let replies_len = if is_whole { 1 } else { parts.len() };
                for (index, (_, queued)) in parts.into_iter().enumerate() {
                    self.count_answer(queued.spec, &queued.arguments, &answer, begun.elapsed());
                    self.blame_if_slow(queued.spec, &queued.arguments, took, blame_at(index));
                    pace_commands(index).await;
                }
                for index in 0..replies_len {
                    pace_commands(index).await;
                    self.answer(answer.clone()).await?;
                }
                return Ok(());
            }
        };
        if is_whole {
            self.begin_replies(parts.len());
        }
        let mut results = results.into_iter();
        for (index, (source, queued)) in parts.into_iter().enumerate() {
            pace_commands(index).await;
            let answer = match source {
                ReplySource::Job(finish) => {
                    // Earlier commands finish first, so that their messages are published before a script's.
                    self.flush_pipeline().await?;
                    reply_of(&front_end, results.next().expect("each job has a result"), finish).await
                }
                ReplySource::Wrong(failure) => Err(failure),
                ReplySource::RunAfterwards => {
                    self.execute_queued(queued).await?;
                    continue;
                }
            };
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
