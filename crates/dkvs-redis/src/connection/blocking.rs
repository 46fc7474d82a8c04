//! `BLPOP` and its kin: tries the keys in order, and then waits in their [queues](crate::keyspace::blocked).
//!
//! The pop itself is an ordinary change of a register, so each element goes to one client. It is never abandoned, not
//! even at the timeout. If its client leaves meanwhile, the elements are [put back](crate::keyspace::popped).

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dkvs::register::BUNDLES;
use dkvs_commands::{BlockingPop, Reply as StepReply};
use dkvs_resp::Reply;
use tokio::time::{Instant, sleep};

use super::pipeline::outcome;
use super::{Connection, End};
use crate::commands::handlers::values::with_key;
use crate::commands::plan::answer;
use crate::commands::plan::finished;
use crate::commands::spec::Spec;
use crate::failure::Failure;
use crate::keyspace::blocked::{KEYS_MAX, Waiter, Wanted};
use crate::keyspace::databases::Keyspace;
use crate::keyspace::popped::Popped;
use crate::requests::RegisterName;

/// The result of a blocking pop; `None` if it has found no elements.
type Taken = Result<Option<Popped>, Failure>;

impl Connection {
    pub(super) async fn blocking_pop(
        &mut self,
        spec: &'static Spec,
        arguments: Vec<Bytes>,
    ) -> Result<(), End> {
        // The steps around the wait are boxed, to keep a waiting client small.
        Box::pin(self.flush_pipeline()).await?;
        let begun = Instant::now();
        let (pop, db) = match Box::pin(self.parse_pop(spec, &arguments)).await {
            Ok(parsed) => parsed,
            Err(failure) => return Box::pin(self.answer_to(spec.name, Err(failure))).await,
        };
        let front_end = self.session.caller.front_end.clone();
        let ticket = front_end.blocked.ticket();
        self.session.caller.note_register_change();
        let mut taken = Box::pin(self.take_first(&pop, db)).await?;
        // The wait is no latency.
        let took = begun.elapsed();
        let slow = self.if_slow(spec, &arguments, took);
        // They would keep the input buffer alive during the wait.
        drop(arguments);
        if matches!(taken, Ok(None)) && !self.session.caller.is_in_exec {
            self.write().await?;
            taken = self.await_elements(&pop, db, ticket, begun).await?;
        }
        if let Some(command) = slow {
            self.log_slow(*command);
        }
        Box::pin(self.deliver_popped(spec, &pop, taken, took)).await
    }

    async fn deliver_popped(
        &mut self,
        spec: &Spec,
        pop: &BlockingPop,
        taken: Taken,
        took: Duration,
    ) -> Result<(), End> {
        let answer = match &taken {
            Ok(Some(moved)) if pop.is_move() => answer(&moved.reply),
            Ok(Some(Popped { name, reply, .. })) => {
                let finish = Box::new(|replies: &[StepReply]| answer(&replies[0]));
                let elements = finished(self.session.front_end(), finish, [reply.clone()]).await;
                elements.map(|elements| with_key(name.key.clone(), elements, pop.count.is_some()))
            }
            Ok(None) if pop.is_move() && self.session.caller.is_in_exec => Ok(Reply::Null),
            Ok(None) => Ok(Reply::NullArray),
            Err(failure) => Err(failure.clone()),
        };
        if let Some(operation) = spec.operation() {
            self.session.front_end().config.metrics.answered(operation, outcome(&answer), took);
        }
        self.answer_to(spec.name, answer).await?;
        // Whatever follows in the pipeline, these elements exist nowhere else.
        self.write().await?;
        if let Ok(Some(popped)) = taken {
            popped.delivered();
        }
        Ok(())
    }

    async fn parse_pop(&mut self, spec: &Spec, arguments: &[Bytes]) -> Result<(BlockingPop, u8), Failure> {
        let pop = BlockingPop::parse(&arguments[0], &arguments[1..])?;
        if pop.keys.len() > KEYS_MAX {
            return Err(Failure::limit(format_args!("a blocking pop cannot have more than {KEYS_MAX} keys")));
        }
        match self.keyspace(self.session.caller.db).await? {
            keyspace if pop.is_move() && keyspace.bundle().is_none() => Err(Failure::needs_bundle(spec.name)),
            Keyspace::Registers(db) | Keyspace::Bundle(db) => Ok((pop, db)),
            Keyspace::Quorum => Err(self.session.front_end().refuse(&spec.name.to_uppercase())),
        }
    }

    /// Pops from the first key that has elements, beyond those for the clients that wait already.
    async fn take_first(&mut self, pop: &BlockingPop, db: u8) -> Result<Taken, End> {
        if BUNDLES.contains(&db) {
            let front_end = self.session.front_end();
            let claimed =
                |key: &Bytes| front_end.blocked.claimed(&RegisterName { db, key: key.clone() }, pop);
            let claims = pop.keys.iter().map(|key| (key.clone(), claimed(key))).collect();
            let taking = Popped::take_first(front_end.registers.clone(), db, pop.clone(), claims);
            return Ok(self.unless_closed(taking).await?.map(|popped| Some(popped).filter(Popped::is_final)));
        }
        for key in &pop.keys {
            let name = RegisterName { db, key: key.clone() };
            match self.is_claimed(&name, pop).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(failure) => return Ok(Err(failure)),
            }
            match self.take(name, pop).await? {
                Ok(popped) if !popped.is_final() => {}
                taken => return Ok(taken.map(Some)),
            }
        }
        Ok(Ok(None))
    }

    /// Whether a key has no more elements than clients that wait for them.
    async fn is_claimed(&mut self, name: &RegisterName, pop: &BlockingPop) -> Result<bool, Failure> {
        let front_end = self.session.front_end();
        let claimed = front_end.blocked.claimed(name, pop);
        if claimed == 0 {
            return Ok(false);
        }
        let (len, _) = front_end.registers.run(name.clone(), pop.length()).await?;
        Ok(matches!(len, StepReply::Integer(len) if usize::try_from(len).is_ok_and(|len| len <= claimed)))
    }

    /// Pops from one key.
    async fn take(&mut self, name: RegisterName, pop: &BlockingPop) -> Result<Result<Popped, Failure>, End> {
        let registers = self.session.front_end().registers.clone();
        if name.is_bundled() {
            self.unless_closed(Popped::take_first(registers, name.db, pop.clone(), vec![(name.key, 0)])).await
        } else {
            self.unless_closed(Popped::take(registers, name, pop.clone())).await
        }
    }

    /// Ends the connection if its client leaves before the pop has ended.
    async fn unless_closed<A>(&mut self, taking: impl Future<Output = A>) -> Result<A, End> {
        // The rest of an `EXEC` must run in any case.
        if self.session.caller.is_in_exec {
            return Ok(taking.await);
        }
        tokio::select! {
            biased;
            () = self.until_closed() => Err(End::Asked),
            taken = taking => Ok(taken),
        }
    }

    async fn await_elements(
        &mut self,
        pop: &BlockingPop,
        db: u8,
        ticket: u64,
        begun: Instant,
    ) -> Result<Taken, End> {
        let front_end = self.session.caller.front_end.clone();
        let _blocked = front_end.config.metrics.blocked.charge(1);
        let waiter = match front_end.blocked.join(&front_end.registers, Wanted::elements(pop), db, ticket) {
            Ok(waiter) => waiter,
            Err(failure) => return Ok(Err(failure)),
        };
        let timeout = pop.timeout_ms.map_or(Duration::MAX, Duration::from_millis);
        while let Some(turn) = self.await_turn(&waiter, timeout.saturating_sub(begun.elapsed())).await? {
            let name = match turn {
                Ok(name) => name,
                Err(failure) => return Ok(Err(failure)),
            };
            match Box::pin(self.take(name, pop)).await? {
                // As in Redis, a value of another type is nothing to wake up for.
                Ok(popped) if !popped.has_elements() => {}
                taken => return Ok(taken.map(Some)),
            }
        }
        Ok(Ok(None))
    }

    /// Waits until this client is called. `None` once no time is left.
    pub(super) async fn await_turn(
        &mut self,
        waiter: &Waiter,
        time_left: Duration,
    ) -> Result<Option<Result<RegisterName, Failure>>, End> {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        tokio::select! {
            biased;
            () = self.until_gone() => Err(End::Closed),
            turn = waiter.woken(), if !time_left.is_zero() => Ok(Some(turn)),
            () = sleep(time_left) => Ok(None),
        }
    }
}
