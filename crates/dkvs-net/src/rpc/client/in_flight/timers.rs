//! The timers of the calls in flight: lateness for hedging, retransmissions and timeouts.

use std::time::Duration;

use rand::RngExt;
use tokio::time::Instant;

use super::{LATE_MAX, Peers};
use crate::rpc::client::call::{End, Lane};
use crate::rpc::client::lateness::LATENESS_INTERVAL;
use crate::seal::channels::Channels;
use crate::udp::outbox::{Outbox, Pushed};

/// A link is closed if a ping is unanswered for this many times `retransmit_max`, or for twice as many round trips if
/// that is longer. TCP needs a few round trips to recover each lost packet.
const LINK_PAUSES_UNHEARD_MAX: u32 = 4;

impl Peers {
    /// Wakes the callers whose answers are [late](crate::rpc::client::lateness). Returns when to call this again, if
    /// that is sooner than [`Peers::check_timers`].
    pub(crate) fn check_lateness(&mut self, now: Instant) -> Option<Instant> {
        for (to, id) in self.lateness.take_due(now) {
            if let Some(call) = self.peers.get_mut(&to).and_then(|peer| peer.calls.get_mut(&id)) {
                call.note_late(&mut self.woken);
            }
        }
        if self.lateness.wants_checks(now) { Some(now + LATENESS_INTERVAL) } else { None }
    }

    /// Retransmits the requests that are due, and times out calls. Returns the number of retransmissions.
    pub(crate) fn check_timers(&mut self, now: Instant, channels: &Channels, outbox: &mut Outbox) -> u64 {
        let Self {
            peers, jitter, retransmit_min, retransmit_max, round_trips, woken, longest_silence, ..
        } = self;
        let mut repeated = 0;
        *longest_silence = Duration::ZERO;
        for (&to, peer) in peers {
            peer.silence = peer.unheard.map_or(Duration::ZERO, |since| now - since);
            *longest_silence = peer.silence.max(*longest_silence);
            let unheard_max = (peer.distance() * 2).max(*retransmit_max) * LINK_PAUSES_UNHEARD_MAX;
            if peer.link.unanswered_since().is_some_and(|since| now - since >= unheard_max) {
                peer.close_link(now, woken);
            }
            if peer.calls.is_empty() {
                continue;
            }
            let before = repeated;
            let channel = channels.info(to, now);
            let mut has_probed = false;
            let mut shortest_call = Duration::MAX;
            // Retransmissions add to a busy server's backlog, so they are delayed. Once the server has acknowledged a
            // request, they are not delayed, because they then extend its lease.
            let delay = if peer.is_busy(now) { *retransmit_max / 2 } else { Duration::ZERO };
            for (&id, call) in &mut peer.calls {
                if !call.is_waiting() {
                    continue;
                }
                call.allow_for_stall(now, *retransmit_max / 2 + LATE_MAX);
                if let Some(heard_at) = peer.heard_at {
                    call.allow_for_backlog(heard_at);
                }
                if now >= call.deadline {
                    call.end(End::TimedOut(now - call.began), woken);
                } else if now >= call.silent_at && !call.sign_of_life {
                    call.end(End::Silent(now - call.began), woken);
                } else if call.sign_of_life && call.failover_after.is_some_and(|max| peer.silence >= max) {
                    call.end(End::Silent(peer.silence), woken);
                } else if call.is_due(now, delay) {
                    shortest_call = shortest_call.min(call.deadline - call.began);
                    call.note_late(woken);
                    call.retransmit_interval = (call.retransmit_interval * 2).min(*retransmit_max);
                    call.repeat_at = now + call.retransmit_interval.mul_f64(jitter.random_range(0.75..1.25));
                    repeated += u64::from(call.times_sent > 0 && call.lane != Lane::Link);
                    has_probed |= call.lane == Lane::Link;
                    if std::mem::take(&mut call.has_expired) {
                        peer.link.push(id, call.body.len(), woken);
                    }
                    if call.send(now, to, id, channel, peer.link.is_open(), outbox) == Some(Pushed::TooLong) {
                        call.end(End::TooLong, woken);
                    }
                }
            }
            // An answer on the link is overdue, so check that the link still works.
            if has_probed {
                peer.link.ping(now, woken);
            }
            if repeated > before || has_probed {
                let timeout = peer.timeout(round_trips, now).clamp(*retransmit_min, *retransmit_max);
                peer.note_sent(now, to, timeout, *retransmit_min, shortest_call, outbox);
            }
        }
        repeated
    }
}
