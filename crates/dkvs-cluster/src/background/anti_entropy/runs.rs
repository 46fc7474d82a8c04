//! Bulk transfer for anti-entropy. A peer that lacks most keys of a range of partitions is sent *sorted runs*: batches
//! of consecutive entries, in their order on disk.
//!
//! ```text
//!   compare a page of digests ──the peer lacks most──> push a run that begins with that page ──> compare the next page
//! ```
//! A *page* is the digests of one comparison. With short records, a run covers about ten pages, so it saves most
//! comparisons and all point reads. The comparison after each run checks again that the peer lacks most keys, which
//! bounds the data sent needlessly. Keys that only the peer has are left to the next pass.
//!
//! The peer merges the records of quorum keys. A register's state is [copied](crate::requests::register) only if it is
//! decided, and is proposed again otherwise.
//!
//! Distant peers (in another datacenter, or at least 20 ms away) get no runs, because sending them needless bytes costs
//! more than the reads that runs save.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::CopiedState;
use dkvs_replica::{RECORDS_MAX, ScannedRegister, key_at};
use tokio::time::Instant;

use super::transfer::Differences;
use super::{AntiEntropyPass, Halt};
use crate::shared::kind::{Repair, repair_of};

/// A server counts as being filled for this long after a run has arrived.
const FILLING_STAYS: Duration = Duration::from_secs(2);

/// How much of a range the pushed runs have covered.
pub(super) enum Pushed {
    /// The page has to be repaired key by key.
    Nothing,
    /// The peer has all records up to this storage key.
    Until(Bytes),
    /// The peer has all records of the range.
    All,
}

impl AntiEntropyPass<'_> {
    /// Whether another server is pushing runs to this one. A pass started here would only fetch the same records
    /// again.
    pub(super) fn is_being_filled(&self) -> bool {
        self.owners.peers.run_arrived_at[self.kind].get().is_some_and(|at| at.elapsed() < FILLING_STAYS)
    }

    /// Pushes runs that cover a page, if the peer lacks at least three quarters of its keys. The page begins after the
    /// storage key `after`. It was compared up to `last`, or to the end of partition `until` if `last` is empty.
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
        self.has_pushed_runs.set(true);
        let at_peer = digests_at_peer(page, last);
        loop {
            let len = self.owners.peers.window(self.server).message_len().min(self.owners.run_len_max);
            let pushed = match repair_of(self.kind) {
                Repair::Merge => self.push_records(after, until, len, &at_peer).await?,
                Repair::Repropose => self.push_registers(after, until, len, &at_peer).await?,
            };
            match pushed {
                Pushed::Until(end) if last.is_empty() || end < last => after = end,
                Pushed::Until(_) | Pushed::Nothing | Pushed::All => return Ok(pushed),
            }
        }
    }

    /// Pushes one run of about `len` bytes, without the records whose digests are `at_peer`.
    async fn push_records(
        &self,
        after: Bytes,
        until: Partition,
        len: usize,
        at_peer: &BTreeSet<EntryHash>,
    ) -> Result<Pushed, Halt> {
        let Some(mut run) = self.owners.replica.run_after(after, until, len).await? else {
            return Ok(Pushed::Nothing);
        };
        run.entries.retain(|entry| entry.digest.is_none_or(|digest| !at_peer.contains(&digest)));
        if !run.entries.is_empty() {
            let len = run.entries.iter().map(|entry| entry.key.len() + entry.record.len()).sum();
            let send =
                async |deadline| self.owners.send_run(self.server, run.entries.clone(), deadline).await;
            if self.send_run(len, &send).await?.is_none() {
                return Ok(Pushed::Nothing);
            }
            self.count_moved(run.entries.len());
        }
        Ok(run.end.map_or(Pushed::All, Pushed::Until))
    }

    /// Like [`Self::push_records`], but for registers. States that cannot be copied are proposed again.
    async fn push_registers(
        &self,
        after: Bytes,
        until: Partition,
        len: usize,
        at_peer: &BTreeSet<EntryHash>,
    ) -> Result<Pushed, Halt> {
        let Some(run) = self.owners.replica.register_run_after(after.clone(), until, len).await? else {
            return Ok(Pushed::Nothing);
        };
        let decided = self.registers.find_decided(&after, &run.entries, self.server).await;
        let mut copies = Vec::new();
        let mut others = Vec::new();
        for (ScannedRegister { name, digest, state, .. }, is_decided) in run.entries.into_iter().zip(decided)
        {
            match state {
                _ if at_peer.contains(&digest) => {}
                Some(state) if is_decided => copies.push(CopiedState { name, state }),
                Some(_) | None => others.push(name),
            }
        }
        if !copies.is_empty() {
            let len = copies.iter().map(|copy| copy.name.len() + copy.state.len()).sum();
            let send = async |deadline| self.registers.send_copies(self.server, &copies, deadline).await;
            let Some(refused) = self.send_run(len, &send).await? else { return Ok(Pushed::Nothing) };
            self.count_moved(copies.len() - refused.len());
            others.extend(refused);
        }
        for names in others.chunks(RECORDS_MAX) {
            self.repropose_all(names).await?;
        }
        Ok(run.end.map_or(Pushed::All, Pushed::Until))
    }

    /// Sends a run of `len` bytes within the rate limit and the send window. Returns `None` if the peer refuses it
    /// permanently.
    async fn send_run<A>(
        &self,
        len: usize,
        send: &impl AsyncFn(Instant) -> Result<A, OwnerAnswer>,
    ) -> Result<Option<A>, Halt> {
        let attempt = || async {
            self.anti_entropy.pace.spend(len).await;
            self.transfer(len, send).await
        };
        self.with_retries(attempt).await
    }
}

/// The digests of a page that the comparison has found at the peer too.
fn digests_at_peer(page: &Differences<'_>, last: &Bytes) -> BTreeSet<EntryHash> {
    let compared = page.held.iter().filter(|(storage_key, _)| last.is_empty() || storage_key <= last);
    let equal =
        compared.filter(|(storage_key, _)| key_at(storage_key).is_some_and(|key| !page.here.contains(&key)));
    equal.map(|(_, digest)| *digest).collect()
}
