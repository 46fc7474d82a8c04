//! Rollback detection: stops a server that starts on an older copy of its disk, such as a restored backup.
//!
//! Such a disk may hold values whose tombstones [were collected](crate::background::tombstone_gc) since, and would
//! resurrect them. The view names each server's disk, which exposes an empty or replaced one. But a backup has the
//! right disk id. So each disk also counts the GC rounds it took part in, and the peers remember that *GC count*:
//!
//! ```text
//!   before GC removes tombstones:   each server increments its count, and all servers store all counts
//!   at startup:                     ask the peers for this disk's count ──> above the local count: rolled back
//! ```
//! A restarted server holds requests and background work until a peer has sent its view and that count. If no peer
//! replies soon, the server starts serving and keeps asking, so a cluster's last survivor stays usable. Its count is
//! frozen until a reply comes: if it rose meanwhile, a peer would report the new value, and the disk would look rolled
//! back.
//!
//! [`far`] extends the check to another datacenter. A rollback without GC in between shows in the disk's vote counter,
//! which a [`witness`], a peer that stores a disk's counters, reports in the same way. Such a disk can resurrect
//! nothing, so it only loses its vote, and counts in no read until it is repaired. A machine that is reverted with its
//! memory has no startup, and [`crate::shared::peers`] detects it.

pub(crate) mod witness;

pub(crate) mod far;

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use dkvs_core::membership::view::DiskId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_replica::membership::Views;
use dkvs_storage::Start;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::witness::{ANSWER_MAX, Counter, highest_seen};
use crate::membership::Membership;
use crate::shared::owners::{Owners, to_owner_answer};
use crate::shared::peers::{CAPACITY_PAUSE, another_question};

/// The most attempts at one request while the peer is overloaded.
const CAPACITY_TRIES: u32 = 20;

/// How long requests wait for a peer's verdict. It is short, so that clients do not conclude that this server is dead.
const ALONE_AFTER: Duration = Duration::from_millis(200);

/// Increments every server's GC count, and stores all counts on all servers.
pub(crate) async fn count_all(owners: &Owners, views: &Views) -> Result<(), (ServerIndex, OwnerAnswer)> {
    let others: Vec<ServerIndex> = owners.peers.others().collect();
    let own = async { views.count().await.map_err(|error| (owners.peers.me, to_owner_answer(error))) };
    let counted = others.iter().map(|&server| async move {
        let ReplicaAnswer::Count { disk, count } = ask(owners, server, Ask::Count).await? else {
            return Err((server, another_question()));
        };
        Ok((disk, count))
    });
    let (own, counted) = tokio::join!(own, join_all_local(counted));
    let mut counts: Vec<(DiskId, u64)> = counted.into_iter().collect::<Result<_, _>>()?;
    counts.push(own?);
    views.note_counts(&counts).await.map_err(|error| (owners.peers.me, to_owner_answer(error)))?;
    let noted = others.iter().map(|&server| ask(owners, server, Ask::Counts(counts.clone())));
    join_all_local(noted).await.into_iter().collect::<Result<Vec<_>, _>>().map(drop)
}

/// Asks a peer, and retries while it is overloaded.
pub(crate) async fn ask(
    owners: &Owners,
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

/// Asks the peers for their view and this disk's count. Adopts a newer view, and returns false if the disk was rolled
/// back. Calls `when_alone` if there is no verdict after [`ALONE_AFTER`].
pub(crate) async fn verify_disk(membership: &Membership, start: Start, when_alone: impl Fn()) -> bool {
    // A disk may have been too full to store an id. Such a disk has never taken part in GC.
    let Ok((disk, own)) = membership.views.own_count().await else { return true };
    membership.is_count_frozen.set(start != Start::New);
    let mut verdict = pin!(async {
        let seen = count_seen_by_peers(membership, start, disk).await;
        membership.is_count_frozen.set(false);
        seen <= own || start == Start::New
    });
    if let Ok(is_latest) = timeout(ALONE_AFTER, &mut verdict).await {
        return is_latest;
    }
    when_alone();
    verdict.await
}

/// Polls the peers until at least one answers. Returns the first nonzero GC count that a peer reports for `disk`, or 0
/// if there is none.
async fn count_seen_by_peers(membership: &Membership, start: Start, disk: DiskId) -> u64 {
    let peers = &membership.owners.peers;
    // No peer has a count for a new disk. A server on a new disk only needs the view, which its neighbors have.
    let mut asks_all = start != Start::New || !peers.is_large();
    while peers.others().next().is_some() {
        let next_round = Instant::now() + ANSWER_MAX;
        let has_met = Cell::new(false);
        // `meet` exchanges views. It and the request for the count are sequential, because a server may admit only one
        // call at a time.
        let ask = async |server| {
            let _visit = peers.visit(server).await;
            if peers.is_neighbor(server) || !has_met.get() {
                membership.meet(server).await?;
                has_met.set(true);
            }
            // The registers ask this too, but only after reads have been let in.
            let replica = &membership.owners.replica;
            if start != Start::New
                && peers.ring.features().has_met()
                && highest_seen(peers, server, Counter::Votes, disk).await.ok()? > replica.vote_counter_due()
            {
                replica.lose_vote();
            }
            highest_seen(peers, server, Counter::GcRounds, disk).await.ok()
        };
        let servers = peers.successors().filter(move |&server| asks_all || peers.is_neighbor(server));
        asks_all = true;
        let mut asked: FuturesUnordered<_> = servers.map(ask).collect();
        let mut is_answered = false;
        while let Some(answer) = asked.next().await {
            match answer {
                // A peer with a new disk knows no counts, so wait for the other peers too.
                Some(0) => is_answered = true,
                Some(count) => return count,
                None => {}
            }
        }
        if is_answered {
            break;
        }
        sleep_until(next_round).await;
    }
    0
}
