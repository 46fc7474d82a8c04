//! Sends a client's batches once all tasks that are ready have added their operations.

use dkvs_net::{Socket, others_first};
use futures::{StreamExt, stream};

use crate::client::Client;
use crate::error::QuorumKind;

/// The duty to send the open batches. If the runtime drops it first, their operations hear of that, and go on alone.
struct Unsent<S: Socket, B> {
    client: Option<Client<S>>,
    take: fn(&Client<S>) -> B,
}

impl<S: Socket> Client<S> {
    /// Call it for the first operation of the open batches. A task of its own takes and sends them, so that no
    /// operation waits for another one to be polled.
    pub(crate) fn send_soon<B, F>(&self, kind: QuorumKind, take: fn(&Self) -> B, send: fn(Self, B::Item) -> F)
    where
        B: IntoIterator<IntoIter: Send, Item: Send> + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let unsent = Unsent { client: Some(self.clone()), take };
        self.window(kind).runtime.spawn(async move {
            others_first().await;
            let Some(client) = unsent.into_client() else { return };
            let batches = take(&client).into_iter();
            stream::iter(batches).for_each_concurrent(None, |batch| send(client.clone(), batch)).await;
        });
    }
}

impl<S: Socket, B> Unsent<S, B> {
    fn into_client(mut self) -> Option<Client<S>> {
        self.client.take()
    }
}

impl<S: Socket, B> Drop for Unsent<S, B> {
    fn drop(&mut self) {
        self.client.iter().for_each(|client| drop((self.take)(client)));
    }
}
