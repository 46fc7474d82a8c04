//! Hinted handoff: delivers the writes that an owner missed, as soon as it is back (DeCandia et al. 2007, §4.6).
//!
//! A *hint* is a record stored on behalf of another server, its *target*. A coordinator stores one when an owner does
//! not acknowledge a put. A stand-in stores one when it takes an owner's place in a sloppy quorum.
//!
//! ```text
//!   put ──> B is down ──> A stores a hint ──> B is up ──> B merges and commits it ──> A deletes the hint
//! ```
//! Merging is idempotent, so a hint may be delivered twice. [`crate::anti_entropy`] covers hints that are lost.
//!
//! After a membership change, the target may have left or no longer own the key. The hint may be the only copy of a
//! write, so it then goes to all current owners.
//!
//! Hints for another datacenter go [in batches](far).

mod far;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::placement::hint_receivers;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::Entry;
use dkvs_proto::record;
use dkvs_replica::{Hint, ReplicaError, Target, Terms};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use crate::owners::Owners;
use crate::peers::Transfer;

/// The largest window of hints in flight to one target. Overload or a timeout shrinks the window to 1, and each
/// acknowledgement grows it by 1. With a fixed window, the first hints would always starve the rest.
const IN_FLIGHT_MAX: usize = 16;

const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Backoff when the target or this server is overloaded.
const CAPACITY_PAUSE: Duration = Duration::from_millis(100);

const RETRY: Duration = Duration::from_secs(1);

/// Cap of the exponential backoff for refused hints, which starts at [`RETRY`]. Each attempt loads the target.
const REFUSED_RETRY_MAX: Duration = Duration::from_secs(30);

/// Delivers the hints whose targets have left the ring, until dropped.
pub(crate) async fn run_for_absent(owners: Rc<Owners>) {
    let Owners { peers, replica, .. } = &*owners;
    let members: Vec<Target> = peers.others().map(|server| peers.target(server)).collect();
    let mut in_flight_max = IN_FLIGHT_MAX;
    loop {
        for target in replica.hint_targets().into_iter().filter(|target| !members.contains(target)) {
            if let Err(error) = all(&owners, None, target, &mut in_flight_max).await {
                tracing::warn!(%error, "cannot hand over the hints for a server that has left; trying again");
            }
        }
        sleep(RETRY).await;
    }
}

/// Delivers one peer's hints whenever it is up, until dropped.
pub(crate) async fn run(owners: Rc<Owners>, server: ServerIndex) {
    let Owners { peers, replica, .. } = &*owners;
    let target = peers.target(server);
    let is_far = peers.is_far(server);
    let may_relay = |other| !peers.ring.is_far(other, server) && peers.is_up(other);
    let may_go =
        || peers.is_up(server) || !peers.ring.stays(server) || is_far && peers.others().any(may_relay);
    let news = &peers.work(server).hinted_handoff;
    let mut in_flight_max = IN_FLIGHT_MAX;
    let mut refused_retry = RETRY;
    loop {
        if replica.hints_for(target).hints == 0 || !may_go() {
            // The notification is lost if the writing task is cancelled, so poll as well.
            let _ = timeout(peers.stretched(server, RETRY), news.notified()).await;
            continue;
        }
        // Boxed, because each peer has such a task, and most of them sleep.
        let pass = if is_far {
            Box::pin(far::all(&owners, server, target)).await
        } else {
            Box::pin(all(&owners, Some(server), target, &mut in_flight_max)).await
        };
        let pass = pass.unwrap_or_else(|error| {
            tracing::warn!(server = %peers.name(server), %error, "cannot deliver hints; trying again");
            Pass::Stuck
        });
        match pass {
            Pass::Delivered => refused_retry = RETRY,
            Pass::Refused => {
                let _ = timeout(refused_retry, news.notified()).await;
                refused_retry = (refused_retry * 2).min(REFUSED_RETRY_MAX);
            }
            Pass::Stuck => sleep(RETRY).await,
        }
    }
}

pub(crate) enum Pass {
    Delivered,
    /// Some hints were refused permanently, and the rest were acknowledged.
    Refused,
    /// There were none, or some could not be delivered now.
    Stuck,
}

/// Sends all hints of a target once.
async fn all(
    owners: &Rc<Owners>,
    server: Option<ServerIndex>,
    target: Target,
    in_flight_max: &mut usize,
) -> Result<Pass, ReplicaError> {
    let mut after = None;
    let mut pass = Pass::Delivered;
    let mut has_any = false;
    loop {
        let hints = owners.replica.hints_after(target, after.as_ref()).await?;
        let Some((last, _)) = hints.last() else { return Ok(if has_any { pass } else { Pass::Stuck }) };
        after = Some(last.clone());
        has_any = true;
        let mut hints = hints.into_iter();
        let mut in_flight = FuturesUnordered::new();
        let mut goes_on = true;
        loop {
            while goes_on
                && in_flight.len() < *in_flight_max
                && let Some((key, hint)) = hints.next()
            {
                in_flight.push(one(owners, server, target, key, hint));
            }
            match in_flight.next().await {
                None => break,
                Some(done) => match done? {
                    Delivery::Done => *in_flight_max = (*in_flight_max + 1).min(IN_FLIGHT_MAX),
                    Delivery::Refused if matches!(pass, Pass::Delivered) => pass = Pass::Refused,
                    Delivery::Refused => {}
                    Delivery::NoCapacity => (pass, *in_flight_max) = (Pass::Stuck, 1),
                    Delivery::GiveUp => (goes_on, *in_flight_max) = (false, 1),
                },
            }
        }
        if !goes_on {
            return Ok(Pass::Stuck);
        }
    }
}

/// From the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delivery {
    Done,
    /// Refused permanently. The hint is kept, and delivery of the others continues.
    Refused,
    /// The target is overloaded.
    NoCapacity,
    /// The target is unavailable, so this pass ends.
    GiveUp,
}

pub(crate) async fn one(
    owners: &Rc<Owners>,
    server: Option<ServerIndex>,
    target: Target,
    key: Bytes,
    hint: Option<Hint>,
) -> Result<Delivery, ReplicaError> {
    let Owners { peers, replica, .. } = &**owners;
    let _in_use = replica.in_use().begin(&key);
    let Some(Hint { record, durability, .. }) = hint else {
        tracing::error!(
            key = format_args!("{:?}", String::from_utf8_lossy(&key)),
            "a hint is corrupt: anti-entropy will copy the write instead"
        );
        replica.load_hints(Some(target), &key).await?;
        let commit = replica.hint_delivered(target, &key, None, Terms::BACKGROUND.durability)?;
        replica.done(commit).await?;
        if let Some(server) = server {
            peers
                .far_datacenter(server)
                .inspect(|datacenter| owners.lags.dropped(datacenter, Instant::now()));
            peers.work(server).compare.request();
        }
        return Ok(Delivery::Done);
    };
    let fingerprint = EntryHash::of(&key, &record);
    let terms = Terms { durability, ..owners.catch_up() };
    let bytes = Bytes::from(record::to_vec(&record));
    let mut receivers = hint_receivers(&peers.ring, server, &key);
    if !peers.ring.is_first_layout() && receivers.last().is_some_and(|&last| !peers.ring.owns(last, &key)) {
        // The target may no longer own the key. It gets an extra copy only if a put asked for one.
        let copies = replica.fetch(&key).await?.entry().copies;
        receivers.retain(|&to| {
            peers.ring.owns(to, &key) || peers.ring.holders(&key, copies.into()).any(|holder| holder == to)
        });
    }
    // Sequential: under a tight limit on calls, concurrent copies of one hint would starve each other forever.
    for &to in &receivers {
        let entry = Entry { key: key.clone(), record: bytes.clone() };
        let merged = if to == peers.me {
            owners.merge(to, entry.key, entry.record, terms, Instant::now() + ANSWER_MAX).await.map(drop)
        } else if receivers.len() > 1 {
            // A relay may keep hints of its own. Each would go to all owners again, so they would multiply.
            let merge = async |deadline| owners.merge_many(to, vec![entry], terms, deadline).await;
            peers.transfer(Transfer { to, len: bytes.len(), work_max: ANSWER_MAX }, merge).await.map(drop)
        } else {
            owners.deliver(to, vec![entry], terms, ANSWER_MAX).await
        };
        let Err(reason) = merged else { continue };
        tracing::debug!(?server, ?reason, "a hint was not acknowledged");
        return Ok(match reason {
            OwnerAnswer::Refused(Refusal::Overloaded) => {
                sleep(CAPACITY_PAUSE).await;
                Delivery::NoCapacity
            }
            OwnerAnswer::Refused(Refusal::Invalid(_) | Refusal::TooLong { .. }) => Delivery::Refused,
            OwnerAnswer::Refused(_)
            | OwnerAnswer::TimedOut
            | OwnerAnswer::NoStream { .. }
            | OwnerAnswer::Closed
            | OwnerAnswer::Ok => Delivery::GiveUp,
        });
    }
    replica.load_hints(Some(target), &key).await?;
    let commit = replica.hint_delivered(target, &key, Some(fingerprint), durability)?;
    replica.done(commit).await?;
    Ok(Delivery::Done)
}
