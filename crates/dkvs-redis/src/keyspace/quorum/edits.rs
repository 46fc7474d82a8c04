//! Serializes the changes of each key that merges. All that wait go to its owner as one edit, in their order.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::slice;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dkvs::Edited;
use dkvs_commands::{Command, CommandError, Reply};
use dkvs_proto::message::edit::COMMANDS_MAX;
use tokio::sync::oneshot;

use super::waiting::QueueName;
use crate::failure::Failure;
use crate::keyspace::backpressure::Backpressure;
use crate::lock;
use crate::requests::QuorumChoice;

/// The most bytes of arguments that different clients send together.
const SHARED_LEN_MAX: usize = 64 << 10;

/// Sends edits to the cluster.
pub(crate) struct Edits {
    backpressure: Arc<Backpressure>,
    /// A value that is too long has its whole edit refused, so it must not share one.
    shared_len_max: usize,
    /// The keys that have a task.
    waiting: Arc<Mutex<HashMap<QueueName, VecDeque<Waiting>>>>,
}

/// The commands of one client, which stay together.
struct Waiting {
    commands: Vec<Command>,
    client: oneshot::Sender<Result<Edited, Failure>>,
}

impl Edits {
    pub(crate) fn new(backpressure: Arc<Backpressure>, value_len_max: usize) -> Arc<Self> {
        Arc::new(Self {
            backpressure,
            shared_len_max: value_len_max.min(SHARED_LEN_MAX),
            waiting: Arc::default(),
        })
    }

    /// The same queues, for another thread.
    pub(crate) fn with_thread(&self, backpressure: Arc<Backpressure>) -> Arc<Self> {
        Arc::new(Self { backpressure, waiting: self.waiting.clone(), ..*self })
    }

    /// Starts the commands, whether or not the future is polled.
    pub(crate) fn edit(
        self: &Arc<Self>,
        key: Bytes,
        choice: QuorumChoice,
        commands: Vec<Command>,
    ) -> impl Future<Output = Result<Edited, Failure>> + use<> {
        let (client, edited) = oneshot::channel();
        let mut waiting = lock(&self.waiting);
        let queue = waiting.entry(QueueName { key, choice }).or_insert_with_key(|name| {
            tokio::spawn(self.clone().send_all(name.clone()));
            VecDeque::new()
        });
        queue.push_back(Waiting { commands, client });
        async { edited.await.unwrap_or(Err(Failure::STOPPING)) }
    }

    async fn send_all(self: Arc<Self>, name: QueueName) {
        while let Some(round) = self.next_round(name.clone()) {
            let edited = self.send(&name, &round).await;
            if round.len() > 1 && edited.as_ref().is_ok_and(has_overfilled) {
                // Nothing was changed. Only those that do not fit may get the error.
                for waiting in round {
                    let edited = self.send(&name, slice::from_ref(&waiting)).await;
                    tell([waiting], edited);
                }
            } else {
                tell(round, edited);
            }
        }
    }

    async fn send(&self, name: &QueueName, round: &[Waiting]) -> Result<Edited, Failure> {
        let commands: Vec<_> = round.iter().flat_map(|waiting| &waiting.commands).cloned().collect();
        Ok(self.backpressure.edit(&name.key, name.choice, &commands).await?)
    }

    /// Takes as many as fit an edit. If nobody waits, it removes the queue.
    fn next_round(&self, name: QueueName) -> Option<Vec<Waiting>> {
        let mut waiting = lock(&self.waiting);
        let Entry::Occupied(mut queue) = waiting.entry(name) else { return None };
        if queue.get().is_empty() {
            queue.remove();
            return None;
        }
        let mut count = 0;
        let mut len = 0;
        let fits = |waiting: &&Waiting| {
            count += waiting.commands.len();
            len += waiting.commands.iter().map(Command::carried_len).sum::<usize>();
            count <= COMMANDS_MAX && len <= self.shared_len_max
        };
        let fitting = queue.get().iter().take_while(fits).count().max(1);
        Some(queue.get_mut().drain(..fitting).collect())
    }
}

/// An owner refuses all commands of an edit if one of them finds the key full.
fn has_overfilled(edited: &Edited) -> bool {
    edited.replies.iter().all(|reply| *reply == Reply::Error(CommandError::MergingFull))
}

/// Gives each client the replies to its own commands.
fn tell(round: impl IntoIterator<Item = Waiting>, mut edited: Result<Edited, Failure>) {
    for Waiting { commands, client } in round {
        let own = match &mut edited {
            Ok(Edited { replies, acked }) => {
                Ok(Edited { replies: replies.drain(..commands.len()).collect(), acked: *acked })
            }
            Err(failure) => Err(failure.clone()),
        };
        // A connection may have ended meanwhile.
        drop(client.send(own));
    }
}
