//! `BLPOP` and its kin: tries the keys in order, and then waits in their [queues](crate::keyspace::blocked).
//!
//! The pop itself is an ordinary change of a register, so each element goes to one client. It is never abandoned, not
//! even at the timeout. If its client leaves meanwhile, the elements are put back.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkvs_commands::{BlockingPop, Reply as StepReply};
use dkvs_resp::Reply;
use futures::FutureExt;
use tokio::time::{Instant, sleep};

use super::pipeline::outcome;
use super::{Connection, End};
use crate::commands::handlers::values::with_key;
use crate::commands::plan::answer;
use crate::commands::spec::{Answer, Spec};
use crate::failure::Failure;
use crate::front_end::FrontEnd;
use crate::keyspace::databases::Keyspace;
use crate::requests::RegisterName;

/// Each key that a command waits for has a watch.
const KEYS_MAX: usize = 1_024;

impl Connection {
    pub(super) async fn blocking_pop(
        &mut self,
        spec: &'static Spec,
        arguments: Vec<Bytes>,
    ) -> Result<(), End> {
        // The steps around the wait are boxed, to keep a waiting client small.
        Box::pin(self.flush_pipeline()).await?;
        let begun = Instant::now();
        let (pop, db) = match Box::pin(self.parse_pop(spec, arguments)).await {
            Ok(parsed) => parsed,
            Err(failure) => return Box::pin(self.answer_to(spec.name, Err(failure))).await,
        };
        let front_end = self.session.caller.front_end.clone();
        let ticket = front_end.blocked.ticket();
        self.session.caller.changed_register();
        let mut answer = Box::pin(take_first(&front_end, &pop, db)).await;
        // The wait is no latency.
        let took = begun.elapsed();
        if answer == Ok(Reply::NullArray) && !self.session.caller.is_in_exec {
            self.write().await?;
            answer = self.await_elements(&pop, db, ticket, begun).await?;
        }
        spec.operation()
            .inspect(|operation| front_end.config.metrics.answered(*operation, outcome(&answer), took));
        Box::pin(self.answer_to(spec.name, answer)).await?;
        // Whatever follows in the pipeline, these elements exist nowhere else.
        Ok(self.write().await?)
    }

    async fn parse_pop(&mut self, spec: &Spec, arguments: Vec<Bytes>) -> Result<(BlockingPop, u8), Failure> {
        let pop = BlockingPop::parse(&arguments[0], &arguments[1..])?;
        if pop.keys.len() > KEYS_MAX {
            return Err(Failure::other(format_args!("a blocking pop cannot have more than {KEYS_MAX} keys")));
        }
        match self.keyspace(self.session.db).await? {
            Keyspace::Atomic(db) => Ok((pop, db)),
            Keyspace::Quorum => Err(self.session.front_end().refuse(&spec.name.to_uppercase())),
        }
    }

    async fn await_elements(
        &mut self,
        pop: &BlockingPop,
        db: u8,
        ticket: u64,
        begun: Instant,
    ) -> Result<Answer, End> {
        let front_end = self.session.caller.front_end.clone();
        let _blocked = front_end.config.metrics.blocked.charge(1);
        let waiter = match front_end.blocked.join(&front_end.cluster, pop, db, ticket) {
            Ok(waiter) => waiter,
            Err(failure) => return Ok(Err(failure)),
        };
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        let timeout = pop.timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        loop {
            let turn = tokio::select! {
                biased;
                () = self.until_gone() => return Err(End::Closed),
                turn = waiter.turn(), if begun.elapsed() < timeout => turn,
                () = sleep(timeout.saturating_sub(begun.elapsed())) => return Ok(Ok(Reply::NullArray)),
            };
            let name = match turn {
                Ok(name) => name,
                Err(failure) => return Ok(Err(failure)),
            };
            let (popped, _charge) = match Box::pin(front_end.registers.run(name.clone(), pop.pop())).await {
                Ok(popped) => popped,
                Err(failure) => return Ok(Err(failure)),
            };
            // As in Redis, a value of another type is nothing to wake up for.
            let StepReply::Items(_, items) = &popped else { continue };
            if items.iter().next().is_none() {
                continue;
            } else if self.stop.is_cancelled() || self.until_gone().now_or_never().is_none() {
                return Ok(reply(pop, &name.key, &popped));
            }
            let undo = async { answer(&front_end.registers.run(name, pop.undo(items)?).await?.0) };
            if let Err(failure) = Box::pin(undo).await {
                tracing::warn!(
                    error = failure.text(),
                    "a Redis client left during its pop, and its elements may be lost"
                );
            }
            return Err(End::Closed);
        }
    }
}

/// Pops from the first key that has elements, beyond those for the clients that wait already.
async fn take_first(front_end: &FrontEnd, pop: &BlockingPop, db: u8) -> Answer {
    for key in &pop.keys {
        let name = RegisterName { db, key: key.clone() };
        if let claimed @ 1.. = front_end.blocked.claimed(&name, pop)
            && let StepReply::Integer(len) = front_end.registers.run(name.clone(), pop.length()).await?.0
            && usize::try_from(len).is_ok_and(|len| len <= claimed)
        {
            continue;
        }
        let reply = reply(pop, key, &front_end.registers.run(name, pop.pop()).await?.0)?;
        if reply != Reply::NullArray {
            return Ok(reply);
        }
    }
    Ok(Reply::NullArray)
}

fn reply(pop: &BlockingPop, key: &Bytes, popped: &StepReply) -> Answer {
    Ok(with_key(key.clone(), answer(popped)?, pop.count.is_some()))
}
