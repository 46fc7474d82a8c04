//! Fetches the writes of a key that a rolled-back disk has lost, before that disk counts in a put.
//!
//! A put without a context replaces all acknowledged values, because some owner in its quorum has each of them, and
//! reports it. An owner whose disk may be an older copy cannot promise that until anti-entropy has repaired it. Reads
//! do without such an owner. Writes must go on during a cut, so it asks the key's other owners instead, if they are up.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::placement::other_holders;
use dkvs_proto::record;
use dkvs_replica::WriteOptions;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use tokio::time::Instant;

use super::owners::{FetchedRecord, Owners};

/// An owner that is silent for this long counts as down.
const ANSWER_MAX: Duration = Duration::from_secs(1);

const KEYS_AT_ONCE: usize = 32;

impl Owners {
    /// Whether this disk may lack writes that it has acknowledged.
    pub(crate) fn may_have_lost_writes(&self) -> bool {
        self.replica.check_up_to_date().is_err()
    }

    /// Merges the other owners' records of these keys into this server's, if it may have lost writes.
    pub(crate) async fn fetch_lost_writes<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        if self.may_have_lost_writes() {
            let deadline = Instant::now() + ANSWER_MAX;
            let fetch = |key| self.fetch_from_owners(key, deadline);
            // Boxed, so that this rare work does not enlarge the task of every put.
            Box::pin(stream::iter(keys).for_each_concurrent(KEYS_AT_ONCE, fetch)).await;
        }
    }

    async fn fetch_from_owners(&self, key: &Bytes, deadline: Instant) {
        let Self { peers, replica, .. } = self;
        // Tombstone GC must wait, because a fetched value may be older than a tombstone.
        let _in_use = replica.in_use().begin(key);
        // The write that follows meets the same error, and reports it.
        let Ok(stored) = replica.fetch(key).await else { return };
        let own = stored.entry().record;
        let owners = other_holders(&peers.ring, peers.me, replica.partition_of(key));
        let fetch = |owner| self.fetch(owner, key.clone(), (stored.fingerprint(), &own), deadline);
        let copies = join_all(owners.into_iter().filter(|&owner| peers.is_up(owner)).map(fetch)).await;

        let mut merged = own.clone();
        for FetchedRecord::Whole(copy) | FetchedRecord::Incomplete(copy) in copies.into_iter().flatten() {
            merged.merge(&copy);
        }
        if merged == own || !merged.fits() {
            return;
        }
        let record = record::to_vec(&merged).into();
        let deadline = Instant::now() + self.call_max;
        if let Err(reason) =
            self.merge(peers.me, key.clone(), record, WriteOptions::BACKGROUND, deadline).await
        {
            tracing::debug!(?reason, "a lost write is left to anti-entropy");
        }
    }
}
