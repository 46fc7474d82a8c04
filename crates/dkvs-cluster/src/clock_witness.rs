//! Asks other servers for the time, so that one wrong clock drops no value.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{CallOptions, Socket};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::{Answer, Request};
use futures::future::join_all;
use tokio::time::Instant;

use crate::peers::Peers;

/// How long a server may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// With two, one clock that is behind delays nothing.
const WITNESSES: usize = 2;

/// The latest time that another server's clock shows; `None` if none answers. A server that is alone on its ring has
/// only its own clock to go by, so any time is confirmed.
pub(crate) async fn time<S: Socket>(peers: Rc<Peers<S>>) -> Option<WallMs> {
    if peers.others().next().is_none() {
        return Some(WallMs::MAX);
    }
    let witnesses = peers.others().filter(|server| peers.is_up(*server)).take(WITNESSES);
    join_all(witnesses.map(|server| time_of(&peers, server))).await.into_iter().flatten().max()
}

/// Servers of every release tell their time when they explain a key.
async fn time_of<S: Socket>(peers: &Peers<S>, server: ServerIndex) -> Option<WallMs> {
    let address = peers.addresses.current(server).ok()?;
    let request = AdminRequest::Explain { ring: peers.ring.id(), key: Bytes::from_static(b"time") };
    let options = CallOptions::until(Instant::now() + ANSWER_MAX);
    match peers.endpoint.call(address, &Request::Admin(request), options).await {
        Ok(Answer::Admin(AdminAnswer::Key(report))) => Some(report.clock_ms),
        Ok(_) | Err(_) => None,
    }
}
