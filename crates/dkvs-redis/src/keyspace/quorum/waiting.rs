//! Fans the result of one request out to the commands that share it.

use std::sync::Arc;

use dkvs::Error;
use tokio::sync::oneshot;

use crate::failure::Failure;

/// Both variants are pointers, because every waiting command's channel has a slot of this size.
pub(super) type Outcome<A> = Result<Arc<A>, Box<Failure>>;

pub(super) fn tell<A>(
    waiting: impl IntoIterator<Item = oneshot::Sender<Outcome<A>>>,
    result: Result<A, impl Into<Failure>>,
) {
    let outcome = result.map(Arc::new).map_err(|error| Box::new(error.into()));
    // A connection may have ended meanwhile.
    waiting.into_iter().for_each(|command| drop(command.send(outcome.clone())));
}

pub(super) async fn answered<A>(outcome: oneshot::Receiver<Outcome<A>>) -> Result<Arc<A>, Failure> {
    // The sender is dropped only at shutdown.
    let outcome = outcome.await.map_err(|_| Error::Usage("the server is stopping".into()))?;
    outcome.map_err(|failure| *failure)
}
