//! The commands that share one request: the name of their queue, and the fan-out of the result.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use dkvs::Error;
use dkvs_driver::routing::snapshot::Chosen;
use dkvs_transaction::failure::Failure;
use tokio::sync::oneshot;

/// Writes share a queue if they have the same key and the same choice of quorum.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct QueueName {
    pub(super) key: Bytes,
    pub(super) choice: Chosen,
}

// Only the key is hashed: it seldom has several queues, and its quorum would cost more to hash than its bytes.
impl Hash for QueueName {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.key);
    }
}

/// Both variants are pointers, because every waiting command's channel has a slot of this size.
pub(super) type Outcome<A> = Result<Arc<A>, Box<Failure>>;

/// Sends one result to all commands that have shared its request.
pub(super) fn tell<A>(
    waiting: impl IntoIterator<Item = oneshot::Sender<Outcome<A>>>,
    result: Result<A, impl Into<Failure>>,
) {
    let outcome = result.map(Arc::new).map_err(|error| Box::new(error.into()));
    // A connection may have ended meanwhile.
    waiting.into_iter().for_each(|command| drop(command.send(outcome.clone())));
}

/// Runs a request for some commands. It is given up once all their connections have ended, so that it is not repeated
/// for clients that have failed over.
pub(super) async fn while_awaited<'a, A, T: 'a>(
    waiting: impl IntoIterator<Item = &'a mut oneshot::Sender<T>>,
    request: impl Future<Output = A>,
) -> Option<A> {
    let all_ended = async {
        for command in waiting {
            command.closed().await;
        }
    };
    tokio::select! {
        biased;
        () = all_ended => None,
        done = request => Some(done),
    }
}

pub(super) async fn answered<A>(outcome: oneshot::Receiver<Outcome<A>>) -> Result<Arc<A>, Failure> {
    // The sender is dropped only at shutdown.
    let outcome = outcome.await.map_err(|_| Error::Usage("the server is stopping".into()))?;
    outcome.map_err(|failure| *failure)
}
