//! Notices that a server starts on the wrong disk: an empty one, one that was replaced, or an older copy.
//!
//! The view names each server's disk, so the first two show in the views of the other servers. An older copy, such as a
//! backup that was put back, has the right number. It may have values whose deletions were [forgotten](crate::tombstone_gc)
//! since. They would return. So servers count how often each disk has taken part in forgetting:
//!
//! ```text
//!   before tombstones are forgotten:   each server counts one more, and all servers note all counts
//!   after a start:                     "how often has my disk taken part?" ──> more often than it knows itself:
//!                                                                              it is an older copy
//! ```
//! Until another server has answered both questions, a started server lets requests wait, and does no background work.
//! If no other server answers for a while, it takes requests alone, and goes on asking. So the last server of a cluster
//! can still be used.

use std::pin::pin;
use std::time::Duration;

use dkvs_core::membership::view::DiskId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Socket;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_replica::membership::Views;
use dkvs_storage::Store;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::membership::Membership;
use crate::owners::{Owners, told};
use crate::peers::another_question;

/// How long a server may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Pause after a server had no room for a question, and how often it is asked.
const CAPACITY_PAUSE: Duration = Duration::from_millis(100);
const CAPACITY_TRIES: u32 = 20;

/// After this long without an answer, a server serves clients alone. They must not take it for a dead one.
const ALONE_AFTER: Duration = Duration::from_millis(200);

/// Has all servers note that they take part in forgetting once more.
pub(crate) async fn count_all<S: Socket, T: Store>(
    owners: &Owners<S, T>,
    views: &Views<T>,
) -> Result<(), (ServerIndex, OwnerAnswer)> {
    let others: Vec<ServerIndex> = owners.peers.others().collect();
    let own = async { views.count().await.map_err(|error| (owners.peers.me, told(error))) };
    let counted = others.iter().map(|&server| async move {
        let ReplicaAnswer::Count { disk, count } = ask(owners, server, Ask::Count).await? else {
            return Err((server, another_question()));
        };
        Ok((disk, count))
    });
    let (own, counted) = tokio::join!(own, join_all(counted));
    let mut counts: Vec<(DiskId, u64)> = counted.into_iter().collect::<Result<_, _>>()?;
    counts.push(own?);
    views.note_counts(&counts).await.map_err(|error| (owners.peers.me, told(error)))?;
    let noted = others.iter().map(|&server| ask(owners, server, Ask::Counts(counts.clone())));
    join_all(noted).await.into_iter().collect::<Result<Vec<_>, _>>().map(drop)
}

/// Asks a server, and asks again while it has no room.
pub(crate) async fn ask<S: Socket, T: Store>(
    owners: &Owners<S, T>,
    server: ServerIndex,
    ask: Ask,
) -> Result<ReplicaAnswer, (ServerIndex, OwnerAnswer)> {
    let mut tries = CAPACITY_TRIES;
    loop {
        let answer = owners.peers.ask(server, ask.clone(), Instant::now() + ANSWER_MAX).await;
        tries -= 1;
        match answer {
            Err(OwnerAnswer::Refused(Refusal::Overloaded)) if tries > 0 => sleep(CAPACITY_PAUSE).await,
            answer => return answer.map_err(|reason| (server, reason)),
        }
    }
}

/// Waits until another server has told its view, and whether this disk is the latest copy. Takes a newer view, and
/// returns false if the disk is older. Calls `is_alone` if nobody answers for a while.
pub(crate) async fn is_latest<S: Socket, T: Store>(
    membership: &Membership<S, T>,
    is_alone: impl Fn(),
) -> bool {
    let (peers, views) = (&membership.owners.peers, &membership.views);
    // A full disk may have no number yet. Then it has never taken part.
    let Ok((disk, own)) = views.own_count().await else { return true };
    let answered = async {
        while peers.others().next().is_some() {
            let next = Instant::now() + ANSWER_MAX;
            // One question after the other, for a server that has room for one only.
            let ask = async |server| {
                membership.meet(server).await?;
                peers.ask(server, Ask::CountOf(disk), Instant::now() + ANSWER_MAX).await.ok()
            };
            let mut asked: FuturesUnordered<_> = peers.others().map(ask).collect();
            let mut is_answered = false;
            while let Some(answer) = asked.next().await {
                match answer {
                    // A server with a new disk knows no counts, so the others have their say too.
                    Some(ReplicaAnswer::Count { count: 0, .. }) => is_answered = true,
                    Some(ReplicaAnswer::Count { count, .. }) => return count <= own,
                    Some(_) | None => {}
                }
            }
            if is_answered {
                break;
            }
            sleep_until(next).await;
        }
        true
    };
    let mut answered = pin!(answered);
    if let Ok(is_latest) = timeout(ALONE_AFTER, &mut answered).await {
        return is_latest;
    }
    is_alone();
    answered.await
}
