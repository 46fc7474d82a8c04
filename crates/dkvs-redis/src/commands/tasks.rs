//! Helpers for handlers: spawning a command as a task, and working on many keys concurrently.

use bytes::Bytes;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use futures::{FutureExt, StreamExt, stream};
use tokio_util::task::AbortOnDropHandle;

use crate::commands::spec::{Answer, Running};

/// Limit on the keys of one command that are in flight at once.
pub(crate) const CONCURRENT_KEYS_MAX: usize = 64;

/// Spawns a command that makes several requests, so that it progresses while the connection awaits earlier commands.
pub(crate) fn start(command: impl Future<Output = Answer> + Send + 'static) -> Result<Running, Failure> {
    // Boxing lets Tokio's task code be compiled once for all commands.
    start_holding(async { command.await.map(|reply| (reply, ())) }.boxed())
}

/// Like [`start`], but keeps `H`, such as permits, alive until the connection takes the reply.
pub(crate) fn start_holding<H: Send + 'static>(
    command: impl Future<Output = Result<(Reply, H), Failure>> + Send + 'static,
) -> Result<Running, Failure> {
    let task = spawn(command);
    Ok(Box::pin(async {
        let (reply, _held) = task.await.map_err(|_| Failure::STOPPING)??;
        Ok(reply)
    }))
}

/// Spawns a task that ends with its connection, so that it starts no write for a client that has failed over.
pub(crate) fn spawn<A: Send + 'static>(
    task: impl Future<Output = A> + Send + 'static,
) -> AbortOnDropHandle<A> {
    AbortOnDropHandle::new(tokio::spawn(task))
}

/// Runs `act` on the keys concurrently. The results are in the order of the keys.
pub(crate) async fn each<K, A, F: Future<Output = A>>(
    keys: impl IntoIterator<Item = K>,
    act: impl Fn(K) -> F,
) -> Vec<A> {
    stream::iter(keys).map(act).buffered(CONCURRENT_KEYS_MAX).collect().await
}

/// Validates all keys up front, so that a bad key cannot fail a command halfway.
pub(crate) fn check_keys<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Result<(), Failure> {
    keys.into_iter()
        .try_for_each(|key| dkvs::check_key(key).map_err(|error| Failure::from(error).of_key(key)))
}

/// Collects the results of writes. If only some succeeded, the error says that keys were changed.
pub(crate) fn all_written<A>(results: Vec<Result<A, Failure>>) -> Result<Vec<A>, Failure> {
    let has_changed = results.iter().any(Result::is_ok);
    let failed = |failure: Failure| if has_changed { failure.after_others() } else { failure };
    results.into_iter().collect::<Result<_, _>>().map_err(failed)
}
