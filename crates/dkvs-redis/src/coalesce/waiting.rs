//! Commands that wait for the same request.

use std::sync::Arc;

use dkvs::Error;
use tokio::sync::oneshot;

use crate::failure::Failure;

/// Both sides are pointers, because each command has room for an outcome.
pub(super) type Outcome<A> = Result<Arc<A>, Box<Failure>>;

/// Gives all commands the result of their request.
pub(super) fn tell<A>(
    waiting: impl IntoIterator<Item = oneshot::Sender<Outcome<A>>>,
    result: Result<A, impl Into<Failure>>,
) {
    let outcome = result.map(Arc::new).map_err(|error| Box::new(error.into()));
    // A connection may have ended meanwhile.
    waiting.into_iter().for_each(|command| drop(command.send(outcome.clone())));
}

/// Waits for the result of a request.
pub(super) async fn answered<A>(outcome: oneshot::Receiver<Outcome<A>>) -> Result<Arc<A>, Failure> {
    // The other end is dropped only while the door closes.
    let outcome = outcome.await.map_err(|_| Error::Usage("the server is stopping".into()))?;
    outcome.map_err(|failure| *failure)
}
