//! Pipelining: a connection's commands in flight.
//!
//! Commands run concurrently if they touch different keys, or coalesce into one read or write. Conflicting ones run in
//! order ([`Footprint`]), and are [held](super::held) until then. Replies leave in request order, batched into as few
//! socket writes as possible.

use std::time::Duration;

use bytes::Bytes;
use dkvs_resp::Reply;
use dkvs_transaction::reply_budget::charge;
use tokio::time::{Instant, timeout};

use super::activity::{LONG_REPLY_LEN, Stopwatch};
use super::io::WRITE_LEN;
use super::transport::{GONE_CHECK_INTERVAL, is_read_closed};
use super::under_way::{Stage, UnderWay};
use super::{Connection, End};
use crate::commands::spec::{Answer, Running, Spec};
use crate::connection::footprint::Footprint;
use crate::slow_log::ranking::Blame;

/// Limit on a connection's commands in flight.
const COMMANDS_MAX: usize = 256;
/// Approximate limit on the total bytes that a connection's commands in flight return.
pub(super) const VALUES_LEN: usize = 16 * 1024 * 1024;

impl Connection {
    /// Waits for all commands in flight.
    pub(super) async fn flush_pipeline(&mut self) -> Result<(), End> {
        // Hits in the read cache are confirmed with their owners first. If they waited behind a write, other clients
        // could change their keys meanwhile, and the reads would have to be repeated.
        if self.under_way.iter().any(|command| command.hit().is_some()) {
            self.confirm_hits().await;
        }
        while !self.under_way.is_empty() {
            self.retire().await?;
        }
        Ok(())
    }

    /// *Retires* the oldest command: waits for it, and appends its reply. Consecutive cache hits are retired together.
    pub(super) async fn retire(&mut self) -> Result<(), End> {
        if self.under_way.front().is_some_and(|first| matches!(first.stage, Stage::Held(_))) {
            self.retry_cache();
        }
        if self.under_way.front().is_some_and(|first| first.hit().is_some()) {
            self.confirm_hits().await;
        }
        match self.under_way.front().map(|first| &first.stage) {
            Some(Stage::Cached(_)) => self.reply_to_hits(),
            Some(Stage::Held(_)) => {
                Box::pin(self.next_wave()).await;
                self.reply().await?;
            }
            Some(Stage::Running(_) | Stage::Done(_)) => self.reply().await?,
            None => {}
        }
        if self.output.len() >= WRITE_LEN {
            self.write().await?;
            // The time that a client takes to read must not be charged to its next command.
            self.stopwatch = Stopwatch::start();
        }
        Ok(())
    }

    /// Retires commands until the pipeline has a free slot and nothing in it conflicts with `footprint`. A command that
    /// `can_wait` needs only the slot. Returns whether it must be held.
    pub(super) async fn make_way(&mut self, footprint: &mut Footprint, can_wait: bool) -> Result<bool, End> {
        loop {
            if self.has_free_slot() {
                footprint.begin_in(self.session.front_end().reads.generation());
                let Some(other) = self.under_way.iter().find(|other| other.excludes(footprint)) else {
                    return Ok(false);
                };
                if can_wait && !footprint.is_exclusive() && !other.footprint.is_exclusive() && self.may_hold()
                {
                    return Ok(true);
                }
            }
            self.retire().await?;
        }
    }

    pub(super) fn has_free_slot(&self) -> bool {
        self.under_way.len() < (VALUES_LEN / self.value_len.max(1)).clamp(1, COMMANDS_MAX)
    }

    /// Waits for all commands in flight, and flushes their replies.
    pub(super) async fn finish(&mut self) -> Result<(), End> {
        self.flush_pipeline().await?;
        Ok(self.write().await?)
    }

    /// Waits for a running command, and keeps its reply until the earlier replies are written. Returns the length of
    /// that reply.
    pub(super) async fn end_early(&mut self, index: usize) -> Option<usize> {
        let Stage::Running(running) = &mut self.under_way[index].stage else { return None };
        let running = std::mem::replace(running, Box::pin(std::future::pending()));
        let answer = self.attend(running).await;
        let len = answer.as_ref().map_or(0, Reply::payload_len);
        let charge = charge(&self.session.front_end().budget, len);
        self.under_way[index].stage = Stage::Done(Box::new((answer, charge)));
        Some(len)
    }

    /// Waits for the oldest command, and appends its reply.
    async fn reply(&mut self) -> Result<(), End> {
        let Some(UnderWay { spec, stage, begun, version, trace, .. }) = self.under_way.pop_front() else {
            return Ok(());
        };
        let answer = match stage {
            Stage::Running(running) if spec.name == "wait" => self.unless_gone(running).await?,
            Stage::Running(running) => self.attend(running).await,
            Stage::Done(done) => done.0,
            Stage::Held(_) | Stage::Cached(_) => unreachable!("the oldest command has started"),
        };
        let now = Instant::now();
        let mut took = trace.time(self.stopwatch.lap(begun, now));
        let mut blame = trace.script.as_deref().map_or(Blame::Unknown, |script| self.blame_script(script));
        if spec.name == "wait" {
            // `WAIT` only blocks, which does not count as latency.
            took = Duration::ZERO;
        } else if answer.as_ref().is_ok_and(|reply| reply.payload_len() >= LONG_REPLY_LEN) {
            took = took.max(self.stopwatch.lap_of_long_reply(begun, now));
            blame = Blame::Cause;
        }
        self.blame_if_slow(spec, &trace.arguments, took, blame);
        self.show_with(spec, &trace.arguments, answer.as_ref().err(), trace.script.as_deref());
        self.has_written |= answer.is_ok() && spec.may_write(&trace.arguments);
        self.count(spec, &trace.arguments, &answer, now - begun);
        if self.may_track() {
            self.track(spec, &trace.arguments, self.session.caller.db, trace.tracked.as_ref());
        }
        let number = trace.number;
        drop(trace);
        if self.has_invalidations() {
            Box::pin(self.deliver_invalidations(number)).await?;
        }
        if let Some(version) = version {
            self.end_if_down(&answer).await?;
            let reply = self.reply_for(answer);
            self.append(reply, version).await?;
        }
        Ok(())
    }

    /// Appends the replies of the confirmed hits at the front. Each is short enough to encode at once.
    fn reply_to_hits(&mut self) {
        let now = Instant::now();
        while self.under_way.front().is_some_and(UnderWay::is_confirmed_hit)
            && let Some(UnderWay { spec, stage: Stage::Cached(read), begun, version, .. }) =
                self.under_way.pop_front()
        {
            let took = self.stopwatch.lap(begun, now);
            self.log_if_slow(spec, &read.held.arguments, took);
            self.show(spec, &read.held.arguments, read.done.0.as_ref().err());
            self.count(spec, &read.held.arguments, &read.done.0, now - begun);
            if let Some(version) = version {
                let reply = self.reply_for(read.done.0);
                self.output.push(&reply, version);
            }
            if self.output.len() >= WRITE_LEN {
                return;
            }
        }
    }

    /// Counts a command that has ended after `time`.
    fn count(&self, spec: &'static Spec, arguments: &[Bytes], answer: &Answer, time: Duration) {
        self.count_answer(spec, arguments, answer, time);
        if let Err(failure) = answer {
            self.session.front_end().note_failure(spec.name, failure);
        }
    }

    /// Builds a reply, and updates the length estimate that limits the pipeline's depth.
    fn reply_for(&mut self, answer: Answer) -> Reply {
        let reply = answer.unwrap_or_else(Reply::from);
        self.value_len = reply.payload_len().max(self.value_len - self.value_len / 8);
        reply
    }

    /// Awaits a command that may block forever, and gives up if the client disconnects.
    async fn unless_gone(&mut self, mut running: Running) -> std::io::Result<Answer> {
        loop {
            if let Ok(answer) = timeout(GONE_CHECK_INTERVAL, &mut running).await {
                return Ok(answer);
            }
            if self.presence.has_left() || is_read_closed(dkvs_tls::transport(&self.stream))? {
                return Err(std::io::ErrorKind::ConnectionReset.into());
            }
        }
    }
}
