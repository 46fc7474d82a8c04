//! Asks the witnesses for the time before expired values are dropped, so that one fast clock cannot destroy data.
//!
//! The clocks of a datacenter may be wrong together, so the witnesses are in another one, if there is one.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::{Answer, Request};

use crate::shared::peers::Peers;

const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Two witnesses are asked, so that a single slow clock does not delay expiry.
const WITNESSES: usize = 2;

/// The latest time that a witness reports; `None` if none replies. A server without peers trusts its own clock.
pub(crate) async fn time(peers: Rc<Peers>) -> Option<WallMs> {
    if peers.others().next().is_none() {
        // The latest possible time contradicts no expiry.
        return Some(WallMs::MAX);
    }
    let far: Vec<_> = peers.successors().filter(|&server| peers.is_far(server)).collect();
    let witnesses = if far.is_empty() { candidates(&peers) } else { far };
    let witnesses = witnesses.into_iter().filter(|server| peers.is_up(*server)).take(WITNESSES);
    join_all_local(witnesses.map(|server| time_of(&peers, server))).await.into_iter().flatten().max()
}

/// The possible witnesses, with those that are up first. They start after this server in the list, which spreads the
/// requests evenly. The servers of a machine share a clock, so if there are other machines, the result has one server
/// from each of those.
pub(crate) fn candidates(peers: &Peers) -> Vec<ServerIndex> {
    let mut servers = peers.by_liveness(&Vec::from_iter(peers.successors()));
    if !servers.iter().all(|&server| peers.shares_host(server)) {
        let mut hosts = BTreeSet::from([peers.name(peers.me).host()]);
        servers.retain(|&server| hosts.insert(peers.name(server).host()));
    }
    servers
}

/// Reads a peer's clock. Uses `Explain`, because its reply carries the clock in every release.
pub(crate) async fn time_of(peers: &Peers, server: ServerIndex) -> Option<WallMs> {
    let request = AdminRequest::Explain { ring: peers.ring.id(), key: Bytes::from_static(b"time") };
    let answer = peers.call(server, &Request::Admin(request), ANSWER_MAX).await?;
    if let Answer::Admin(AdminAnswer::Key(report)) = answer { Some(report.clock_ms) } else { None }
}
