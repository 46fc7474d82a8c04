//! The caller's end of a [link](crate::link): a task that sends the requests of calls in flight, and delivers their
//! answers.

mod local;
mod tcp;

use std::task::Context;

use bytes::Bytes;
use dkvs_proto::frame::Kind;
use tokio::time::Instant;

use super::Body;
use super::call::Woken;
use super::in_flight::{Peers, store_waker};
use super::link_state::LinkId;
use super::peer::Peer;
use crate::link::local::{Reply, Said};

/// A request that is being sent on a link.
struct Leaving {
    kind: Kind,
    id: u64,
    /// When its lease ends.
    until: Instant,
    is_short_only: bool,
    body: Body,
}

/// The link is closed.
struct Gone;

impl Peers {
    /// The peer at the other end of a link, or `Gone` if the link is closed.
    fn linked(&mut self, LinkId { to, number }: LinkId) -> Result<(&mut Peer, &mut Woken), Gone> {
        let is_it = |peer: &&mut Peer| peer.link.link.as_ref().is_some_and(|link| link.number == number);
        Ok((self.peers.get_mut(&to).filter(is_it).ok_or(Gone)?, &mut self.woken))
    }

    /// The requests of the next *record*, a batch that is sent together. It is empty for a ping. `None` if the task
    /// cannot send, or has nothing to send. Registers the task to be woken at the next change.
    fn next_record(
        &mut self,
        id: LinkId,
        can_send: bool,
        cx: &Context<'_>,
    ) -> Result<Option<Vec<Leaving>>, Gone> {
        let (Peer { link, calls, .. }, woken) = self.linked(id)?;
        let link = link.link.as_mut().ok_or(Gone)?;
        store_waker(&mut link.task, cx.waker(), woken);
        if !can_send {
            return Ok(None);
        }
        if std::mem::take(&mut link.wants_ping) {
            return Ok(Some(Vec::new()));
        }
        let mut leaving = Vec::new();
        while leaving.is_empty() && !link.queue.is_empty() {
            link.queue.take_record(|id| {
                if let Some(call) = calls.get_mut(&id).filter(|call| call.is_waiting()) {
                    call.times_sent += 1;
                    let kind = call.kind;
                    let until = call.next_lease();
                    let body = call.body.clone();
                    leaving.push(Leaving { kind, id, until, is_short_only: call.is_short_only, body });
                }
            });
        }
        Ok(Some(leaving).filter(|leaving| !leaving.is_empty()))
    }

    /// Handles the replies that have arrived on a link. `is_whole` says whether a record was completed.
    fn heard_on_link(&mut self, id: LinkId, replies: Vec<Reply>, is_whole: bool) -> Result<(), Gone> {
        let (peer, woken) = self.linked(id)?;
        let now = Instant::now();
        if let Some(link) = &mut peer.link.link {
            link.is_open = link.is_open || is_whole;
            link.unanswered_since = None;
        }
        for Reply { id, is_busy, said } in replies {
            if is_busy {
                peer.heard(now, id, Said::Encoded(Kind::Busy, Bytes::new()), true, woken);
            }
            peer.heard(now, id, said, true, woken);
        }
        Ok(())
    }

    /// Keeps new calls off a link. Returns the id of the last call that may use it.
    fn retire(&mut self, id: LinkId) -> Result<Option<u64>, Gone> {
        let (peer, _) = self.linked(id)?;
        if let Some(link) = &mut peer.link.link {
            link.is_retired = true;
        }
        Ok(peer.calls.keys().next_back().copied())
    }

    fn link_ended(&mut self, id: LinkId) {
        if let Ok((peer, woken)) = self.linked(id) {
            peer.close_link(Instant::now(), woken);
        }
    }
}
