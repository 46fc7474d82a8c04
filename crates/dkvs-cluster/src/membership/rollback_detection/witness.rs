//! The request behind all rollback detection: asks a peer for the highest counter value that it has seen from a disk.
//!
//! A disk has counters that only rise, and its peers, the *witnesses*, store the highest values that they have
//! received. If a witness has a higher value than the disk itself, the disk is an older copy.

use std::time::Duration;

use dkvs_core::membership::view::DiskId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::RegisterAsk;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use tokio::time::Instant;

use crate::shared::peers::{Peers, another_question};

/// A witness that is silent for this long counts as down.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Counter {
    /// Counts cycles of tombstone GC. A disk that has missed a cycle may resurrect deleted values, so it must not
    /// serve.
    GcCycles,
    /// Counts votes on registers, and the time up to the last write. A disk that has lost some of them may contradict
    /// itself, so it [must not count](super::disk_check).
    Votes,
}

/// The highest value of a disk's counter that a witness has stored; 0 if it knows none.
pub(super) async fn highest_seen(
    peers: &Peers,
    witness: ServerIndex,
    counter: Counter,
    disk: DiskId,
) -> Result<u64, OwnerAnswer> {
    let ask = match counter {
        Counter::GcCycles => Ask::CountOf(disk),
        Counter::Votes => Ask::Register(RegisterAsk::CountOf(disk)),
    };
    let answer = peers.ask(witness, ask, Instant::now() + ANSWER_MAX).await?;
    let ReplicaAnswer::Count { count, .. } = answer else { return Err(another_question()) };
    Ok(count)
}

/// Checks that a witness can be trusted, by pinging it. A server on an empty or wrong disk has no counters stored, so
/// it would report 0 and hide a rollback. But it refuses pings: only a server with this view and its own disk answers
/// them.
pub(super) async fn check_own_disk(peers: &Peers, witness: ServerIndex) -> Result<(), OwnerAnswer> {
    peers.ask(witness, Ask::Ping, Instant::now() + ANSWER_MAX).await.map(drop)
}
