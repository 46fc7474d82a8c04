//! Hinted handoff: delivers the writes that an owner missed, as soon as it is back (DeCandia et al. 2007, §4.6).
//!
//! A *hint* is a record stored on behalf of another server, its *target*. A coordinator stores one when an owner does
//! not acknowledge a put. So does a stand-in in a sloppy quorum.
//!
//! ```text
//!   put ──> B is down ──> A stores a hint ──> B is up ──> B merges and commits it ──> A deletes the hint
//! ```
//! Merging is idempotent, so a hint may be delivered twice. [`crate::background::anti_entropy`] covers hints that are
//! lost.
//!
//! After a membership change, the target may have left or no longer own the key. The hint may be the only copy of a
//! write, so it then goes to all current owners.
//!
//! This server runs one task for each peer, which makes [passes](pass) over the hints for it. A [`near`] peer, in this
//! datacenter, gets them [one by one](delivery). A [`far`] peer, in another one, gets them in batches. While a peer is
//! down, its hints are kept [small](shrinking).

mod near;

mod far;

mod delivery;

mod shrinking;

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Backoff;
use dkvs_replica::{Hint, ReplicaError, Target};
use futures::stream::{self, TryStreamExt};
use tokio::time::{sleep, timeout};

use self::delivery::{Courier, Delivery};
use self::near::Window;
use self::shrinking::Shrinking;
use crate::shared::owners::Owners;

const RETRY: Duration = Duration::from_secs(1);

/// Cap of the exponential backoff for refused hints, which starts at [`RETRY`]. Each attempt costs the target work.
const REFUSED_RETRY_MAX: Duration = Duration::from_secs(30);

/// One batch of a pass: keys and their hints. A corrupt hint is `None`.
type HintPage = Vec<(Bytes, Option<Hint>)>;

/// Delivers one peer's hints whenever it is up, until dropped.
pub(crate) async fn run(owners: Rc<Owners>, server: ServerIndex) {
    let Owners { peers, replica, .. } = &*owners;
    let courier = Courier { owners: &owners, server: Some(server), target: peers.target(server) };
    let is_far = peers.is_far(server);
    let may_relay = |other| !peers.ring.is_far(other, server) && peers.is_up(other);
    // The peer need not always be up. If it is leaving, its hints go to the other owners. If it is far, another server
    // in its datacenter can receive them.
    let may_go =
        || peers.is_up(server) || !peers.ring.stays(server) || is_far && peers.others().any(may_relay);
    let news = &peers.work(server).hinted_handoff;
    let window = Window::new();
    let mut refused = Backoff::new(RETRY, REFUSED_RETRY_MAX);
    let mut shrinking = Shrinking::new();
    loop {
        let has_hints = replica.hints_for(courier.target).hints > 0;
        if has_hints && !may_go() && shrinking.is_due(courier) {
            Box::pin(shrinking.pass(courier, may_go)).await;
        }
        if !has_hints || !may_go() {
            // The notification is lost if the writing task is cancelled, so poll as well.
            let _ = timeout(peers.stretched(server, RETRY), news.notified()).await;
            continue;
        }
        // Boxed, because there is such a task for each peer, and most of them sleep.
        let worst = if is_far {
            Box::pin(far_pass(courier, server)).await
        } else {
            Box::pin(near_pass(courier, &window)).await
        };
        match worst {
            Ok(Some(Delivery::Done)) => refused.reset(),
            Ok(Some(Delivery::Refused)) => {
                let _ = timeout(refused.pause(), news.notified()).await;
                refused.grow();
            }
            Ok(Some(Delivery::RetryLater | Delivery::GiveUp) | None) => sleep(RETRY).await,
            Err(error) => {
                tracing::warn!(server = %peers.name(server), %error, "cannot deliver hints; trying again");
                sleep(RETRY).await;
            }
        }
    }
}

/// Delivers the hints whose targets have left the ring, until dropped.
pub(crate) async fn run_for_absent(owners: Rc<Owners>) {
    let Owners { peers, replica, .. } = &*owners;
    let members: Vec<Target> = peers.others().map(|server| peers.target(server)).collect();
    let window = Window::new();
    loop {
        for target in replica.hint_targets().into_iter().filter(|target| !members.contains(target)) {
            let courier = Courier { owners: &owners, server: None, target };
            if let Err(error) = near_pass(courier, &window).await {
                tracing::warn!(%error, "cannot hand over the hints for a server that has left; trying again");
            }
        }
        sleep(RETRY).await;
    }
}

async fn near_pass(courier: Courier<'_>, window: &Window) -> Result<Option<Delivery>, ReplicaError> {
    pass(courier, 1, |page| near::send_page(courier, window, page)).await
}

/// Delivers hints to a peer in another datacenter. A complete pass also updates that datacenter's lag.
async fn far_pass(courier: Courier<'_>, server: ServerIndex) -> Result<Option<Delivery>, ReplicaError> {
    let lags = &courier.owners.lags;
    let sender = far::BatchSender { courier, server };
    lags.begin_pass(courier.target);
    let worst = pass(courier, far::PAGES_AT_ONCE, |page| sender.send_page(page)).await?;
    if worst == Some(Delivery::Done) {
        lags.end_pass(courier.target);
    }
    Ok(worst)
}

/// Sends all hints of a target once, unless it turns out to be unavailable. Returns the worst outcome, or `None` if
/// there was no hint.
async fn pass<F: Future<Output = Result<Delivery, ReplicaError>>>(
    courier: Courier<'_>,
    pages_at_once: usize,
    send_page: impl Fn(HintPage) -> F,
) -> Result<Option<Delivery>, ReplicaError> {
    let pages = stream::try_unfold(None, async |after: Option<Bytes>| {
        let page = courier.owners.replica.hints_after(courier.target, after.as_ref()).await?;
        let last = page.last().map(|(key, _)| key.clone());
        Ok::<_, ReplicaError>(last.map(|last| (page, Some(last))))
    });
    let mut deliveries = pin!(pages.map_ok(send_page).try_buffer_unordered(pages_at_once));
    let mut worst = None;
    while let Some(delivery) = deliveries.try_next().await? {
        worst = worst.max(Some(delivery));
        if delivery == Delivery::GiveUp {
            break;
        }
    }
    Ok(worst)
}
