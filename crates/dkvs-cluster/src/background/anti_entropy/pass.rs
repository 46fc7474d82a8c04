//! One anti-entropy pass with a peer: decides which partitions to compare, which to skip, and how many to compare
//! concurrently.
//!
//! A *far* peer is in another datacenter, and passes with such peers [are
//! staggered](crate::shared::datacenters::stagger). A *distant* peer is far, or at least 20 ms away. Distant pairs keep
//! more messages in flight, as many as the send window of their network path allows.

use dkvs_core::merkle::{LEAF_LEVEL, Node, PartitionSet};
use dkvs_core::ring::position::{PARTITIONS, Partition};
use dkvs_proto::message::repair::Compare;
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, sleep};

use super::{AntiEntropyPass, CONFIRM_PAUSE, DISTANT_AT_ONCE, Halt, partition_of};
use crate::shared::datacenters::stagger::Extent;

/// Nearby differing partitions are compared together, as a *range* of at most this many.
const RANGE_LEN_MAX: usize = 256;
const RANGES_AT_ONCE: usize = 4;

/// Each range costs a round trip and a sync, which is more than the digests of this many keys. So a range bridges a gap
/// of equal partitions that holds about that many, or has up to `GAP_MIN` partitions.
const GAP_KEYS: u64 = 64;
const GAP_MIN: u64 = 8;

/// Writes in flight may always explain this many differing partitions.
const IN_FLIGHT_MIN: u64 = 512;

pub(super) enum PassEnd {
    /// The root hashes match.
    Agreed,
    /// This many records were transferred. The next pass verifies the result.
    Repaired(u64),
    /// The pass has to be repeated: one side is still building its Merkle tree or is busy with a third server, or a
    /// far pair may not compare all its partitions yet.
    Later,
}

impl AntiEntropyPass<'_> {
    pub(super) async fn run(&self) -> Result<PassEnd, Halt> {
        if self.is_being_filled() {
            return Ok(PassEnd::Later);
        }
        // In a large cluster, even the root hashes are compared with one peer at a time.
        let first = if self.owners.peers.is_large() { Some(self.exchange_lock.lock().await) } else { None };
        // Pace only after taking the lock, so that pings never queue behind one waiting pass per peer.
        self.owners.peers.pace(self.server).await;
        let moved_before = self.pair.moved.get();
        if self.differing(0, &[Node::ROOT]).await?.is_empty() {
            self.pair.agreed();
            return Ok(PassEnd::Agreed);
        }
        let mut extent = self.extent().await?;
        if matches!(extent, Extent::Nothing) {
            return Ok(PassEnd::Later);
        }
        let _only_one = if let Some(held) = first { held } else { self.exchange_lock.lock().await };
        if matches!(extent, Extent::All) {
            // Check again, because the pass that held the lock before may have begun to move records.
            extent = self.extent().await?;
        }
        let exchanged = match extent {
            Extent::Nothing => return Ok(PassEnd::Later),
            // A far pair begins with the partitions of which each server is the first owner in its datacenter.
            Extent::Led(led) => {
                self.exchange_all(&led).await?;
                self.stagger.has_led.set(true);
                return Ok(PassEnd::Later);
            }
            Extent::All => self.exchange_all(&self.pair.shared).await,
        };
        // Always release the peer. If this message is lost, the peer times out.
        let _ = self.ask(Compare::Done).await;
        match exchanged {
            Ok(()) => Ok(PassEnd::Repaired(self.pair.moved.get() - moved_before)),
            Err(Halt::Busy | Halt::NotBuilt) => Ok(PassEnd::Later),
            Err(halt) => Err(halt),
        }
    }

    /// Which of the shared partitions may be compared now. Only a far pair has to wait, or to begin with a part.
    async fn extent(&self) -> Result<Extent, Halt> {
        Ok(if self.pair.is_far {
            self.stagger.extent(&self.owners.peers, self.server).await?
        } else {
            Extent::All
        })
    }

    /// Reports to the lag tracker of `datacenter` that the peer has everything that this server had when the pass
    /// `began`. Does nothing if the pass skipped a record.
    pub(super) fn note_compared(&self, datacenter: &str, began: Instant) {
        let peers = &self.owners.peers;
        let there = peers.others().filter(|&other| !peers.ring.is_far(other, self.server));
        let all: Vec<_> = there.map(|other| &self.anti_entropy.with(other).shared).collect();
        if !self.has_left_out.get() {
            self.owners.lags.compared(datacenter, began, &self.pair.shared, &all);
        }
    }

    /// The number of this server's records, and of the partitions that it owns.
    fn keys_and_partitions(&self) -> (u64, u64) {
        let ring = &self.owners.peers.ring;
        let totals = self.owners.replica.totals_of(self.kind);
        (totals.keys + totals.tombstones, (PARTITIONS * ring.copies() / ring.servers().len()) as u64)
    }

    /// The longest gap of equal partitions that one range may bridge.
    fn gap_max(&self) -> u16 {
        let (keys, partitions) = self.keys_and_partitions();
        u16::try_from(GAP_MIN.max(GAP_KEYS * partitions / (keys + 1))).unwrap_or(u16::MAX)
    }

    /// Whether writes in flight may explain a difference. They cannot if most of the partitions with keys differ.
    fn may_be_in_flight(&self, differing: &[Node], within: &PartitionSet) -> bool {
        let (keys, partitions) = self.keys_and_partitions();
        let with_keys = within.len() as u64 * keys.min(partitions) / partitions.max(1);
        differing.len() as u64 <= IN_FLIGHT_MIN.max(with_keys / 2).min(within.len() as u64 / 2)
    }

    /// Repairs the differences within some of the shared partitions.
    async fn exchange_all(&self, within: &PartitionSet) -> Result<(), Halt> {
        let mut differing = if within.is_empty() { Vec::new() } else { self.descend(within).await? };
        differing.retain(|leaf| !self.skip_if_resting(partition_of(leaf)));
        if differing.is_empty() {
            return Ok(());
        }
        // Recheck after a pause, to rule out writes in flight.
        if self.may_be_in_flight(&differing, within) || self.pair.is_far {
            sleep(CONFIRM_PAUSE / if self.pair.is_far { 1 } else { self.owners.peers.intervals_per_lap() })
                .await;
            differing = self.differing(LEAF_LEVEL, &differing).await?;
        }
        self.pair.differing.set(differing.len());
        let gap_max = self.gap_max();
        // The peer supplied `differing`, so it may be unsorted, and the subtraction is checked.
        let is_same_range = |a: &Node, b: &Node| {
            let gap = b.digits().checked_sub(a.digits());
            gap.is_some_and(|gap| gap <= gap_max)
                && (a.digits()..=b.digits()).all(|it| within.contains(Partition::new(it)))
        };
        let ranges = differing.chunk_by(is_same_range).flat_map(|range| range.chunks(RANGE_LEN_MAX));
        let compared = ranges.map(|range| async move {
            self.compare_keys(range).await?;
            self.pair.differing.set(self.pair.differing.get().saturating_sub(range.len()));
            Ok(())
        });
        let at_once = if self.is_distant() { DISTANT_AT_ONCE } else { RANGES_AT_ONCE };
        self.exchanges.finish(stream::iter(compared).buffer_unordered(at_once)).await
    }
}
