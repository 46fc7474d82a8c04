//! Staggers the passes of anti-entropy between two datacenters, so that a record crosses about once.
//!
//! With three owners on each side, nine pairs find the same difference, and hints may be on their way too. So a pair
//! waits until both its servers have been *quiet* for a while: not [catching up](crate::shared::peers::far), which is
//! moving many records by hints or anti-entropy.
//!
//! ```text
//!   quiet for   0 s ──────────── 2 s ─────────────────────────── 6 s ──────────────
//!               hints, and the   the first owners of each side   every pair compares
//!               own datacenter   compare their partitions        all that it shares
//! ```
//! Records that cross the link are passed on to the other owners there, so little is left for the last phase. Only that
//! phase counts as a complete pass, and in a small cluster it waits for all servers to be quiet. A new datacenter has
//! nothing to wait for, so its first owners begin at once.

use std::cell::Cell;
use std::time::Duration;

use dkvs_core::merkle::PartitionSet;
use dkvs_core::ring::placement::{is_in_new_datacenter, led_partitions};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use tokio::time::Instant;

use crate::shared::peers::{Peers, another_question};

const LEAD_AFTER: Duration = Duration::from_secs(2);

/// The quiet time after which every pair compares. The gap after `LEAD_AFTER` lets the first owners find their
/// differences.
pub(crate) const ALL_AFTER: Duration = Duration::from_secs(6);

const ANSWER_MAX: Duration = Duration::from_secs(1);

/// What a pair of servers in different datacenters may compare now.
pub(crate) enum Extent {
    Nothing,
    /// Only the *led* partitions, of which the two servers are the first owners in their datacenters.
    Led(PartitionSet),
    All,
}

/// One pair's progress through these phases.
#[derive(Default)]
pub(crate) struct Stagger {
    /// Whether the led partitions were compared since the last complete pass.
    pub(crate) has_led: Cell<bool>,
    /// Whether the pair waits for nobody, because the keys of this server count in no read until it is repaired.
    pub(crate) is_urgent: bool,
}

impl Stagger {
    pub(crate) async fn extent(&self, peers: &Peers, far: ServerIndex) -> Result<Extent, OwnerAnswer> {
        if self.is_urgent {
            return Ok(Extent::All);
        }
        let ring = &peers.ring;
        let me = peers.me;
        // Only one server of a pair compares the led partitions, and only once between two complete passes.
        let may_lead = me < far && !self.has_led.get();
        if may_lead && (is_in_new_datacenter(ring, me) || is_in_new_datacenter(ring, far)) {
            return Ok(Extent::Led(led_partitions(ring, me, far)));
        }
        let ours = peers.far.quiet_for().min(peers.unchanged_for(far));
        if ours < if may_lead { LEAD_AFTER } else { ALL_AFTER } {
            return Ok(Extent::Nothing);
        }
        let pair = ours.min(quiet_for(peers, far).await?);
        // Other pairs may still be moving the same records. In a large cluster, few of them share any.
        let mut all = pair;
        if pair >= ALL_AFTER && !peers.is_large() {
            let others = peers.others().filter(|&other| other != far && peers.is_up(other));
            let theirs = join_all_local(others.map(|other| quiet_for(peers, other))).await;
            all = theirs.into_iter().flatten().fold(pair, Duration::min);
        }
        Ok(if all >= ALL_AFTER {
            Extent::All
        } else if pair >= LEAD_AFTER && may_lead {
            Extent::Led(led_partitions(ring, me, far))
        } else {
            Extent::Nothing
        })
    }
}

/// How long ago another server was catching up.
async fn quiet_for(peers: &Peers, server: ServerIndex) -> Result<Duration, OwnerAnswer> {
    let answer = peers.ask(server, Ask::Quiet, Instant::now() + ANSWER_MAX).await?;
    let ReplicaAnswer::Quiet(ms) = answer else { return Err(another_question()) };
    Ok(Duration::from_millis(ms.into()))
}
