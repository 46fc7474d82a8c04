//! Notices the losses that end with another front end, which keeps its gaps only in memory.
//!
//! A front end acknowledges a message that it has not delivered only once a request has gone unanswered. So this one
//! *doubts* another after a silence between the two, or after its own pause. The doubt ends when the other says that it
//! has no gaps. If it has ended before that, nobody knows the channels, and all subscribers here are disconnected.

use std::sync::Weak;
use std::time::Duration;

use dkvs::Client;
use dkvs_proto::message::channels::ChannelAsk;
use dkvs_proto::message::front_end::FrontEndAnswer;
use tokio::time::Instant;

use super::{Outbox, Reach};
use crate::peers::{FAREWELL_MAX, Peers};

/// Whether the other front end may have lost messages of which it has not told.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trust {
    /// None is known to run. One that has just said farewell may still answer probes, so those count only from this
    /// time on.
    Absent {
        until: Instant,
    },
    Whole,
    Doubted {
        since: Instant,
    },
}

impl Outbox {
    /// Records that the other front end's requests may have gone unanswered from this time on.
    pub(in crate::peers) fn doubt(&self, since: Instant) {
        self.change(Trust::Whole, Trust::Doubted { since });
    }

    pub(in crate::peers) fn note_farewell(&self) {
        self.state.lock().trust = Trust::Absent { until: Instant::now() + 2 * FAREWELL_MAX };
    }

    /// Records that the other front end has ended, `age` ago at the latest.
    pub(in crate::peers) fn note_end(&self, peers: &Peers, age: Duration) {
        let before = std::mem::replace(&mut self.state.lock().trust, Trust::Absent { until: Instant::now() });
        if matches!(before, Trust::Doubted { .. }) {
            peers.subscriptions.disconnect(|_, _, subscription| subscription.since.elapsed() >= age);
        }
    }

    /// Follows the result of a probe that `began` at this time, before the outbox records it.
    pub(super) async fn follow_probe(
        &self,
        cluster: &Client,
        peers: &Weak<Peers>,
        reach: Reach,
        began: Instant,
    ) -> Option<()> {
        // A server that is killed fails a request too. The probe after that finds its port closed.
        let is_silence = !self.peer().is_up() && began.elapsed() >= cluster.timeout() / 2;
        let trust = self.state.lock().trust;
        match (reach, trust) {
            (Reach::Stopped, _) => self.note_end(&*peers.upgrade()?, Duration::ZERO),
            (Reach::Silent, _) if is_silence => self.doubt(began),
            (Reach::Fit, Trust::Absent { until }) if Instant::now() >= until => {
                self.change(trust, Trust::Whole);
            }
            (Reach::Fit | Reach::Unfit, Trust::Doubted { since }) => {
                self.ask_standing(cluster, peers, since).await?;
            }
            (Reach::Fit | Reach::Unfit | Reach::Silent, _) => {}
        }
        Some(())
    }

    async fn ask_standing(&self, cluster: &Client, peers: &Weak<Peers>, since: Instant) -> Option<()> {
        let peers = peers.upgrade()?;
        let doubted = Trust::Doubted { since };
        if peers.subscriptions.is_empty() {
            self.change(doubted, Trust::Whole);
            return Some(());
        }
        let ask = peers.in_protocol(ChannelAsk::Standing(peers.own_name().await.ok()?));
        let doubt_age = since.elapsed();
        let answer = cluster.driver().ask_front_end(&self.server, ask).await?;
        if let FrontEndAnswer::Standing(standing) = answer {
            let age = Duration::from_millis(standing.age_ms);
            if age < doubt_age {
                self.note_end(&peers, age);
            } else if !standing.has_gaps {
                self.change(doubted, Trust::Whole);
            }
        } else if answer == FrontEndAnswer::Absent {
            self.note_end(&peers, Duration::ZERO);
        } else {
            // An older front end cannot tell.
            self.change(doubted, Trust::Whole);
        }
        Some(())
    }

    /// Changes the trust, unless it is no longer `from`.
    fn change(&self, from: Trust, to: Trust) {
        let trust = &mut self.state.lock().trust;
        if *trust == from {
            *trust = to;
        }
    }
}
