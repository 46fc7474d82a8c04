//! Keeps a disk that has lost votes from casting more.
//!
//! A majority that includes such a disk may have forgotten a decision. The view's disk ids expose an empty disk, but an
//! older copy has the right id. So each disk counts its commits with votes, and the other servers store that counter:
//!
//! ```text
//!   all the time:   votes carry the counter, and a server tells it to the others once a second if it has risen
//!   at the start:   ask the others for it ──> one knows a higher one: this server votes no more
//! ```
//! A majority of the servers must answer. If the directory may be a copy, all must. Not detected: a copy that lacks
//! only votes of which no answering server has heard.

use std::pin::pin;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Socket;
use dkvs_proto::message::register::{RegisterAsk, Voting};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_storage::Store;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::Registers;

const ASK_PAUSE: Duration = Duration::from_millis(50);

/// Servers that start together have met by then.
const WARN_AFTER: Duration = Duration::from_secs(10);

impl<S: Socket, T: Store> Registers<S, T> {
    /// Returns once this server is an acceptor, which may be never.
    pub(super) async fn confirm_disk(&self) {
        let replica = &self.owners.replica;
        if replica.voting() == Voting::Checking {
            let mut heard = pin!(self.heard_by_others());
            let count = if let Ok(count) = timeout(WARN_AFTER, &mut heard).await {
                count
            } else {
                tracing::warn!(
                    "this server does not vote on registers before the others have confirmed its disk: start them"
                );
                heard.await
            };
            replica.confirm_counter(count);
        }
        if replica.voting() != Voting::Yes {
            std::future::pending::<()>().await;
        }
    }

    /// The highest counter that enough other servers know for this disk. One above its own is enough.
    async fn heard_by_others(&self) -> u64 {
        let peers = &self.owners.peers;
        let ask = async |server: ServerIndex| loop {
            let ask = Ask::Register(RegisterAsk::CountOf(self.disk()));
            match peers.ask(server, ask, self.call_deadline()).await {
                Ok(ReplicaAnswer::Count { count, .. }) => break count,
                Ok(_) | Err(_) => sleep(ASK_PAUSE).await,
            }
        };
        let answers: FuturesUnordered<_> = peers.others().map(ask).collect();
        let others = answers.len();
        let needed = if self.owners.replica.may_be_copy() { others } else { others.div_ceil(2) };
        let (mut answers, mut highest) = (answers.take(needed), 0);
        while highest <= self.owners.replica.vote_counter_due()
            && let Some(count) = answers.next().await
        {
            highest = highest.max(count);
        }
        highest
    }

    /// Tells each other server the counter whenever it has risen, until dropped.
    pub(super) async fn tell_counter(&self) {
        let peers = &self.owners.peers;
        let tell = async |server| {
            let mut told = 0;
            loop {
                let count = self.vote_count();
                if count.count > told && peers.is_up(server) {
                    let ask = Ask::Register(RegisterAsk::Count(count));
                    told = peers.ask(server, ask, self.call_deadline()).await.map_or(told, |_| count.count);
                }
                sleep(self.config.ping_interval).await;
            }
        };
        join_all(peers.others().map(tell)).await;
    }
}
