//! The numbers of keys, for `INFO` and `DBSIZE`.
//!
//! Servers keep counts of their copies, and `INFO` adds these up. The counts include values that have expired but are
//! not removed yet, and lack the writes that an owner has missed. So `DBSIZE` lists a small database, and checks the
//! count of a large one against a sample, which works because keys are spread evenly over the partitions.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs::types::Placed;
use dkvs::{Partition, Quorum};
use dkvs_core::keyspace::Keyspace;
use dkvs_core::numbering::Numbering;
use dkvs_core::numbering::REDIS_DATABASES;
use dkvs_resp::Reply;
use dkvs_transaction::failure::Failure;
use futures::{FutureExt, TryStreamExt};

use super::listing::pages;
use crate::commands::spec::Running;
use crate::commands::tasks::start;
use crate::requests::{KeyPages, quorum_of};
use crate::session::Caller;

/// Timeout for the servers' counts. Many clients send `INFO` first, so it must not wait for down servers.
const COUNTING_MAX: Duration = Duration::from_millis(100);

/// `DBSIZE` is exact up to this many keys.
const EXACT_MAX: u64 = 10_000;

/// The fewest keys in a sample. The chance that a sample of this size suggests twice the true size is below 10^-20.
const SAMPLE_MIN: u64 = 256;

/// The number of records in the first page of a sample's key listing. A page ends with its last whole partition.
const SAMPLE_RECORDS: usize = 512;

/// A count may differ from a sample's estimate by this many standard deviations.
const DEVIATIONS_MAX: u64 = 3;

/// `DBSIZE`
pub(crate) fn dbsize(caller: &Caller, keyspace: Keyspace, _: &[Bytes]) -> Result<Running, Failure> {
    let caller = caller.clone();
    start(async move {
        let size = count(sample(&caller, keyspace), EXACT_MAX, kept_count(&caller, keyspace)).await?;
        Ok(Reply::count(usize::try_from(size).unwrap_or(usize::MAX)))
    })
}

/// Estimates the keys of the databases 0 to 31 and of the selected one. While 0 to 15 are closed, their keys show under
/// their second numbers.
pub(super) async fn estimate_all(caller: &Caller) -> Vec<(u8, u64)> {
    let front_end = &caller.front_end;
    let numbering = front_end.databases.numbering();
    let is_shown =
        |db: u8| REDIS_DATABASES.contains(&db) || db == caller.db || numbering == Numbering::Closed;
    let databases = Vec::from_iter(
        numbering.databases().filter(|(db, keyspace)| is_shown(*db) && caller.may_see(*keyspace)),
    );
    let has_quorum_keys = databases.iter().any(|(_, keyspace)| *keyspace == Keyspace::Quorum);
    let quorum_keys = async { if has_quorum_keys { quorum_keys(caller).await } else { 0 } };
    let (quorum_keys, ()) = tokio::join!(quorum_keys, update_registers(caller));
    let count = |keyspace| match keyspace {
        Keyspace::Quorum => quorum_keys,
        Keyspace::Registers(db) | Keyspace::Bundle(db) => {
            front_end.register_counts[usize::from(db)].load(Ordering::Relaxed)
        }
    };
    databases.into_iter().map(|(db, keyspace)| (db, count(keyspace))).collect()
}

fn sample(caller: &Caller, keyspace: Keyspace) -> KeyPages {
    pages(caller, keyspace, Partition::new(0), SAMPLE_RECORDS)
}

/// Counts up to `exact_max` keys, and estimates the rest. `kept` is the count that the servers keep. It is returned
/// early if the first keys agree with it, and show that there are far more than `exact_max`.
async fn count(
    mut pages: KeyPages,
    exact_max: u64,
    kept: impl Future<Output = Option<u64>>,
) -> Result<u64, Failure> {
    let kept = kept.shared();
    let mut counted = 0;
    while let Some(page) = pages.try_next().await? {
        counted += page.keys.len() as u64;
        let Some(next) = page.next else { break };
        // The keys so far come from the first `next` of the 2^16 partitions. The estimate's standard deviation is about
        // `estimate / sqrt(counted)`.
        let estimate = (counted << u16::BITS) / u64::from(next.number()).max(1);
        let is_large = counted > exact_max || (counted >= SAMPLE_MIN && estimate > 2 * exact_max);
        if is_large
            && let Some(kept) = kept.clone().await
            && kept.abs_diff(estimate) <= DEVIATIONS_MAX * estimate / counted.isqrt()
        {
            return Ok(kept.max(counted));
        }
        if counted > exact_max {
            return Ok(estimate);
        }
    }
    Ok(counted)
}

/// The size of a database by the servers' counts. `None` during a membership change, which adds copies.
async fn kept_count(caller: &Caller, keyspace: Keyspace) -> Option<u64> {
    let cluster = &caller.front_end.cluster;
    if cluster.ring().is_changing() {
        return None;
    }
    match keyspace {
        Keyspace::Quorum => Some(quorum_keys(caller).await),
        Keyspace::Registers(db) | Keyspace::Bundle(db) => {
            cluster.driver().register_counts(COUNTING_MAX).await?.get(usize::from(db)).copied()
        }
    }
}

/// Estimates the number of quorum keys from the replica counts of the servers in the local datacenter, which has copies
/// of all keys. A server that does not answer is assumed to hold the average.
async fn quorum_keys(caller: &Caller) -> u64 {
    let cluster = &caller.front_end.cluster;
    let (ring, statuses) = cluster.statuses(COUNTING_MAX).await;
    let home = cluster.datacenter();
    let datacenters = ring.layouts().last().map(Placed::datacenters).unwrap_or_default();
    let home = datacenters.iter().find(|datacenter| Some(&datacenter.name) == home.as_ref());
    let copies = match home {
        Some(home) => home.copies,
        None if datacenters.is_empty() => quorum_of(caller.quorum_choice, cluster).map_or(1, Quorum::n),
        None => ring.copies(),
    };
    let mut servers = 0;
    let mut answered = 0;
    let mut held = 0;
    for (entry, status) in ring.servers().iter().zip(statuses) {
        if home.is_none_or(|home| entry.datacenter() == Some(&home.name)) {
            servers += 1;
            answered += u64::from(status.is_ok());
            held += status.map_or(0, |status| status.keys);
        }
    }
    (held * servers).div_ceil((answered * copies as u64).max(1))
}

/// Updates the front end's counts of registers. They stay as they are if no server answers.
async fn update_registers(caller: &Caller) {
    let front_end = &caller.front_end;
    if let Some(counts) = front_end.cluster.driver().register_counts(COUNTING_MAX).await {
        front_end
            .register_counts
            .iter()
            .zip(counts)
            .for_each(|(last, count)| last.store(count, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use dkvs::KeyPage;
    use futures::future::ready;
    use futures::{StreamExt, stream};

    use super::*;

    /// `DBSIZE` of evenly spread keys, in pages of about 500. It must need at most `pages_max` of them.
    fn dbsize(keys: usize, kept: Option<u64>, pages_max: usize) -> u64 {
        let step = (500 << 16) / keys;
        let before = move |partition: usize| (keys * partition.min(1 << 16)) >> 16;
        let page = move |from| {
            assert!(from < step * pages_max, "too many pages");
            let keys = vec![Bytes::new(); before(from + step) - before(from)];
            KeyPage { keys, next: u16::try_from(from + step).ok().map(Partition::new) }
        };
        let pages = stream::iter((0..1 << 16).step_by(step)).map(page).map(Ok).boxed();
        count(pages, EXACT_MAX, ready(kept)).now_or_never().unwrap().unwrap()
    }

    #[test]
    fn a_large_database_costs_one_page() {
        assert_eq!(dbsize(10_000_000, Some(10_000_000), 1), 10_000_000);
    }

    #[test]
    fn a_small_database_is_exact_whatever_servers_have_counted() {
        for kept in [0, 10_001, 10_000_000] {
            assert_eq!([1, 10_000].map(|keys| dbsize(keys, Some(kept), 21)), [1, 10_000]);
        }
    }

    #[test]
    fn a_longer_sample_replaces_a_count_that_is_missing_or_far_off() {
        for kept in [None, Some(700_000), Some(2_000_000)] {
            assert!(dbsize(1_000_000, kept, 21).abs_diff(1_000_000) < 1_000);
        }
    }
}
