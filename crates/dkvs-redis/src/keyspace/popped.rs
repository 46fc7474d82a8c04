//! The elements of a blocking pop, between their key and their client.
//!
//! They exist nowhere else. So they go back to their key unless they are delivered, however their connection ends.

use std::sync::Arc;

use dkvs_commands::{BlockingPop, Command, Reply};
use dkvs_metrics::Permit;
use tokio::runtime::Handle;

use crate::failure::Failure;
use crate::keyspace::atomic::Registers;
use crate::requests::RegisterName;

/// The result of a pop. Dropping it puts its elements back.
pub(crate) struct Popped {
    pub(crate) name: RegisterName,
    pub(crate) reply: Reply,
    /// `None` if there is nothing to put back.
    undo: Option<Command>,
    registers: Arc<Registers>,
    _charge: Option<Permit>,
}

impl Popped {
    /// Pops from one key. That goes on if the future is dropped, since only its result tells what to put back.
    pub(crate) fn take(
        registers: Arc<Registers>,
        name: RegisterName,
        pop: BlockingPop,
    ) -> impl Future<Output = Result<Self, Failure>> {
        let task = tokio::spawn(async move {
            let (reply, _charge) = registers.run(name.clone(), pop.pop()).await?;
            let mut undo = None;
            if let Reply::Items(_, items) = &reply
                && items.iter().next().is_some()
            {
                undo = Some(pop.undo(items)?);
            }
            Ok(Self { name, reply, undo, registers, _charge })
        });
        async { task.await.map_err(|_| Failure::STOPPING)? }
    }

    pub(crate) fn has_elements(&self) -> bool {
        self.undo.is_some()
    }

    /// The client has its reply.
    pub(crate) fn delivered(mut self) {
        self.undo = None;
    }
}

impl Drop for Popped {
    fn drop(&mut self) {
        let Some(undo) = self.undo.take() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let registers = self.registers.clone();
        let name = self.name.clone();
        runtime.spawn(async move {
            if let Err(failure) = registers.run_surely(name, undo).await {
                tracing::warn!(
                    error = failure.text(),
                    "a Redis client left during its pop, and its elements may be lost"
                );
            }
        });
    }
}
