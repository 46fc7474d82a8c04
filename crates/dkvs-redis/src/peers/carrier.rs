//! Forwards messages between datacenters. A message crosses once to each datacenter that may have a subscriber. One
//! front end there, the *carrier*, forwards it to the others.
//!
//! The route into a datacenter changes only while no message is in flight to it, so messages keep their order. Until a
//! front end is known there, each server gets its own copy.

use std::sync::Arc;
use std::time::Duration;

use dkvs_proto::message::channels::Post;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::outbox::{Outbox, Way};
use super::{Peers, count, number};

/// How long a carrier's answer waits for the other front ends' numbers of receivers.
const DIRECT_WAIT_MAX: Duration = Duration::from_millis(200);

/// The outboxes that take a message for one far datacenter.
pub(super) fn ways(there: &[Arc<Outbox>], may_want: impl Fn(&Outbox) -> bool) -> Vec<(&Arc<Outbox>, Way)> {
    let wanting = there.iter().filter(|outbox| may_want(outbox));
    let direct: Vec<_> = wanting.map(|outbox| (outbox, Way::Direct)).collect();
    if direct.is_empty() {
        return direct;
    }
    // The route of the messages in flight is kept, so that this one cannot overtake them.
    let carrier = match there.iter().find_map(|outbox| Some((outbox, outbox.way_in_use()?))) {
        Some((outbox, Way::Carrier)) => Some(outbox),
        Some((_, Way::Direct)) => None,
        None => there.iter().find(|outbox| outbox.peer().takes_clients()),
    };
    carrier.map_or(direct, |carrier| vec![(carrier, Way::Carrier)])
}

/// Delivers messages in this datacenter. The result is the number of receivers of each.
pub(super) fn spread(peers: &Arc<Peers>, posts: Vec<Post>) -> impl Future<Output = Vec<u32>> + use<> {
    let by_distance = peers.by_distance();
    let now = Instant::now();
    join_all(posts.into_iter().map(|post| {
        let near = by_distance.near.iter().filter(|outbox| outbox.interest.lock().may_want_post(&post, now));
        let elsewhere =
            timeout_at(now + DIRECT_WAIT_MAX, count(&mut near.map(|outbox| (outbox, Way::Direct)), &post));
        let here = peers.subscriptions.deliver(post);
        async move { number(here + elsewhere.await.unwrap_or(0)) }
    }))
}
