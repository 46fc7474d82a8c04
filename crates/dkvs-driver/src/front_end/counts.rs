//! Estimates the size of each database from the counts that servers keep.

use std::time::Duration;

use dkvs_core::keyspace::Keyspace;
use dkvs_core::register::DATABASES;
use dkvs_core::register::bundle::{BUNDLES, bundle_key};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::join::join_all;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::register::RegisterCounts;
use tokio::time::timeout;

use crate::driver::Driver;
use crate::routing::snapshot::Snapshot;

const PARTITIONS: u32 = 1 << 16;

impl Driver {
    /// Estimates the keys under each stored number, without reading any. `None` if the servers have not met, or
    /// no server has counts within `time_max`. Needs the role admin.
    pub async fn register_counts(&self, time_max: Duration) -> Option<Vec<u64>> {
        let snapshot = &self.snapshot();
        if !snapshot.ring.features().has_met() {
            return None;
        }
        let servers = self.counts_of_all(snapshot, time_max).await;
        let mut sizes = estimate(&servers, snapshot.ring.copies())?;
        for db in BUNDLES {
            // The first owner that is up is the bundle's proposer, so its copy is the newest.
            let owners = &snapshot.ring.group(Partition::of_key(&bundle_key(db))).owners;
            let counts = owners.iter().find_map(|owner| servers[owner.as_usize()].as_ref());
            sizes.push(counts.map_or(0, |counts| counts.of(db)));
        }
        Some(sizes)
    }

    /// The namespaces and bundles that may have keys, in the order of their numbers. It takes one request for each
    /// server. If one has no complete counts within `time_max`, or without the role admin, it returns them all.
    pub async fn databases_with_keys(&self, time_max: Duration) -> Vec<Keyspace> {
        let snapshot = &self.snapshot();
        let features = snapshot.ring.features();
        let servers =
            if features.has_met() { self.counts_of_all(snapshot, time_max).await } else { vec![None] };
        let may_have_keys = |keyspace: &Keyspace| {
            let lacks =
                |counts: &RegisterCounts| counts.partitions == PARTITIONS && counts.of(keyspace.db()) == 0;
            *keyspace != Keyspace::Quorum && !servers.iter().all(|counts| counts.as_ref().is_some_and(lacks))
        };
        features.numbering().databases().map(|(_, keyspace)| keyspace).filter(may_have_keys).collect()
    }

    async fn counts_of_all(&self, snapshot: &Snapshot, time_max: Duration) -> Vec<Option<RegisterCounts>> {
        let ask = |server| async move {
            let answer =
                timeout(time_max, self.ask_admin(snapshot, server, AdminRequest::RegisterCounts)).await;
            if let Ok(Ok(AdminAnswer::RegisterCounts(counts))) = answer { Some(counts) } else { None }
        };
        join_all(snapshot.ring.servers().indices().map(ask)).await
    }

    /// The numbers of keys in one server's copies. `None` if the server does not report them. Needs the role admin.
    pub async fn key_counts(&self, server: ServerIndex) -> Option<RegisterCounts> {
        let answer = self.ask_admin(&self.snapshot(), server, AdminRequest::RegisterCounts).await;
        if let Ok(AdminAnswer::RegisterCounts(counts)) = answer { Some(counts) } else { None }
    }
}

/// Extrapolates each database's size. Servers that have not answered, and partitions that are not counted yet, are
/// assumed to be average.
fn estimate(servers: &[Option<RegisterCounts>], copies: usize) -> Option<Vec<u64>> {
    let counted: u128 = servers.iter().flatten().map(|counts| u128::from(counts.partitions)).sum();
    let all = servers.len() as u128 * u128::from(PARTITIONS);
    let size = |db: u8| {
        let held: u128 = servers.iter().flatten().map(|counts| u128::from(counts.of(db))).sum();
        // `held` is scaled from the counted partitions to all of them. Each key was counted once for each copy.
        u64::try_from((held * all).div_ceil(counted * copies as u128)).unwrap_or(u64::MAX)
    };
    if counted == 0 {
        // There is nothing to take the average of.
        return None;
    }
    Some((0..DATABASES).map(size).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_counted_is_taken_to_be_average() {
        let has = |count, partitions| Some(RegisterCounts { partitions, databases: vec![0, count] });
        let servers = [has(300, PARTITIONS), has(75, PARTITIONS / 4), has(0, 0), None];
        assert_eq!(estimate(&servers, 3).unwrap()[..3], [0, 400, 0]);
        assert_eq!(estimate(&servers[2..], 2), None);
    }
}
