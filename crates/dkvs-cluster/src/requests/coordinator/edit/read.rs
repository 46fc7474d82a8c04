//! The quorum read before a *batch*: edits of one key, which share a read and a write.
//!
//! The coordinator has usually made the key's last edit itself. So it only requests digests from the other owners, in
//! one message for many keys. If too few match its own, the batch continues in a task of its own, with a full
//! [get](super::super::get).
//!
//! A batch on a long record has its own task from the start. It writes and sends the whole record, however short its
//! commands are, and only the coordinator knows that length. So such a batch first reserves its bytes here, in the
//! budget `edit_bytes`. Short batches bypass that budget.

use std::rc::Rc;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::slots::Needed;
use dkvs_core::quorum::{Answer, Progress, Quorum};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::{Capacity, Packed, Packer};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::Failure;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::batch::{EditBatch, PlannedBatch, QueueName, WaitingEdit};
use crate::requests::coordinator::get::QuorumGet;
use crate::requests::coordinator::{Coordinator, DIGEST_LEN, ENTRY_LEN};

/// Batches that write at most this many bytes bypass the budget `edit_bytes`.
const SHORT_LEN: usize = 32 << 10;

/// A batch that waits for digests.
struct Comparison {
    planned: PlannedBatch,
    /// The owners that have answered or are not asked, and whether their records equal this server's.
    is_same: Vec<(ServerIndex, bool)>,
}

impl Coordinator {
    /// Runs the quorum read of each batch, and then its write.
    pub(super) async fn run_batches(self: Rc<Self>, batches: Vec<EditBatch>) {
        let times = || batches.iter().map(|batch| batch.most_patient().times);
        let Some(impatient) = times().map(|times| times.impatient).min() else { return };
        let deadline = times().map(|times| times.deadline.regular).fold(impatient, Instant::max);
        let mut open: Vec<_> = batches.into_iter().map(|batch| self.begin_comparison(batch)).collect();
        let all = 0..open.len();
        self.settle(&mut open, all);

        let mut under_way = FuturesUnordered::new();
        for Packed { key: owner, items: indices, .. } in self.pack_questions(&open) {
            let keys = indices.iter().flat_map(|&index| &open[index]).map(|one| one.key().clone()).collect();
            let digests = self.digests_at(owner, keys, deadline);
            under_way.push(async move { (owner, indices, digests.await) });
        }
        while open.iter().any(Option::is_some)
            && let Ok(Some((owner, indices, digests))) = timeout_at(impatient, under_way.next()).await
        {
            for (position, &index) in indices.iter().enumerate() {
                if let Some(comparison) = &mut open[index] {
                    let own = self.own_digest(comparison.key());
                    comparison.is_same.push((owner, own.is_some() && digests.get(position) == Some(&own)));
                }
            }
            self.settle(&mut open, indices);
        }
        for late in open.into_iter().flatten() {
            self.spawn(self.clone().run_batch_alone(late.planned));
        }
    }

    /// Prepares the digest comparison of a batch. Returns `None` if the batch is refused, or moves to a task of its
    /// own.
    fn begin_comparison(self: &Rc<Self>, batch: EditBatch) -> Option<Comparison> {
        let peers = &self.owners.peers;
        let QueueName { ref key, n, r, w, scoped } = batch.name;
        let plan = self.quorums(n, r, w, scoped).and_then(|quorums| {
            let slots = self.slots(key, &quorums, false);
            if slots.has(peers.me) { Ok((quorums, slots)) } else { Err(Refusal::NotOwner) }
        });
        let (quorums, slots) = match plan {
            Ok(plan) => plan,
            Err(refusal) => {
                self.fail_batch(batch, Failure::Refused(refusal));
                return None;
            }
        };
        // Distant owners (in another datacenter, or at least 20 ms away) are asked only if the read quorum cannot be
        // reached without them.
        let if_near = |owner| if peers.is_distant(owner) { Answer::Failed(()) } else { Answer::Ok };
        let needs_distant =
            slots.progress(Needed::in_counts(&quorums, Quorum::r), if_near) != Progress::Reached;
        let is_asked =
            |owner| owner != peers.me && peers.is_up(owner) && (needs_distant || !peers.is_distant(owner));
        let not_asked = slots.owners().filter(|&owner| !is_asked(owner));
        let counts_here = self.owners.replica.check_up_to_date().is_ok();
        let is_same = not_asked.map(|owner| (owner, counts_here && owner == peers.me)).collect();
        let in_use = self.owners.replica.in_use().begin(key);
        let is_long = self.owners.replica.load_now([key]) && self.written_len(&batch) > SHORT_LEN;
        let planned = PlannedBatch { batch, quorums, slots, in_use };
        // A batch must also wait, and so run alone, until peers have confirmed this server's clock.
        if is_long || self.expects_witnesses() {
            self.spawn(self.clone().run_batch_alone(planned));
            return None;
        }
        Some(Comparison { planned, is_same })
    }

    /// About how many bytes a batch will write. Its key must be cached.
    fn written_len(&self, batch: &EditBatch) -> usize {
        self.owners.replica.newest_len(&batch.name.key) + batch.carried_len()
    }

    /// Packs the digest requests into messages by owner. Each message lists the indices of its batches.
    fn pack_questions(&self, open: &[Option<Comparison>]) -> Packer<ServerIndex, usize> {
        let datagram = self.owners.peers.endpoint.batch_capacity();
        let capacity = Capacity { items: datagram.bytes / DIGEST_LEN, ..datagram };
        let mut packer = Packer::default();
        for (index, comparison) in open.iter().enumerate() {
            let Some(comparison) = comparison else { continue };
            let owners = comparison.planned.slots.owners();
            for owner in owners.filter(|&owner| matches!(comparison.answer(owner), Answer::Waiting)) {
                packer.add(owner, index, ENTRY_LEN + comparison.key().len(), capacity);
            }
        }
        packer
    }

    /// Removes from `open` the batches at `indices` that need no further digest. Each is then written, or falls back to
    /// a full get.
    fn settle(self: &Rc<Self>, open: &mut [Option<Comparison>], indices: impl IntoIterator<Item = usize>) {
        let mut puts = Vec::new();
        for index in indices {
            let Some(comparison) = open[index].take_if(|one| one.progress() != Progress::Pending) else {
                continue;
            };
            // The write also needs this server's record to be cached and intact, which `own_digest` checks.
            if comparison.progress() == Progress::Reached && self.own_digest(comparison.key()).is_some() {
                puts.extend(self.write_batch(comparison.planned, &Record::new()));
            } else {
                self.spawn(self.clone().run_batch_alone(comparison.planned));
            }
        }
        self.replicate_in_batches(puts);
    }

    async fn run_batch_alone(self: Rc<Self>, mut planned: PlannedBatch) {
        let read = self.stopping.run_until_cancelled(self.read_for(&mut planned)).await;
        match read.unwrap_or(Err(Failure::Refused(Refusal::Stopping))) {
            Ok(record) => self.replicate_in_batches(self.write_batch(planned, &record)),
            Err(failure) => self.fail_batch(planned.batch, failure),
        }
    }

    /// Returns the record of a quorum, and leaves the key cached.
    async fn read_for(
        &self,
        PlannedBatch { batch, quorums, .. }: &mut PlannedBatch,
    ) -> Result<Record, Failure> {
        let WaitingEdit { times, ref lease, .. } = *batch.most_patient();
        let lease = &lease.clone();
        self.await_witnesses(times.impatient).await;

        self.load_for(batch).await?;
        let len = self.written_len(batch);
        if len > SHORT_LEN {
            let permit = times.deadline.run(lease, self.edit_bytes.take(len)).await;
            batch.permit = Some(permit.ok_or(Failure::Refused(Refusal::Overloaded))?);
        }

        let key = &batch.name.key;
        let read = self.read_quorum(QuorumGet { key, quorums, is_sloppy: false, times, lease }).await?;
        self.load_for(batch).await?;
        Ok(read.record)
    }

    async fn load_for(&self, batch: &EditBatch) -> Result<(), Failure> {
        let WaitingEdit { times, ref lease, .. } = *batch.most_patient();
        match times.deadline.run(lease, self.owners.replica.load(&batch.name.key)).await {
            Some(loaded) => loaded.map_err(|error| Failure::Refused(error.into())),
            None => Err(self.too_late(batch.name.r, times)),
        }
    }

    /// Fetches the digests of `keys` from an owner. The result is empty if the call fails.
    async fn digests_at(
        &self,
        owner: ServerIndex,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> Vec<Option<EntryHash>> {
        let answer = self.owners.peers.ask(owner, Ask::Digests(keys), deadline).await;
        if let Ok(ReplicaAnswer::Digests(digests)) = answer { digests } else { Vec::new() }
    }

    /// The digest of this server's newest record. `None` if that is corrupt, or would have to come from the disk.
    pub(crate) fn own_digest(&self, key: &Bytes) -> Option<EntryHash> {
        let replica = &self.owners.replica;
        if replica.check_up_to_date().is_err() || !replica.load_now([key]) {
            return None;
        }
        replica.newest_digest(key)
    }
}

impl Comparison {
    fn key(&self) -> &Bytes {
        &self.planned.batch.name.key
    }

    fn answer(&self, owner: ServerIndex) -> Answer<()> {
        match self.is_same.iter().find(|(server, _)| *server == owner) {
            Some((_, true)) => Answer::Ok,
            Some((_, false)) => Answer::Failed(()),
            None => Answer::Waiting,
        }
    }

    fn progress(&self) -> Progress {
        let PlannedBatch { quorums, slots, .. } = &self.planned;
        slots.progress(Needed::in_counts(quorums, Quorum::r), |owner| self.answer(owner))
    }
}
