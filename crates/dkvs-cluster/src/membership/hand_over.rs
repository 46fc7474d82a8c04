//! Before an old server confirms a change, it hands over two things that comparisons leave out.
//!
//! - **Counts of forgetting.** With them, a new server can recognise an older copy of another server's disk
//!   ([`crate::rollback_detection`]).
//! - **Extra copies.** If a put asks for more copies than the cluster's number, its W copies may all be extra ones.
//!   So each extra copy goes to as many servers of the new layout as the put has asked for.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::placement;
use dkvs_net::Socket;
use dkvs_proto::message::Durability;
use dkvs_proto::message::replica::Ask;
use dkvs_replica::Terms;
use dkvs_replica::membership::Views;
use dkvs_storage::Store;
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, sleep};

use crate::owners::{Owners, told};

/// Keys under way at one time. They share their receivers' commits.
const KEYS_AT_ONCE: usize = 32;

/// Pause before another attempt.
const RETRY: Duration = Duration::from_millis(200);

/// Returns when all of it is on the disks of the new servers. Each of them has `answer_max` for an answer.
pub(super) async fn run<S: Socket, T: Store>(owners: &Owners<S, T>, views: &Views<T>, answer_max: Duration) {
    let Owners { peers, replica, .. } = owners;
    if !peers.ring.is_changing() || !peers.ring.layouts()[0].has(peers.me) {
        return;
    }
    let (ring, deadline) = (&peers.ring, || Instant::now() + answer_max);
    for server in peers.others().filter(|&server| !ring.layouts()[0].has(server)) {
        until_done(|| peers.ask(server, Ask::Counts(views.counts()), deadline())).await;
    }
    let send = async |key: &Bytes, server, copies| {
        let _in_use = replica.in_use().begin(key);
        let record = replica.fetch(key).await.map_err(told)?.record_bytes();
        let terms = Terms { durability: Durability::Fsync, copies, ..Terms::BACKGROUND };
        owners.merge(server, key.clone(), record, terms, deadline()).await
    };
    let spread = async |(key, copies): (Bytes, u16)| {
        for &server in ring.owners_of_key(&key, copies.into()) {
            until_done(|| send(&key, server, copies)).await;
        }
    };
    // Pages show the writes of the last ring once they are committed.
    until_done(|| replica.all_done(false)).await;
    let (others, mut next) = (placement::partitions_of_others(ring, peers.me), Some(Bytes::new()));
    while let Some(after) = next {
        let page = until_done(|| replica.keys_in(&others, &after)).await;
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
