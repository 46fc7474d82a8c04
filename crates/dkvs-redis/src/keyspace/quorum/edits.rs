//! Serializes the changes of each key that merges. All waiting commands are sent to its owner as one *edit*, in their
//! order.
//!
//! The owner queues edits by key once more. The queue here keeps the order of a pipeline, and saves requests. The
//! owner's queue lets the edits of all front ends and clients share a read and a write.

use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use dkvs::Edited;
use dkvs_commands::{Command, CommandError, Reply};
use dkvs_core::key_queue::KeyQueue;
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_proto::message::edit::COMMANDS_MAX;
use dkvs_transaction::failure::Failure;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::client::QuorumClient;
use super::waiting::{QueueName, while_awaited};

/// The most bytes of arguments that different clients send together.
const SHARED_LEN_MAX: usize = 64 << 10;

/// Sends edits to the cluster.
pub(crate) struct Edits {
    client: Arc<QuorumClient>,
    /// Limit on the bytes of a shared edit. A value that is too long makes its whole edit fail, so it must be sent
    /// alone.
    shared_len_max: usize,
    waiting: Arc<Mutex<KeyQueue<QueueName, WaitingCommands>>>,
}

/// The commands of one client, which stay together.
struct WaitingCommands {
    commands: Vec<Command>,
    caller: oneshot::Sender<Result<Edited, Failure>>,
}

impl Edits {
    pub(crate) fn new(client: Arc<QuorumClient>, value_len_max: usize) -> Arc<Self> {
        Arc::new(Self { client, shared_len_max: value_len_max.min(SHARED_LEN_MAX), waiting: Arc::default() })
    }

    /// A handle for another thread, which shares the queues.
    pub(crate) fn with_thread(&self, client: Arc<QuorumClient>) -> Arc<Self> {
        Arc::new(Self { client, waiting: self.waiting.clone(), ..*self })
    }

    /// Starts the commands, whether or not the future is polled.
    pub(crate) fn edit(
        self: &Arc<Self>,
        key: Bytes,
        choice: Chosen,
        commands: Vec<Command>,
    ) -> impl Future<Output = Result<Edited, Failure>> + use<> {
        let (caller, edited) = oneshot::channel();
        let name = QueueName { key, choice };
        let was_idle = self.waiting.lock().push(name.clone(), WaitingCommands { commands, caller });
        if was_idle {
            tokio::spawn(self.clone().serve(name));
        }
        async { edited.await.unwrap_or(Err(Failure::STOPPING)) }
    }

    /// Edits a key until no more commands wait for it.
    async fn serve(self: Arc<Self>, name: QueueName) {
        while let Some(mut batch) = self.next_batch(&name) {
            self.client.await_grace().await;
            batch.retain(|waiting| !waiting.caller.is_closed());
            let Some(edited) = self.send(&name, &mut batch).await else { continue };
            if batch.len() > 1 && edited.as_ref().is_ok_and(has_overfilled) {
                // Nothing was changed. The commands are resent for each client alone, so that only those that do not
                // fit get the error.
                for mut waiting in batch {
                    if let Some(edited) = self.send(&name, slice::from_mut(&mut waiting)).await {
                        tell([waiting], edited);
                    }
                }
            } else {
                tell(batch, edited);
            }
        }
    }

    /// `None` if no connection waits for the edit any more.
    async fn send(&self, name: &QueueName, batch: &mut [WaitingCommands]) -> Option<Result<Edited, Failure>> {
        let commands: Vec<_> = batch.iter().flat_map(|waiting| &waiting.commands).cloned().collect();
        let callers = Vec::from_iter(batch.iter_mut().map(|waiting| &mut waiting.caller));
        let edited = while_awaited(callers, self.client.edit(&name.key, name.choice, &commands)).await?;
        Some(edited.map_err(Failure::from))
    }

    /// Dequeues as many commands as fit one edit. If none waits, it releases the key.
    fn next_batch(&self, name: &QueueName) -> Option<Vec<WaitingCommands>> {
        let mut waiting = self.waiting.lock();
        if waiting.try_release(name) {
            return None;
        }
        let mut count = 0;
        let mut len = 0;
        let fits = |waiting: &WaitingCommands| {
            count += waiting.commands.len();
            len += waiting.commands.iter().map(Command::carried_len).sum::<usize>();
            count <= COMMANDS_MAX && len <= self.shared_len_max
        };
        Some(waiting.take(name, fits))
    }
}

/// An owner refuses all commands of an edit if one of them finds the key full.
fn has_overfilled(edited: &Edited) -> bool {
    edited.replies.iter().all(|reply| *reply == Reply::Error(CommandError::MergingFull))
}

/// Gives each client the replies to its own commands.
fn tell(batch: impl IntoIterator<Item = WaitingCommands>, mut edited: Result<Edited, Failure>) {
    for WaitingCommands { commands, caller } in batch {
        let own = match &mut edited {
            Ok(Edited { replies, acked }) => {
                Ok(Edited { replies: replies.drain(..commands.len()).collect(), acked: *acked })
            }
            Err(failure) => Err(failure.clone()),
        };
        // A connection may have ended meanwhile.
        drop(caller.send(own));
    }
}
