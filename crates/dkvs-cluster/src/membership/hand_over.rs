//! Before an old server confirms a membership change, it transfers three things that anti-entropy does not cover.
//!
//! - **GC counts**, the number of tombstone GC cycles that each disk took part in. A new server needs them for
//!   [`crate::membership::rollback_detection`].
//! - **Two bounds of its registers**: the highest round that it has promised, and the *floor*, the highest version of a
//!   tombstone that it has collected. The new owners must continue above both.
//! - **Extra copies**, which non-owners hold because a put's N exceeded the cluster's. All W copies of such a put may
//!   be extra ones. So each extra copy goes to as many servers of the new layout as the put asked for.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::register::acceptor::Highest;
use dkvs_core::ring::placement;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::RegisterAsk;
use dkvs_proto::message::replica::Ask;
use dkvs_proto::message::{Durability, Refusal};
use dkvs_replica::membership::Views;
use dkvs_replica::{RecordKind, TOO_MANY_VERSIONS, WriteOptions};
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, sleep};

use crate::shared::owners::{Owners, to_owner_answer};

/// How many keys are sent concurrently. They share group commits at the receivers.
const KEYS_AT_ONCE: usize = 32;

const RETRY: Duration = Duration::from_millis(200);

/// Returns once everything is on the new servers' disks. `answer_max` is the timeout of each call.
pub(super) async fn run(owners: &Owners, views: &Views, answer_max: Duration) {
    let Owners { peers, replica, .. } = owners;
    // During a change, `layouts()` has the old layout at index 0, and the new one at index 1.
    if !peers.ring.is_changing() || !peers.ring.layouts()[0].has(peers.me) {
        return;
    }
    let ring = &peers.ring;
    let deadline = || Instant::now() + answer_max;
    for server in peers.others().filter(|&server| !ring.layouts()[0].has(server)) {
        until_done(|| peers.ask(server, Ask::Counts(views.counts()), deadline())).await;
    }
    if ring.features().has_met() {
        // Sending the two bounds once is enough. The floor cannot rise, since no tombstone is collected during a
        // change. And later promises reach the new owners anyway, since each proposal needs a quorum of the new layout
        // too.
        let Highest { promise, floor, .. } = replica.highest_promises();
        let inherit = Ask::Register(RegisterAsk::Inherit { promise, floor });
        // The bounds go to the servers that share a changing partition with this one, and to all new servers.
        let is_heir = |server| peers.is_partner(server) || !ring.stays(server);
        for server in peers.others().filter(|&server| ring.layouts()[1].has(server) && is_heir(server)) {
            peers.pace(server).await;
            until_done(|| peers.ask(server, inherit.clone(), deadline())).await;
        }
    }
    let send = async |key: &Bytes, server, copies| {
        let _in_use = replica.in_use().begin(key);
        let (stored, _bytes) = replica.fetch_in_turn(key).await.map_err(to_owner_answer)?;
        let options = WriteOptions { durability: Durability::Fsync, copies, ..WriteOptions::BACKGROUND };
        match owners.merge(server, key.clone(), stored.record_bytes(), options, deadline()).await {
            // The two records are too large to merge, which no retry fixes. Anti-entropy skips such a key too.
            Err(OwnerAnswer::Refused(Refusal::Invalid(reason))) if reason == TOO_MANY_VERSIONS => {
                tracing::warn!(?key, reason, "an extra copy is not handed over");
                Ok(())
            }
            merged => merged.map(drop),
        }
    };
    let spread = async |(key, copies): (Bytes, u16)| {
        for server in ring.holders(&key, copies.into()) {
            until_done(|| send(&key, server, copies)).await;
        }
    };
    // The scan sees the previous ring's writes only once they are committed.
    until_done(|| replica.all_done(false)).await;
    let others = placement::partitions_of_others(ring, peers.me);
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let page = until_done(|| replica.keys_in(RecordKind::QuorumKey, &others, &after)).await;
        stream::iter(page.keys).for_each_concurrent(KEYS_AT_ONCE, &spread).await;
        next = page.end;
    }
}

async fn until_done<A, E: std::fmt::Debug, F: Future<Output = Result<A, E>>>(attempt: impl Fn() -> F) -> A {
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(reason) => tracing::debug!(?reason, "cannot hand over to the new servers now"),
        }
        sleep(RETRY).await;
    }
}
