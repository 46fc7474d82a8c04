//! Rollback detection: stops a server that starts on an older copy of its disk, such as a restored backup.
//!
//! Such a disk may hold values whose tombstones [were collected](crate::background::tombstone_gc) since, and would
//! resurrect them. The view names each server's disk, which exposes an empty or replaced one. But a backup has the
//! right disk id. So each disk also counts the GC cycles it took part in, and the peers remember that *GC count*:
//!
//! ```text
//!   before GC removes tombstones:   each server increments its count, and all servers store all counts
//!   at startup:                     ask the peers for this disk's count ──> above the local count: rolled back
//! ```
//! A rollback without GC in between shows in the disk's vote counter, which a [`witness`], a peer that stores a disk's
//! counters, reports in the same way. Such a disk can resurrect nothing, so the [`disk_check`] only takes its vote, and
//! it counts in no read until it is repaired.
//!
//! A server that starts holds its requests and background work until each peer has sent its view and both counters, or
//! is absent. The first answers may come from the peers that know least. If all are absent, the server starts serving
//! and keeps asking, so a cluster's last survivor stays usable. Its GC count is frozen until a reply comes: if it rose
//! meanwhile, a peer would report the new value, and the disk would look rolled back.
//!
//! [`far`] extends the check to another datacenter. A machine that is reverted with its memory has no startup, and
//! [`crate::shared::peers`] detects it.

mod witness;

pub(crate) mod disk_check;

pub(crate) mod far;

use std::cell::Cell;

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
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use self::disk_check::WITNESSES_AT_ONCE;
use self::witness::{ANSWER_MAX, Counter, highest_seen};
use crate::membership::Membership;
use crate::shared::owners::{Owners, to_owner_answer};
use crate::shared::peers::{CAPACITY_PAUSE, another_question};

/// The most attempts at one request while the peer is overloaded.
const CAPACITY_TRIES: u32 = 20;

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

/// What the peers say about a disk's GC count.
enum Verdict {
    /// No peer has answered.
    Unknown,
    /// No peer that has answered knows a higher count.
    Latest,
    RolledBack,
}

/// Asks the peers for their view and this disk's counters, until at least one answers. Adopts a newer view, and returns
/// false if the disk has missed a cycle of GC. Calls `when_alone` each time that all peers were absent.
pub(crate) async fn verify_disk(membership: &Membership, start: Start, when_alone: impl Fn()) -> bool {
    let peers = &membership.owners.peers;
    // A disk may have been too full to store an id. Such a disk has never taken part in GC.
    let Ok((disk, own)) = membership.views.own_count().await else { return true };
    membership.is_count_frozen.set(start != Start::New);
    // No peer has a count for a new disk. A server on a new disk only needs the view, which its neighbors have.
    let mut asks_all = start != Start::New || !peers.is_large();
    let is_higher = |seen: u64| start != Start::New && seen > own;
    while peers.others().next().is_some() {
        let next_attempt = Instant::now() + ANSWER_MAX;
        let (verdict, ()) = tokio::join!(
            biased;
            compare_gc_count(membership, disk, asks_all, is_higher),
            membership.disk_check.hear_all(),
        );
        match verdict {
            Verdict::Unknown => when_alone(),
            Verdict::Latest => break,
            Verdict::RolledBack => return false,
        }
        asks_all = true;
        sleep_until(next_attempt).await;
    }
    membership.is_count_frozen.set(false);
    true
}

/// Exchanges views with all peers, or only with the neighbors, and asks them once for the GC count of `disk`.
async fn compare_gc_count(
    membership: &Membership,
    disk: DiskId,
    asks_all: bool,
    is_higher: impl Fn(u64) -> bool,
) -> Verdict {
    let peers = &membership.owners.peers;
    let has_met = Cell::new(false);
    let unpaced = Semaphore::new(WITNESSES_AT_ONCE);
    // `meet` exchanges views. It and the request for the count are sequential, because a server may admit only one call
    // at a time.
    let ask = async |server| {
        let _permit = if peers.is_neighbor(server) { None } else { unpaced.acquire().await.ok() };
        if peers.is_neighbor(server) || !has_met.get() {
            membership.meet(server).await?;
            has_met.set(true);
        }
        highest_seen(peers, server, Counter::GcCycles, disk).await.ok()
    };
    let servers = peers.successors().filter(|&server| asks_all || peers.is_neighbor(server));
    let mut asked: FuturesUnordered<_> = servers.map(ask).collect();
    let mut verdict = Verdict::Unknown;
    while let Some(answer) = asked.next().await {
        match answer {
            Some(seen) if is_higher(seen) => return Verdict::RolledBack,
            // This peer may have a new disk, or have been rolled back too, so the others must be heard as well.
            Some(_) => verdict = Verdict::Latest,
            None => {}
        }
    }
    verdict
}
