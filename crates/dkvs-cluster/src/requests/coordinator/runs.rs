//! Coordinates a run of writes, as from a restore. It does the work of a get and a put for each key, with only two
//! messages to each owner.
//!
//! ```text
//!   coordinator ──the keys──> other owners       they answer with the digests of their records
//!   coordinator writes each key whose digests equal its own, with its record as the context
//!   coordinator ──the records──> other owners    they merge them
//! ```
//! A key counts as written when *all* its owners have it, which is enough for any W, and needs no hint. So a run leaves
//! a key untouched unless all its owners are up, in this datacenter, and less than 20 ms away. The client then writes
//! it alone. So it does if the key has a long record, because each delete of one waits for a commit.

use std::cell::RefCell;
use std::rc::Rc;

use dkvs_core::causal::record::Body;
use dkvs_core::limits::EXPIRES_MAX;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::Kind;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::Durability;
use dkvs_proto::message::client::Expiry;
use dkvs_proto::message::replica::{Ask, Cause, DigestedEntry, ReplicaAnswer};
use dkvs_proto::message::run::{RunOutcome, RunWrite, only_deletes};
use dkvs_replica::{ClientWrite, Pacing, RecordKind, UnderWay, WriteOptions};
use futures::future::{join, join_all};

use super::{Coordinator, SHORT_RECORD_LEN};
use crate::requests::key::{check_item, check_key};
use crate::shared::runs::{call_deadline, shares};

/// A key that may be written in a run.
struct Candidate<'a> {
    /// The index of the write in the request.
    index: usize,
    write: &'a RunWrite,
    owners: &'a [ServerIndex],
}

/// A key that this server has written.
struct WrittenHere<'a> {
    candidate: &'a Candidate<'a>,
    entry: DigestedEntry,
    commit: u64,
    _in_use: UnderWay,
}

impl Coordinator {
    pub(crate) async fn write_run(
        self: &Rc<Self>,
        writes: &[RunWrite],
        durability: Durability,
        lease: &Lease,
    ) -> Vec<RunOutcome> {
        // Deletions free space, so a nearly full disk still accepts them.
        let removes = only_deletes(writes);
        let cause = if removes { Cause::Background } else { Cause::Put };
        let options = WriteOptions { durability, cause, copies: 0 };
        let candidate =
            |(index, write)| Some(Candidate { index, write, owners: self.owners_for_run(write)? });
        let candidates = Vec::from_iter(writes.iter().enumerate().filter_map(candidate));
        let keys = Vec::from_iter(candidates.iter().map(|candidate| candidate.write.key.clone()));
        let digests = self.digests_elsewhere(&candidates, removes).await;

        let written = RefCell::new(Vec::with_capacity(keys.len()));
        let write = |index: usize| {
            written.borrow_mut().extend(self.write_in_run(
                &candidates[index],
                &digests[index],
                options,
                lease,
            ));
            Ok(())
        };
        if let Err(error) =
            self.owners.replica.visit_run(RecordKind::QuorumKey, &keys, Pacing::of(removes), &write).await
        {
            tracing::debug!(%error, "the rest of a run is left to its client");
        }

        let written = written.into_inner();
        let mut outcomes = vec![RunOutcome::Untouched; writes.len()];
        for (key, is_everywhere) in written.iter().zip(self.replicate_run(&written, options).await) {
            outcomes[key.candidate.index] =
                if is_everywhere { RunOutcome::Written } else { RunOutcome::Unknown };
        }
        outcomes
    }

    /// The owners of a key that may be written in a run. `None` if the client has to write it alone, which also reports
    /// any error in the write.
    fn owners_for_run(&self, RunWrite { key, value, .. }: &RunWrite) -> Option<&[ServerIndex]> {
        let peers = &self.owners.peers;
        check_key(key).and_then(|()| check_item(key, &peers.ring)).ok()?;
        if let Some(value) = value {
            self.check_value_len(value.bytes.len()).ok()?;
            if value.kind != Kind::STRING || value.expires > Some(EXPIRES_MAX) {
                return None;
            }
        }
        let owners = &peers.ring.group(Partition::of_key(key)).owners;
        let is_at_hand =
            |&owner: &ServerIndex| owner == peers.me || peers.is_up(owner) && !peers.is_distant(owner);
        let may_coordinate = owners.contains(&peers.me) && !peers.ring.is_changing();
        (may_coordinate && owners.iter().all(is_at_hand)).then_some(owners)
    }

    /// Fetches the digest of each key's record from the key's other owners.
    async fn digests_elsewhere(&self, candidates: &[Candidate<'_>], removes: bool) -> Vec<OtherDigests> {
        let peers = &self.owners.peers;
        let ask = async |(server, indices): (ServerIndex, Vec<usize>)| {
            let keys = indices.iter().map(|&index| candidates[index].write.key.clone()).collect();
            (
                indices,
                peers
                    .ask(server, Ask::DigestRun { keys, removes }, call_deadline(self.owners.call_max))
                    .await,
            )
        };
        let shares = shares(candidates.iter().map(|candidate| candidate.owners), peers.me);
        let mut digests = vec![OtherDigests::default(); candidates.len()];
        for (indices, answer) in join_all(shares.into_iter().map(ask)).await {
            let Ok(ReplicaAnswer::Digests(told)) = answer else { continue };
            for (index, digest) in indices.into_iter().zip(told) {
                digests[index].add(digest);
            }
        }
        digests
    }

    /// Writes a cached key if all its owners have the same record. A new value is written only if the key has no live
    /// value.
    fn write_in_run<'a>(
        &self,
        candidate: &'a Candidate<'a>,
        others: &OtherDigests,
        options: WriteOptions,
        lease: &Lease,
    ) -> Option<WrittenHere<'a>> {
        let RunWrite { key, op, value } = candidate.write;
        let replica = &self.owners.replica;
        self.owners.peers.check().ok()?;
        let stored = replica.newest(key);
        if stored.is_incomplete() || others.count_of(stored.fingerprint()) + 1 < candidate.owners.len() {
            return None;
        }
        let entry = stored.entry();
        // A run skips keys that merge, which only an edit may delete, and keys with extra copies, which only a request
        // with a larger N reaches.
        let is_plain = entry.record.parts().is_empty()
            && entry.copies == 0
            && stored.record_bytes().len() <= SHORT_RECORD_LEN;
        let shown = || entry.record.values(self.owners.clock.now());
        if !is_plain || value.is_some() && shown().iter().any(|sibling| sibling.write.body != Body::Tombstone)
        {
            return None;
        }
        let write = ClientWrite {
            op: *op,
            body: value.as_ref().map_or(Body::Tombstone, |value| Body::Value(value.bytes.clone())),
            context: Some(entry.record.vv().clone()),
            expires: value.as_ref().and_then(|value| value.expires).map(Expiry::At),
            written: value.as_ref().and_then(|value| value.written),
        };
        let _in_use = replica.in_use().begin(key);
        let made = replica.put(key, write, options, lease).ok()?;
        let entry =
            DigestedEntry { key: key.clone(), record: made.record, digest: replica.newest_digest(key) };
        Some(WrittenHere { candidate, entry, commit: made.commit, _in_use })
    }

    /// Sends the records to their other owners. Returns, for each record, whether all owners have committed it.
    async fn replicate_run(&self, written: &[WrittenHere<'_>], options: WriteOptions) -> Vec<bool> {
        let peers = &self.owners.peers;
        let WriteOptions { durability, cause, .. } = options;
        let send = async |(server, indices): (ServerIndex, Vec<usize>)| {
            let entries = indices.iter().map(|&index| written[index].entry.clone()).collect();
            let ask = Ask::ReplicateRun { entries, durability, cause };
            (indices, peers.ask(server, ask, call_deadline(self.owners.call_max)).await)
        };
        let shares = shares(written.iter().map(|key| key.candidate.owners), peers.me);
        let commit = written.iter().map(|key| key.commit).max().unwrap_or(0);
        let (here, answers) =
            join(self.owners.replica.done(commit), join_all(shares.into_iter().map(send))).await;
        let mut is_everywhere = vec![here.is_ok(); written.len()];
        for (indices, answer) in answers {
            if !matches!(answer, Ok(ReplicaAnswer::Merged { .. })) {
                indices.into_iter().for_each(|index| is_everywhere[index] = false);
            }
        }
        is_everywhere
    }
}

/// The first digest that an owner has reported for a key, and how many owners have reported the same one.
#[derive(Clone, Default)]
struct OtherDigests {
    first: Option<EntryHash>,
    count: usize,
}

impl OtherDigests {
    fn add(&mut self, digest: Option<EntryHash>) {
        self.first = self.first.or(digest);
        self.count += usize::from(digest.is_some() && digest == self.first);
    }

    fn count_of(&self, digest: EntryHash) -> usize {
        if self.first == Some(digest) { self.count } else { 0 }
    }
}
