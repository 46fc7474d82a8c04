//! Handles the requests of peers about views, revoked clients and GC counts. A disk's *GC count* is the number of
//! tombstone GC cycles that it took part in. Peers store it, so a disk with a lower count than they know was rolled
//! back.

use std::rc::Rc;

use dkvs_core::membership::paxos::Ballot;
use dkvs_core::membership::view::DiskId;
use dkvs_net::Responder;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::{ReplicaAnswer, Revoked};
use dkvs_proto::message::view::ViewReport;

use super::{Dispatcher, answer};

impl Dispatcher {
    pub(super) fn tell_view(self: &Rc<Self>, epoch: u64, name: String, reply: Responder) {
        self.later(reply, async move |dispatcher| dispatcher.membership.answer(epoch, &name).await);
    }

    pub(super) fn join(self: &Rc<Self>, view: Box<ViewReport>, reply: Responder) {
        self.later(reply, async move |dispatcher| {
            dispatcher.membership.join(&view).await.map_err(Refusal::from)
        });
    }

    pub(super) fn vote_on_view(
        self: &Rc<Self>,
        ballot: Ballot,
        view: Option<Box<ViewReport>>,
        reply: Responder,
    ) {
        self.later(reply, async move |dispatcher| dispatcher.membership.vote(ballot, view.as_deref()).await);
    }

    pub(super) fn exchange_revoked(self: &Rc<Self>, revoked: Revoked, reply: Responder) {
        self.later(reply, async move |dispatcher| dispatcher.membership.answer_revoked(revoked).await);
    }

    pub(super) fn count_gc_cycle(self: &Rc<Self>, reply: Responder) {
        if self.membership.is_count_frozen() {
            // The count must not rise until this disk is checked. A peer that stored the new count would report it, and
            // the disk would look rolled back.
            return answer(reply, Err(Refusal::Overloaded));
        }
        self.later(reply, async move |dispatcher| {
            let (disk, count) = dispatcher.membership.views.count().await?;
            Ok(ReplicaAnswer::Count { disk, count })
        });
    }

    pub(super) fn note_gc_counts(self: &Rc<Self>, counts: Vec<(DiskId, u64)>, reply: Responder) {
        self.later(reply, async move |dispatcher| {
            dispatcher.membership.views.note_counts(&counts).await?;
            Ok(ReplicaAnswer::Alive)
        });
    }

    pub(super) fn tell_gc_count(&self, disk: DiskId, reply: Responder) {
        answer(reply, Ok(ReplicaAnswer::Count { disk, count: self.membership.views.count_of(disk) }));
    }
}
