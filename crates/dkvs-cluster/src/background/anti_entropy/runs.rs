//! Fills a peer in bulk: where it lacks most keys, it gets all records in their order on the disk.
//!
//! ```text
//!   compare a page of digests ──the peer lacks most──> push a run that begins with that page ──> compare the next page
//! ```
//! A run is ten pages of short records, so it saves most comparisons, and all point reads. Each comparison checks the
//! guess again, which bounds what is sent in vain. Keys that only the peer has are left to the next round.
//!
//! Only near peers get runs. To a distant one, bytes cost more than reads.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::DigestedEntry;
use dkvs_replica::key_at;

use super::transfer::Differences;
use super::{AntiEntropyRound, Halt};
use crate::shared::peers::Transfer;

/// A server counts as being filled for this long after a run has arrived.
const FILLING_STAYS: Duration = Duration::from_secs(2);

/// How far runs have come.
pub(super) enum Pushed {
    /// The page has to be repaired key by key.
    Nothing,
    /// The peer has all records up to this storage key.
    Until(Bytes),
    /// It has all records of the range.
    All,
}

impl AntiEntropyRound<'_> {
    /// Whether another server pushes runs to this one. A round of its own would only fetch the same records again.
    pub(super) fn is_being_filled(&self) -> bool {
        self.owners.peers.run_arrived_at.get().is_some_and(|at| at.elapsed() < FILLING_STAYS)
    }

    /// Pushes runs over a page if the peer lacks three quarters of it. The page begins `after` a storage key, and was
    /// compared up to `last`, or to the end of partition `until` if that is empty.
    pub(super) async fn push_runs(
        &self,
        page: &Differences<'_>,
        mut after: Bytes,
        last: &Bytes,
        until: Partition,
    ) -> Result<Pushed, Halt> {
        let lacked = page.here.difference(&page.at_peer).count();
        if self.is_distant() || lacked == 0 || 4 * lacked < 3 * page.held.len() {
            return Ok(Pushed::Nothing);
        }
        let at_peer = digests_at_peer(page, last);
        loop {
            let len = self.owners.peers.window(self.server).message_len();
            let Some(mut run) = self.owners.replica.run_after(after, until, len).await? else {
                return Ok(Pushed::Nothing);
            };
            run.entries.retain(|entry| entry.digest.is_none_or(|digest| !at_peer.contains(&digest)));
            if !run.entries.is_empty() && self.patiently(|| self.push_run(&run.entries)).await?.is_none() {
                return Ok(Pushed::Nothing);
            }
            match run.end {
                None => return Ok(Pushed::All),
                Some(end) if !last.is_empty() && end >= last => return Ok(Pushed::Until(end)),
                Some(end) => after = end,
            }
        }
    }

    async fn push_run(&self, entries: &[DigestedEntry]) -> Result<(), OwnerAnswer> {
        let owners = self.owners;
        let len = entries.iter().map(|entry| entry.key.len() + entry.record.len()).sum();
        self.anti_entropy.pace.spend(len).await;
        let _permit = self.exchanges.serial_permit().await?;
        let transfer = Transfer { to: self.server, len, work_max: owners.call_max };
        let push = async |deadline| {
            owners.merge_many(self.server, entries.to_vec(), owners.catch_up(), deadline).await
        };
        owners.peers.transfer(transfer, push).await?;
        self.pair.moved.set(self.pair.moved.get() + entries.len() as u64);
        Ok(())
    }
}

/// The digests of a page that the comparison has found at the peer too.
fn digests_at_peer(page: &Differences<'_>, last: &Bytes) -> BTreeSet<EntryHash> {
    let compared = page.held.iter().filter(|(storage_key, _)| last.is_empty() || storage_key <= last);
    let equal =
        compared.filter(|(storage_key, _)| key_at(storage_key).is_some_and(|key| !page.here.contains(&key)));
    equal.map(|(_, digest)| *digest).collect()
}
