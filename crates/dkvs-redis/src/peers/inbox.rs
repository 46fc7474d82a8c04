//! Requests from other front ends. The server of this process receives them, and they run on the front end's thread.

use std::sync::{Arc, OnceLock};

use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use crate::address::Address;
use crate::pubsub::Subscriptions;

/// Most requests that wait. Each other front end has one with messages under way.
const WAITING_MAX: usize = 1_024;

type Request = (FrontEndAsk, oneshot::Sender<FrontEndAnswer>);

/// The way from a server to a front end. Its clones serve one front end.
#[derive(Clone, Debug, Default)]
pub struct Inbox(Arc<OnceLock<mpsc::Sender<Request>>>);

impl Inbox {
    /// Queues a request. The result is `None` if the front end is overloaded, or has stopped.
    pub fn ask(&self, ask: FrontEndAsk) -> BoxFuture<'static, Option<FrontEndAnswer>> {
        let Some(requests) = self.0.get() else { return Box::pin(async { Some(FrontEndAnswer::Absent) }) };
        let (caller, answer) = oneshot::channel();
        // A request that does not fit is dropped, which ends the wait.
        let _ = requests.try_send((ask, caller));
        Box::pin(async { answer.await.ok() })
    }

    /// Answers requests until it is dropped. An empty host in `address` stands for that of the server.
    pub(crate) async fn serve(self, subscriptions: Arc<Subscriptions>, address: Address) {
        let (sender, mut requests) = mpsc::channel(WAITING_MAX);
        if self.0.set(sender).is_err() {
            return;
        }
        while let Some((ask, caller)) = requests.recv().await {
            // The server may have stopped.
            let _ = caller.send(answer(&subscriptions, &address, ask));
        }
    }
}

fn answer(subscriptions: &Subscriptions, address: &Address, ask: FrontEndAsk) -> FrontEndAnswer {
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    match ask {
        FrontEndAsk::Address => FrontEndAnswer::Address { host: address.host.clone(), port: address.port },
        FrontEndAsk::Publish(messages) => FrontEndAnswer::Counts(
            messages.into_iter().map(|message| number(subscriptions.deliver(message))).collect(),
        ),
        FrontEndAsk::Subscribers(topics) => FrontEndAnswer::Counts(
            topics.iter().map(|topic| number(subscriptions.subscribers(topic))).collect(),
        ),
        FrontEndAsk::Topics(pattern) => FrontEndAnswer::Topics(subscriptions.topics(&pattern)),
    }
}
