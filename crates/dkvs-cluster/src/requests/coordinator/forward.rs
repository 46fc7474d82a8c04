//! Forwards a put to an owner of its key, when this server is not one.
//!
//! The put goes to the first owner that responds. It fails over to the next owner only when the first can no longer
//! start it. Otherwise the put could run twice, the second time after newer writes.

use dkvs_core::quorum::Answer as Part;
use dkvs_core::quorum::route::{End, Route, RouteReply};
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{CallError, CallOptions, Lease};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, OwnerAnswer, Put};
use dkvs_proto::message::{Answer, Refusal, Request};
use tokio::time::Instant;

use super::timer::Times;
use super::{Coordinator, quorum_missed};
use crate::shared::millis::ms_u32;
use crate::shared::peers::no_answer;

/// The outcome of a put that no owner coordinated.
pub(super) struct NotCoordinated {
    pub(super) failure: Failure,
    pub(super) end: End,
}

impl Coordinator {
    /// Forwards a put, trying the owners that are up first. A sloppy put skips the owners that are down.
    pub(super) async fn forward(
        &self,
        put: &Put,
        scoped: Scoped,
        w: u16,
        owners: &[ServerIndex],
        times: Times,
        lease: &Lease,
    ) -> Result<ClientAnswer, NotCoordinated> {
        // A put is forwarded at most once, so that it cannot circle among servers.
        if put.forwarded {
            return Err(NotCoordinated { failure: Failure::Refused(Refusal::NotOwner), end: End::NotDone });
        }
        let peers = &self.owners.peers;
        let silence = Some(times.impatient - times.start);
        let mut owners = owners.to_vec();
        owners.sort_by_key(|&owner| peers.is_far(owner));
        let mut candidates = peers.by_liveness(&owners);
        candidates.retain(|&owner| !put.sloppy || peers.is_up(owner));
        let last = candidates.last().copied();
        let mut route = Route::new(candidates, true);
        let mut tried: Vec<(ServerIndex, OwnerAnswer)> = Vec::new();
        while let Some(owner) = route.next_server() {
            let left = times.deadline.regular.saturating_duration_since(Instant::now());
            let timeout_ms = ms_u32(left);
            let request = ClientRequest::Put(Put { timeout_ms, forwarded: true, ..put.clone() }, scoped);
            let within = Some(lease.clone());
            let options = CallOptions { silence, within, ..CallOptions::until(times.deadline.regular) };
            let began = peers.now();
            peers.expect_answer(owner, began);
            let answered = match peers.addresses.current(owner) {
                Ok(to) => {
                    peers
                        .endpoint
                        .ask(to, &Request::Client(request), options)
                        .with_failover(Some(owner) != last)
                        .await
                }
                Err(error) => Err(CallError::NoAddress(error)),
            };
            if answered.is_ok() {
                // Only a reply is reported to the failure detector. A timeout is not, because a live owner may be
                // waiting for the other owners.
                peers.note_answer(owner, began);
            }
            let maybe_done_before = answered.as_ref().is_ok_and(|answered| answered.maybe_done_before);
            let answer = answered.map(|answered| answered.answer);
            let (reply, part) = match &answer {
                Ok(Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal)))) => {
                    (RouteReply::Refused, OwnerAnswer::Refused(refusal.clone()))
                }
                Ok(Answer::Client(ClientAnswer::Put(_) | ClientAnswer::Failed(Failure::Quorum(_)))) => {
                    (RouteReply::Coordinated, OwnerAnswer::Ok)
                }
                Ok(_) => (RouteReply::Nonsense, OwnerAnswer::TimedOut),
                Err(error) => {
                    let maybe_done = !error.nothing_was_done();
                    let may_begin = error.may_begin_later();
                    (RouteReply::Unanswered { maybe_done, may_begin }, no_answer(error))
                }
            };
            let is_final = route.heard(reply, maybe_done_before);
            if is_final && let Ok(Answer::Client(answer)) = answer {
                return Ok(answer);
            }
            tried.push((owner, part));
        }
        let parts = tried.iter().map(|(owner, part)| (*owner, Part::Failed(part)));
        Err(NotCoordinated { failure: quorum_missed(w, parts, Vec::new(), times), end: route.end() })
    }
}
