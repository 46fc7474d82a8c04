//! Reads that hit the front end's cache.
//!
//! Such a read has no task, future or channel. Its reply is built at once, but is sent only after a *barrier*, which
//! asks the key's owners what has changed. The connection waits only once for the barriers of its whole pipeline. If a
//! barrier shows that a cached value may be stale, the read becomes a [held](super::held) command: one that has yet to
//! start.
//!
//! This is only a shortcut for commands on one key. Other reads reach the same cache through the client library. A
//! bundle has no entry there, because its writer has its state.

use std::collections::VecDeque;
use std::future::poll_fn;

use bytes::Bytes;
use dkvs::Client;
use dkvs_commands::{Class, Command, Reply as OperationReply, Slot};
use dkvs_core::keyspace::Keyspace;
use dkvs_driver::read::cache::entry::Hit;
use dkvs_transaction::reply_budget::{Charged, charge};

use super::Connection;
use super::footprint::Footprint;
use super::under_way::{CachedRead, Held, Stage, UnderWay};
use crate::commands::plan::Plan;
use crate::commands::spec::{Answer, Spec};

impl Connection {
    /// Answers a command from the cache, subject to its barriers.
    pub(super) fn try_cache(
        &self,
        spec: &Spec,
        footprint: &Footprint,
        held: &Held,
    ) -> Option<(Hit, Charged<Answer>)> {
        if !spec.is_read() || matches!(held.keyspace, Ok(Keyspace::Bundle(_))) {
            return None;
        }
        // An earlier command on the key that is not finished may write or read a newer value, so the cache is not used
        // then. Earlier hits are no obstacle, because they are confirmed together with this one.
        let conflicts = |earlier: &UnderWay| match earlier.stage {
            Stage::Held(_) | Stage::Running(_) => {
                earlier.footprint.is_exclusive() || earlier.footprint.shares_key(footprint)
            }
            Stage::Cached(_) | Stage::Done(_) => false,
        };
        if self.under_way.iter().any(conflicts) { None } else { self.find_hit(spec, footprint, held) }
    }

    /// Looks up the held reads at the front of the pipeline again. The read before them may have refreshed their cache
    /// entry, and each of them would otherwise wait for the one before.
    pub(super) fn retry_cache(&mut self) {
        for index in 0..self.under_way.len() {
            let UnderWay { spec, footprint, stage, .. } = &self.under_way[index];
            let held = match stage {
                Stage::Held(held) => held,
                Stage::Cached(_) | Stage::Done(_) => continue,
                Stage::Running(_) => return,
            };
            let Some((hit, done)) = self.find_hit(spec, footprint, held) else { return };
            let read = CachedRead { hit: Some(hit), done, held: Held::clone(held) };
            self.under_way[index].stage = Stage::Cached(Box::new(read));
        }
    }

    /// Waits for the barriers of all hits in the pipeline. Afterwards each hit is either confirmed or held.
    pub(super) async fn confirm_hits(&mut self) {
        if self.presence.has_unanswered_write() {
            // `attend` notices a client that times out during this wait. That matters only if the client has an
            // unanswered write, which it may resend. The other branch saves the cost of the timer.
            let front_end = self.session.caller.front_end.clone();
            let mut commands = std::mem::take(&mut self.under_way);
            self.attend(await_barriers(&front_end.cluster, &mut commands)).await;
            self.under_way = commands;
        } else {
            await_barriers(&self.session.caller.front_end.cluster, &mut self.under_way).await;
        }
        let cluster = &self.session.caller.front_end.cluster;
        let mut stale: Vec<&Footprint> = Vec::new();
        for UnderWay { stage, footprint, .. } in &mut self.under_way {
            let Stage::Cached(read) = stage else { continue };
            let Some(hit) = read.hit.take() else { continue };
            // If a read must be repeated, later reads of its key must be too, or they could see an older value.
            if stale.iter().any(|earlier| earlier.shares_key(footprint)) || !cluster.driver().confirm(&hit) {
                *stage = Stage::Held(Box::new(read.held.clone()));
                stale.push(footprint);
            }
        }
    }

    fn find_hit(&self, spec: &Spec, footprint: &Footprint, held: &Held) -> Option<(Hit, Charged<Answer>)> {
        if !spec.is_read() || !footprint.has_one_key() || !self.may_hold() {
            return None;
        }
        let (hit, answer) = self.look_up(spec, held)?;
        let len = answer.as_ref().map_or(0, dkvs_resp::Reply::payload_len);
        let charge = charge(&self.session.front_end().budget, len);
        Some((hit, (answer, charge)))
    }

    fn look_up(&self, spec: &Spec, Held { keyspace, arguments, .. }: &Held) -> Option<(Hit, Answer)> {
        let cluster = &self.session.front_end().cluster;
        let key = arguments.get(spec.keys.first)?;
        match keyspace.as_ref().ok()? {
            // The usual path decides whether such a command is refused, or runs on a key that merges.
            Keyspace::Quorum if spec.needs_register() => None,
            Keyspace::Quorum => {
                let choice = self.session.caller.quorum_choice;
                let (hit, value) = cluster.driver().find_last_write(key, choice)?;
                let answer = answer(spec, arguments, |command| Some(command.run(&mut Slot::new(value, 0))))?;
                Some((hit, answer))
            }
            Keyspace::Bundle(_) => None,
            Keyspace::Registers(db) => {
                let hit = cluster.driver().find_register(*db, key)?;
                let answer = answer(spec, arguments, |command| cluster.driver().run_on_hit(&hit, command))?;
                Some((hit, answer))
            }
        }
    }
}

async fn await_barriers(cluster: &Client, commands: &mut VecDeque<UnderWay>) {
    poll_fn(|cx| cluster.driver().poll_barriers(commands.iter_mut().filter_map(|command| command.hit()), cx))
        .await;
}

/// Runs the only operation of a command's plan through `run`. `None` if the cache cannot serve the command.
fn answer(
    spec: &Spec,
    arguments: &[Bytes],
    run: impl FnOnce(&Command) -> Option<OperationReply>,
) -> Option<Answer> {
    let Plan { operations, finish } = spec.planner()?(arguments).ok()?;
    let [operation] = &operations[..] else { return None };
    if operation.key != arguments[spec.keys.first]
        || operation.command.class() != Class::Read
        || operation.command.needs_time()
    {
        return None;
    }
    Some(finish(&[run(&operation.command)?]))
}
