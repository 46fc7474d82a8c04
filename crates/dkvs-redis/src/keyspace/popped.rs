//! The elements of a blocking pop, between their key and their client.
//!
//! They exist nowhere else. So they go back to their key unless they are delivered, however their connection ends.

use std::sync::Arc;

use bytes::Bytes;
use dkvs_commands::{BlockingPop, Items, Reply};
use dkvs_metrics::Permit;
use tokio::runtime::Handle;

use crate::failure::Failure;
use crate::keyspace::atomic::{Done, Job, Registers};
use crate::requests::RegisterName;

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
    /// Pops from one key. That goes on if the future is dropped, since only its result tells what to put back.
    pub(crate) fn take(
        registers: Arc<Registers>,
        name: RegisterName,
        pop: BlockingPop,
    ) -> impl Future<Output = Result<Self, Failure>> {
        let task = tokio::spawn(async move {
            let (reply, _charge) = registers.run(name.clone(), pop.pop()).await?;
            Ok(Self { name, reply, pop, is_delivered: false, registers, _charge })
        });
        async { task.await.map_err(|_| Failure::STOPPING)? }
    }

    /// The same in a bundle, for the first key that has more elements than are claimed.
    pub(crate) fn take_first(
        registers: Arc<Registers>,
        db: u8,
        pop: BlockingPop,
        claims: Vec<(Bytes, usize)>,
    ) -> impl Future<Output = Result<Self, Failure>> {
        let popping = registers.run_job(RegisterName::of_bundle(db), Job::Pop(Box::new(pop.clone()), claims));
        let task = tokio::spawn(async move {
            let (Done::Popped(key, reply), _charge) = popping.await? else {
                unreachable!("the job is a pop")
            };
            Ok(Self { name: RegisterName { db, key }, reply, pop, is_delivered: false, registers, _charge })
        });
        async { task.await.map_err(|_| Failure::STOPPING)? }
    }

    /// Whether it ends its command.
    pub(crate) fn is_final(&self) -> bool {
        self.has_elements() || matches!(self.reply, Reply::Error(_))
    }

    /// The element of a move is safe in its new list, and never goes back.
    pub(crate) fn has_elements(&self) -> bool {
        self.elements().is_some() || matches!(self.reply, Reply::Bulk(_))
    }

    /// The client has its reply.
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
        // No client has got these elements, so they would be lost unless they go back.
        let Some(elements) = self.elements() else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let registers = self.registers.clone();
        let name = self.name.clone();
        let parts = self.pop.undo_in_parts(elements);
        runtime.spawn(async move {
            for part in parts {
                let put_back = async { registers.run_surely(name.clone(), part?).await };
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
