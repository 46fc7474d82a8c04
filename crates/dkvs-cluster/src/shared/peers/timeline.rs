//! Detects that this server's machine was reverted to a snapshot while it ran.
//!
//! Such a process has no startup, and nothing on its machine tells it. It continues with its old incarnation, so it
//! gives new values the dots of lost ones, and the other owners would drop them as known. Only its peers know better.
//! Their clocks have gone on, and they have stored a higher vote counter than this disk has:
//!
//! ```text
//!   a peer answers ──> is its clock where we expect it? ──yes──> the answer counts
//!                          │ no: a revert, a pause, or the peer's restart
//!                          v
//!                      does it know a higher counter? ──no───> the answer counts
//!                          │ yes
//!                          v
//!                      the disk is retired, and the server serves nobody
//! ```
//! So no put is acknowledged on the word of a peer that has seen the lost time. The disk cannot be repaired, because it
//! may already hold a reused dot, and its digest would not differ from that of the lost value.
//!
//! Not detected: a snapshot that is only a few seconds old, whose counter the peers have not seen rise.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::RegisterAsk;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_replica::Replica;
use dkvs_replica::membership::Views;
use tokio::time::Instant;

use super::latch::Latch;
use super::{Peers, another_question};
use crate::shared::deadline::CallDeadline;

/// A peer's clock may be this far from where it is expected. Estimates of it vary with the delay of handshakes.
const CLOCK_ERROR_MAX: Duration = Duration::from_millis(500);

/// A hypervisor may move the clock of a reverted machine forward to the present. Then only the long silence of the
/// neighbors shows. This is its length in ping intervals.
const SILENT_PINGS_MAX: u32 = 5;

/// A contact is fresh for this many ping intervals.
const FRESH_PINGS_MAX: u32 = 2;

/// What the check needs of the server. Clones share it.
#[derive(Clone)]
pub(crate) struct Timeline {
    replica: Rc<Replica>,
    views: Rc<Views>,
    /// Set once a peer has proved a revert.
    pub(crate) reverted: Latch,
}

/// The last answer of a peer that has counted.
#[derive(Clone, Copy)]
pub(super) struct Contact {
    at: Instant,
    /// The peer's clock at that time.
    clock: Duration,
}

pub(super) type LastContact = Cell<Option<Contact>>;

impl Timeline {
    pub(crate) fn new(replica: Rc<Replica>, views: Rc<Views>) -> Self {
        Self { replica, views, reverted: Latch::default() }
    }
}

impl Peers {
    /// Decides whether the answer that a peer has just sent counts. Usually that takes no call.
    ///
    /// The peer has executed the request either way. So an answer that does not count is a timeout, never a refusal.
    pub(super) async fn check_timeline(
        &self,
        peer: ServerIndex,
        address: SocketAddr,
        deadline: CallDeadline,
    ) -> Result<(), OwnerAnswer> {
        let last = &self.work(peer).last_contact;
        let clock = self.endpoint.clock_of(address).map(Duration::from_micros);
        let contact = clock.map(|clock| Contact { at: Instant::now(), clock });
        if last.get().zip(contact).is_none_or(|(last, contact)| self.has_gap(peer, last, contact)) {
            Box::pin(self.ask_witness(peer, deadline)).await.map_err(|_| OwnerAnswer::TimedOut)?;
        }
        if self.timeline.reverted.is_set() {
            return Err(OwnerAnswer::TimedOut);
        }
        last.set(contact);
        Ok(())
    }

    /// Whether an answer of some peer has counted just now.
    pub(crate) fn has_fresh_contact(&self) -> bool {
        let mut contacts = self.others().filter_map(|peer| self.work(peer).last_contact.get());
        contacts.any(|contact| contact.at.elapsed() <= self.ping_interval * FRESH_PINGS_MAX)
    }

    /// Whether time may have passed between two contacts that this process has not lived through.
    fn has_gap(&self, peer: ServerIndex, last: Contact, contact: Contact) -> bool {
        let elapsed = contact.at - last.at;
        contact.clock.abs_diff(last.clock + elapsed) > CLOCK_ERROR_MAX
            || self.is_neighbor(peer) && elapsed > self.ping_interval * SILENT_PINGS_MAX
    }

    /// Retires the disk if the peer knows a higher vote counter, although it has confirmed the disk to this process.
    /// A peer that has yet to confirm it is asked by the check after the start.
    async fn ask_witness(&self, peer: ServerIndex, deadline: CallDeadline) -> Result<(), OwnerAnswer> {
        let Timeline { replica, views, reverted } = &self.timeline;
        let witness = views.view().disks.get(self.name(peer)).copied();
        let Some((witness, disk)) = witness.zip(views.known_disk()) else { return Ok(()) };
        if !self.ring.features().has_met() || !replica.is_confirmed_by(witness) {
            return Ok(());
        }
        let answer = self.ask(peer, Ask::Register(RegisterAsk::CountOf(disk)), deadline).await?;
        let ReplicaAnswer::Count { count, .. } = answer else { return Err(another_question()) };
        if count > replica.vote_counter_due() && !reverted.is_set() {
            reverted.set();
            if let Err(error) = views.retire_disk() {
                tracing::error!(%error, "cannot store that this disk must not serve again: empty it before a restart");
            }
        }
        Ok(())
    }
}
