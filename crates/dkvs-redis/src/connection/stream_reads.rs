//! `XREAD` and `XREADGROUP`: reads the streams, and then waits in their [queues](crate::keyspace::blocked).
//!
//! Unlike a pop, a delivery needs no undo if its client leaves. Its entries stay pending, so others can claim them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::{Command, CommandError, ParseError, Reply as StepReply, StreamRead};
use dkvs_net::join::join_all;
use tokio::time::Instant;

use super::pipeline::outcome;
use super::{Connection, End};
use crate::commands::handlers::streams::{is_enough, reply_to};
use crate::commands::plan::finished;
use crate::commands::spec::Spec;
use crate::failure::Failure;
use crate::keyspace::atomic::Registers;
use crate::keyspace::blocked::{KEYS_MAX, Wanted};
use crate::keyspace::databases::Keyspace;
use crate::requests::RegisterName;

/// Few, because the reply of each may be long.
const STREAMS_AT_ONCE: usize = 16;

/// A stream whose entries do not fit a reply is read again with these counts. No entry has over 1 MiB, so the last fits.
const SMALLER_COUNTS: [usize; 3] = [10_000, 500, 16];

/// Makes the command for the stream with an index.
type StreamStep = fn(&StreamRead, usize) -> Result<Command, ParseError>;

/// The replies of the first streams of a read.
type Replies = Result<Vec<StepReply>, Failure>;

/// A read in its database.
struct StreamReader {
    read: StreamRead,
    db: u8,
    registers: Arc<Registers>,
}

impl Connection {
    pub(super) async fn read_streams(
        &mut self,
        spec: &'static Spec,
        arguments: Vec<Bytes>,
    ) -> Result<(), End> {
        // The steps around the wait are boxed, to keep a waiting client small.
        Box::pin(self.flush_pipeline()).await?;
        let begun = Instant::now();
        let mut reader = match Box::pin(self.parse_read(spec, &arguments)).await {
            Ok(reader) => reader,
            Err(failure) => return Box::pin(self.answer_to(spec.name, Err(failure))).await,
        };
        let ticket = self.session.front_end().blocked.ticket();
        if reader.read.group.is_some() {
            self.session.caller.note_register_change();
        }
        let mut replies = Box::pin(reader.attempt()).await;
        // The wait is no latency.
        let took = begun.elapsed();
        let slow = self.if_slow(spec, &arguments, took);
        // They would keep the input buffer alive during the wait.
        drop(arguments);
        if let Ok(first) = &replies
            && reader.read.block_ms.is_some()
            && !reader.is_answered(first)
            && !self.session.caller.is_in_exec
        {
            reader.read.anchor(first);
            self.write().await?;
            replies = self.await_entries(&reader, ticket, begun).await?;
        }
        if let Some(command) = slow {
            self.log_slow(*command);
        }
        let front_end = self.session.caller.front_end.clone();
        let finish = Box::new(move |replies: &[StepReply]| reply_to(&reader.read, replies));
        let answer = Box::pin(async { finished(&front_end, finish, replies?).await }).await;
        if let Some(operation) = spec.operation() {
            front_end.config.metrics.answered(operation, outcome(&answer), took);
        }
        Box::pin(self.answer_to(spec.name, answer)).await
    }

    async fn parse_read(&mut self, spec: &Spec, arguments: &[Bytes]) -> Result<StreamReader, Failure> {
        let read = StreamRead::parse(&arguments[0], &arguments[1..])?;
        if read.keys.len() > KEYS_MAX {
            return Err(Failure::limit(format_args!(
                "a read of streams cannot have more than {KEYS_MAX} keys"
            )));
        }
        match self.keyspace(self.session.caller.db).await? {
            Keyspace::Registers(db) | Keyspace::Bundle(db) => {
                Ok(StreamReader { read, db, registers: self.session.front_end().registers.clone() })
            }
            Keyspace::Quorum => Err(self.session.front_end().refuse(&spec.name.to_uppercase())),
        }
    }

    async fn await_entries(
        &mut self,
        reader: &StreamReader,
        ticket: u64,
        begun: Instant,
    ) -> Result<Replies, End> {
        let front_end = self.session.caller.front_end.clone();
        let _blocked = front_end.config.metrics.blocked.charge(1);
        let wanted = Wanted::entries(&reader.read);
        let waiter = match wanted
            .and_then(|wanted| front_end.blocked.join(&reader.registers, wanted, reader.db, ticket))
        {
            Ok(waiter) => waiter,
            Err(failure) => return Ok(Err(failure)),
        };
        let timeout = reader.read.block_ms.filter(|ms| *ms > 0).map_or(Duration::MAX, Duration::from_millis);
        while let Some(turn) = self.await_turn(&waiter, timeout.saturating_sub(begun.elapsed())).await? {
            if let Err(failure) = turn {
                return Ok(Err(failure));
            }
            match Box::pin(reader.attempt()).await {
                Ok(replies) if !reader.is_answered(&replies) => {}
                replies => return Ok(replies),
            }
        }
        Ok(Ok(Vec::new()))
    }
}

impl StreamReader {
    async fn attempt(&self) -> Replies {
        if self.read.group.is_some() && self.read.keys.len() > 1 {
            // No stream delivers entries if another one lacks the group.
            reply_to(&self.read, &self.run(StreamRead::backlog).await?)?;
        }
        self.run(StreamRead::step).await
    }

    /// Runs a command on each stream.
    async fn run(&self, command: StreamStep) -> Replies {
        let run = |index| self.run_one(command, index);
        let mut results = Vec::new();
        while results.len() < self.read.keys.len()
            && !is_enough(results.iter().flatten().map(StepReply::carried_len).sum())
        {
            results
                .extend(join_all((results.len()..self.read.keys.len()).take(STREAMS_AT_ONCE).map(run)).await);
        }
        let has_delivered =
            self.read.group.is_some() && results.iter().flatten().any(|reply| reply.carried_len() > 0);
        let kept = results.into_iter().map(|result| match result {
            // The consumer must learn of those entries. A fault that lasts shows in a later read.
            Ok(StepReply::Error(_)) | Err(_) if has_delivered => Ok(StepReply::Nil),
            result => result,
        });
        kept.collect()
    }

    async fn run_one(&self, command: StreamStep, index: usize) -> Result<StepReply, Failure> {
        let run = |command| async move {
            let name = RegisterName { db: self.db, key: self.read.keys[index].clone() };
            self.registers.run(name, command).await.map(|(reply, _)| reply)
        };
        let mut result = run(command(&self.read, index)?).await;
        for count in SMALLER_COUNTS {
            if count < self.read.count && is_too_long(&result) {
                let mut smaller = self.read.clone();
                smaller.count = count;
                result = run(command(&smaller, index)?).await;
            }
        }
        result
    }

    fn is_answered(&self, replies: &[StepReply]) -> bool {
        replies.iter().any(|reply| self.read.shows(reply) || matches!(reply, StepReply::Error(_)))
    }
}

/// A bundle reports a limit as a failure, and other registers as a reply.
fn is_too_long(result: &Result<StepReply, Failure>) -> bool {
    match result {
        Ok(reply) => *reply == StepReply::Error(CommandError::LongReplyTooLong),
        Err(failure) => *failure == CommandError::LongReplyTooLong.into(),
    }
}
