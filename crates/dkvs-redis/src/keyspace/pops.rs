//! One try of a blocking pop, and its elements on their way to the client.
//!
//! Popped elements exist nowhere else. So they are put back into their key unless they are delivered, however their
//! connection ends.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{BlockingPop, Items, Reply};
use dkvs_core::keyspace::RegisterName;
use dkvs_metrics::Permit;
use dkvs_transaction::Wait;
use dkvs_transaction::failure::Failure;
use dkvs_transaction::jobs::{Done, Job};
use dkvs_transaction::reply_budget::Charged;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::keyspace::atomic::Registers;
use crate::tracking::TrackedCommand;

/// The result of a pop. Dropping it puts its elements back.
pub(crate) struct Popped {
    pub(crate) name: RegisterName,
    pub(crate) reply: Reply,
    pop: BlockingPop,
    is_delivered: bool,
    registers: Arc<Registers>,
    _charge: Option<Permit>,
}

impl Popped {
    /// Pops from the first key of the bundle `db` that has elements, in one step. If none has, the pop waits at the
    /// writer until its [`Wait`] times out.
    pub(crate) fn take_in_bundle(
        registers: &Arc<Registers>,
        db: u8,
        pop: &BlockingPop,
        since: Instant,
        tracked: Option<TrackedCommand>,
    ) -> (Wait, BoxFuture<'static, Result<Self, Failure>>) {
        let job = Job::Pop(Box::new(pop.clone()));
        let (wait, running) =
            registers.transactions.run_blocking(db, job, since, tracked.map(TrackedCommand::boxed));
        let popping = async {
            let (Done::Popped(key, reply), charge) = running.await? else { unreachable!("the job is a pop") };
            Ok((key, (reply, charge)))
        };
        (wait, Self::guard(registers.clone(), db, pop.clone(), popping))
    }

    /// Pops from the first register in `claims` that has more elements than the number beside it, which is reserved for
    /// clients that already wait. The registers are tried one after the other.
    pub(crate) async fn take_first(
        registers: &Arc<Registers>,
        db: u8,
        pop: &BlockingPop,
        claims: Vec<(Bytes, usize)>,
    ) -> Result<Option<Self>, Failure> {
        for (key, claimed) in claims {
            let name = RegisterName { db, key: key.clone() };
            if claimed > 0
                && let (Reply::Integer(len), _) = registers.run(name.clone(), pop.length()).await?
                && usize::try_from(len).is_ok_and(|len| len <= claimed)
            {
                continue;
            }
            let command = pop.pop();
            let own = registers.clone();
            let popping = async move { Ok((key, own.run(name, command).await?)) };
            let popped = Self::guard(registers.clone(), db, pop.clone(), popping).await?;
            if popped.is_final() {
                return Ok(Some(popped));
            }
        }
        Ok(None)
    }

    /// Runs a pop in a task, so that it finishes even if its caller stops waiting. Only its result says what to put
    /// back. A move has nothing to put back, so it is withdrawn instead.
    fn guard(
        registers: Arc<Registers>,
        db: u8,
        pop: BlockingPop,
        popping: impl Future<Output = Result<(Bytes, Charged<Reply>), Failure>> + Send + 'static,
    ) -> BoxFuture<'static, Result<Self, Failure>> {
        let is_move = pop.is_move();
        let popped = async move {
            let (key, (reply, _charge)) = popping.await?;
            Ok(Self { name: RegisterName { db, key }, reply, pop, is_delivered: false, registers, _charge })
        };
        if is_move {
            popped.boxed()
        } else {
            tokio::spawn(popped).map(|popped| popped.map_err(|_| Failure::STOPPING)?).boxed()
        }
    }

    /// Whether this result completes the blocking command.
    pub(crate) fn is_final(&self) -> bool {
        self.has_elements() || matches!(self.reply, Reply::Error(_))
    }

    /// Whether the pop found elements. That includes a move, whose element is safe in its new list and is never put
    /// back.
    pub(crate) fn has_elements(&self) -> bool {
        self.elements().is_some() || matches!(self.reply, Reply::Bulk(_))
    }

    /// Whether dropping it puts anything back.
    pub(crate) fn can_go_back(&self) -> bool {
        self.elements().is_some()
    }

    /// Marks the elements as delivered to the client, so that they are not put back.
    pub(crate) fn delivered(mut self) {
        self.is_delivered = true;
    }

    fn elements(&self) -> Option<&Items> {
        let Reply::Items(_, items) = &self.reply else { return None };
        Some(items).filter(|items| items.iter().next().is_some())
    }
}

impl Drop for Popped {
    fn drop(&mut self) {
        if self.is_delivered {
            return;
        }
        // No client has received these elements, so they would be lost unless they are put back.
        let Some(elements) = self.elements() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let registers = self.registers.clone();
        let name = self.name.clone();
        let parts = self.pop.undo_in_parts(elements);
        runtime.spawn(async move {
            for part in parts {
                let put_back = async { registers.transactions.run_exactly_once(name.clone(), part?).await };
                if let Err(failure) = put_back.await {
                    tracing::warn!(
                        error = failure.text(),
                        "a Redis client left during its pop, and some of its elements may be lost"
                    );
                }
            }
        });
    }
}
