//! Corruption repair: rebuilds a corrupt local record from the other owners.
//!
//! Each attempt first reads the record again, as the fault may have passed.
//!
//! A write in the lost record may survive on only W - 1 other owners, and this server cannot tell which. So a quorum is
//! not enough: the repair merges the records of *all* other owners. While one of them is down the key stays
//! *incomplete* (its record has only the writes since the corruption), and reads take their quorum from the rest.
//! Non-owners that are up are asked too, because requests with a larger N may have left copies there.
//!
//! An owner whose own copy is corrupt sends the writes it has received since. It will never know more, so two such
//! owners do not wait for each other. If *no* owner has an intact record, this server refuses reads of the key until
//! the next write. Otherwise a client would be told that the lost value never existed.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::placement;
use dkvs_core::ring::position::Partition;
use dkvs_replica::{ReplicaError, key_at};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::shared::owners::{FetchedRecord, Owners};
use crate::shared::peers::Transfer;

const ANSWER_MAX: Duration = Duration::from_secs(1);

const RETRY: Duration = Duration::from_secs(1);

pub(crate) async fn run(owners: Rc<Owners>) {
    let replica = &owners.replica;
    loop {
        if let Err(error) = all(&owners).await {
            tracing::warn!(%error, "cannot repair corrupt records; trying again");
        }
        let [_, _, waiting] = replica.damage();
        if waiting == 0 {
            replica.damage_news.notified().await;
        } else {
            // Retry even if nothing new was found.
            let _ = timeout(RETRY, replica.damage_news.notified()).await;
        }
    }
}

async fn all(owners: &Rc<Owners>) -> Result<(), ReplicaError> {
    // The third counter is the number of records that wait for a repair.
    if owners.replica.damage()[2] == 0 {
        return Ok(());
    }
    // Wait for pending commits, so that records which are already repaired have left the repair list.
    owners.replica.all_done(false).await?;
    let mut after = None;
    loop {
        let storage_keys = owners.replica.repair_list(after).await?;
        let Some(last) = storage_keys.last().cloned() else { return Ok(()) };
        for key in storage_keys.iter().filter_map(key_at) {
            if let Err(error) = one(owners, key).await {
                tracing::warn!(%error, "cannot repair a corrupt record; trying again");
            }
        }
        after = Some(last);
    }
}

/// Merges the other owners' records with the local writes made since the corruption.
async fn one(owners: &Rc<Owners>, key: Bytes) -> Result<(), ReplicaError> {
    let Owners { peers, replica, .. } = &**owners;
    let _in_use = replica.in_use().begin(&key);
    if replica.delist_if_whole(&key).await? {
        return Ok(());
    }
    // The second counter is how often corruption was found again before its repair. If it grows while the other owners
    // are asked, their replies may be stale, and `repair` does nothing.
    let [_, again, _] = replica.damage();
    let others = placement::other_holders(&peers.ring, peers.me, Partition::of_key(&key));
    let nothing = Record::new();
    let ask = async |to| {
        let fetch =
            async |deadline| owners.fetch(to, key.clone(), (EntryHash::ZERO, &nothing), deadline).await;
        // The corrupt record's length is unknown, so assume that of an average record.
        let len = peers.window(to).len_of(1);
        (to, peers.transfer(Transfer { to, len, work_max: peers.fetch_max(to, ANSWER_MAX) }, fetch).await)
    };
    let asked = peers.others().filter(|server| others.contains(server) || peers.is_up(*server));
    let mut copies: FuturesUnordered<_> = asked.map(&ask).collect();
    let mut theirs = Record::new();
    // What non-owners hold. It is merged in the end, but is no evidence that the record is whole.
    let mut beyond = Record::new();
    let mut is_whole_somewhere = false;
    let mut is_lost_elsewhere = false;
    while let Some((server, copy)) = copies.next().await {
        match (copy, others.contains(&server)) {
            (Ok(FetchedRecord::Whole(record) | FetchedRecord::Incomplete(record)), false) => {
                beyond.merge(&record);
            }
            (Err(_), false) => {}
            (Ok(FetchedRecord::Whole(record)), true) => {
                is_whole_somewhere = true;
                theirs.merge(&record);
            }
            (Ok(FetchedRecord::Incomplete(record)), true) => {
                is_lost_elsewhere = true;
                theirs.merge(&record);
            }
            (Err(reason), true) => {
                tracing::debug!(?server, ?reason, "a corrupt record waits for another owner");
                return Ok(());
            }
        }
    }
    replica.load(&key).await?;
    let has_any_write = !theirs.vv().is_empty() || !replica.committed(&key).entry().record.vv().is_empty();
    if !is_whole_somewhere && !has_any_write {
        // No owner has an intact record, and nothing was written since. So reads stay refused.
        return Ok(());
    }
    if is_lost_elsewhere {
        let key = String::from_utf8_lossy(&key);
        tracing::warn!(
            ?key,
            "the record was corrupt on several owners: writes that only corrupt copies had are lost"
        );
    }
    theirs.merge(&beyond);
    replica.repair(&key, &theirs, again)
}
