//! Calls that have a TCP connection of their own. Datagrams still probe their server, and renew their leases.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::{LATE_MAX, Peers};
use crate::rpc::client::call::Lane;
use crate::seal::channels::Channels;
use crate::udp::outbox::Outbox;

impl Peers {
    /// Probes the server for a call that is on TCP, and returns how long the server has been silent, less a round trip.
    /// The probe is the call's *announcement*, a datagram with its id and no body, which a server answers at once. All
    /// calls to a server share one probe per `interval`.
    pub(crate) fn probe(
        &mut self,
        to: SocketAddr,
        id: u64,
        interval: Duration,
        channels: &Channels,
        outbox: &mut Outbox,
    ) -> Duration {
        let now = Instant::now();
        let Some(peer) = self.peers.get_mut(&to) else { return Duration::ZERO };
        let is_due = peer.probed.is_none_or(|probed| now - probed >= interval);
        if let Some(call) = peer.calls.get_mut(&id)
            && is_due
        {
            call.lane = Lane::Announced;
            call.send(now, to, id, channels.info(to, now), false, outbox);
            peer.probed = Some(now);
            peer.unheard.get_or_insert(now);
        }
        peer.silence.saturating_sub(peer.distance())
    }

    /// Renews the lease of a call on TCP whose deadline can be extended, if a renewal is due. The server's reply
    /// extends the call's deadline. Returns when to call this again, or `None` once the deadline has passed.
    pub(crate) fn renew(
        &mut self,
        to: SocketAddr,
        id: u64,
        channels: &Channels,
        outbox: &mut Outbox,
    ) -> Option<Instant> {
        let now = Instant::now();
        let peer = self.peers.get_mut(&to)?;
        let call = peer.calls.get_mut(&id)?;
        call.allow_for_stall(now, LATE_MAX);
        if now >= call.deadline {
            return None;
        }
        if now >= call.repeat_at {
            call.retransmit_interval = (call.retransmit_interval * 2).min(self.retransmit_max);
            call.lane = Lane::Announced;
            call.repeat_at = now + call.retransmit_interval;
            call.send(now, to, id, channels.info(to, now), false, outbox);
            peer.unheard.get_or_insert(now);
        }
        Some(call.repeat_at.min(call.deadline))
    }

    /// Notes that a call now has a connection of its own. Returns the call's deadline.
    pub(crate) fn take_stream(&mut self, to: SocketAddr, id: u64) -> Option<Instant> {
        let call = self.peers.get_mut(&to)?.calls.get_mut(&id)?;
        call.is_on_stream = true;
        Some(call.deadline)
    }
}
