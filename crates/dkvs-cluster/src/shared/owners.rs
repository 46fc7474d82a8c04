//! One interface to any server's copy of a key, so that callers need not distinguish local from remote.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::Dot;
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::placement::copies_implied;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::admin::LagReport;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, OwnerAnswer};
use dkvs_proto::message::pages::{CollectionSize, LARGEST_MAX};
use dkvs_proto::message::replica::{Ask, Cause, DigestedEntry, Entry, ReplicaAnswer};
use dkvs_proto::message::{Answer, Refusal, Request};
use dkvs_replica::throttle::PIECE_LEN;
use dkvs_replica::{Clock, Merged, Pacing, RecordKind, Replica, ReplicaError, WriteOptions, read_record};
use dkvs_storage::StoreError;
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, timeout_at};

use crate::shared::datacenters::lag::{Crossing, Lags};
use crate::shared::deadline::CallDeadline;
use crate::shared::peers::{Peers, Transfer, another_question};

/// Concurrent key loads per batch. They reach the disk as one group.
const LOADS_AT_ONCE: usize = 32;

/// How long a server may take to list its largest collections.
const LISTING_MAX: Duration = Duration::from_secs(2);

/// The result of a local merge, with the commit that must finish before it is acknowledged.
pub(crate) type Merging = Result<Merged, ReplicaError>;

pub(crate) struct Owners {
    pub(crate) peers: Rc<Peers>,
    pub(crate) replica: Rc<Replica>,
    pub(crate) clock: Rc<Clock>,
    pub(crate) lags: Rc<Lags>,
    /// The longest timeout of a background call with records.
    pub(crate) call_max: Duration,
    /// See [`ServerConfig::run_len_max`](crate::ServerConfig::run_len_max).
    pub(crate) run_len_max: usize,
}

/// The answer of a [relay](crate::requests::coordinator::relay), an owner that passes records on within its datacenter.
#[derive(Default)]
pub(crate) struct Relayed {
    pub(crate) holders: Vec<ServerIndex>,
    pub(crate) missed: Vec<Dot>,
}

pub(crate) enum FetchedRecord {
    /// The record; empty if the server does not know the key.
    Whole(Record),
    /// The record was corrupt, so this copy holds only the writes since then.
    Incomplete(Record),
}

impl Owners {
    /// Fetches a server's largest collections and bundles. Uses a client request, because all releases answer that.
    pub(crate) async fn largest_collections(&self, server: ServerIndex) -> Option<Vec<CollectionSize>> {
        if server == self.peers.me {
            return self.replica.largest_collections(LARGEST_MAX).await.ok();
        }
        let request = Request::Client(ClientRequest::LargestCollections);
        let answer = self.peers.call(server, &request, LISTING_MAX).await?;
        if let Answer::Client(ClientAnswer::LargestCollections(sizes)) = answer { Some(sizes) } else { None }
    }

    /// Has a server merge and commit a record. Returns the dots of that server's values that the record lacked, which a
    /// put without a context must also replace.
    pub(crate) async fn merge(
        &self,
        server: ServerIndex,
        key: Bytes,
        record: Bytes,
        options: WriteOptions,
        deadline: impl Into<CallDeadline>,
    ) -> Result<Vec<Dot>, OwnerAnswer> {
        self.merge_entry(server, DigestedEntry { key, record, digest: None }, options, deadline).await
    }

    /// Like [`Self::merge`], but for a record whose digest may be known.
    pub(crate) async fn merge_entry(
        &self,
        server: ServerIndex,
        entry: DigestedEntry,
        options: WriteOptions,
        deadline: impl Into<CallDeadline>,
    ) -> Result<Vec<Dot>, OwnerAnswer> {
        if server == self.peers.me {
            return self.here(deadline, self.merge_here(&entry.key, &entry.record, options)).await;
        }
        self.merge_many(server, vec![entry], options, deadline).await
    }

    /// Like [`Self::merge`] for a batch in one message, to a remote server. The dots of all records come in one list.
    pub(crate) async fn merge_many(
        &self,
        server: ServerIndex,
        entries: Vec<impl Into<DigestedEntry>>,
        options: WriteOptions,
        deadline: impl Into<CallDeadline>,
    ) -> Result<Vec<Dot>, OwnerAnswer> {
        let WriteOptions { durability, cause, copies } = options;
        let ask =
            Ask::Merge { entries: entries.into_iter().map(Into::into).collect(), durability, cause, copies };
        merged(self.peers.ask(server, ask, deadline).await?)
    }

    /// Sends a sorted run for a remote server to merge.
    pub(crate) async fn send_run(
        &self,
        server: ServerIndex,
        entries: Vec<DigestedEntry>,
        deadline: Instant,
    ) -> Result<(), OwnerAnswer> {
        merged(self.peers.ask(server, Ask::MergeRun(entries), deadline).await?).map(drop)
    }

    /// Has a server merge records, and spread them to the other owners in its datacenter.
    pub(crate) async fn relay(
        &self,
        server: ServerIndex,
        entries: Vec<Entry>,
        WriteOptions { durability, cause, copies }: WriteOptions,
        deadline: impl Into<CallDeadline>,
    ) -> Result<Relayed, OwnerAnswer> {
        match self.peers.ask(server, Ask::Relay { entries, durability, cause, copies }, deadline).await {
            Ok(ReplicaAnswer::Relayed { holders, missed }) => Ok(Relayed { holders, missed }),
            Ok(_) => Err(another_question()),
            Err(reason) => {
                // Overload and a stale view pass quickly, so they are no reason to prefer another relay.
                if !matches!(reason, OwnerAnswer::Refused(Refusal::Overloaded | Refusal::WrongRing { .. })) {
                    self.peers.work(server).failed_as_relay.set(Some(Instant::now()));
                }
                Err(reason)
            }
        }
    }

    /// Sends a remote server records that it has missed, paced to the speed of the network path. A server in another
    /// datacenter also relays them.
    pub(crate) async fn deliver(
        &self,
        to: ServerIndex,
        entries: Vec<Entry>,
        options: WriteOptions,
        work_max: Duration,
    ) -> Result<(), OwnerAnswer> {
        let transfer = Transfer { to, len: len_of(&entries), work_max };
        let call = async |deadline| {
            if self.peers.is_far(to) {
                self.relay(to, entries, options, deadline).await.map(drop)
            } else {
                self.merge_many(to, entries, options, deadline).await.map(drop)
            }
        };
        self.peers.transfer(transfer, call).await
    }

    /// The write options for hinted handoff and anti-entropy. With datacenters, their cause makes the receiver count
    /// the records as *catching up*, which postpones anti-entropy between datacenters.
    pub(crate) fn catch_up(&self) -> WriteOptions {
        let cause = if self.peers.ring.has_datacenters() { Cause::CatchUp } else { Cause::Background };
        WriteOptions { cause, ..WriteOptions::BACKGROUND }
    }

    /// Groups records by the other servers of this datacenter that hold their keys.
    pub(crate) fn near_shares(&self, entries: &[Entry], copies: u16) -> BTreeMap<ServerIndex, Vec<Entry>> {
        let peers = &self.peers;
        let mut shares = BTreeMap::<_, Vec<_>>::new();
        for entry in entries {
            let holders = peers.ring.all_holders(Partition::of_key(&entry.key), copies).into_iter();
            let near = holders.filter(|&holder| holder != peers.me && !peers.is_far(holder));
            for holder in near {
                shares.entry(holder).or_default().push(entry.clone());
            }
        }
        shares
    }

    /// Counts a write as not yet received by the datacenter of `to`, until the result is dropped. The age of the oldest
    /// such write is that datacenter's *lag*. `None` if `to` is in this datacenter.
    pub(crate) fn crossing(&self, to: ServerIndex, since: Instant) -> Option<Crossing> {
        self.lags.begin(self.peers.far_datacenter(to)?, since)
    }

    /// Has anti-entropy bring `owner` a write, made at `since`, that no hint will deliver.
    pub(crate) fn leave_to_anti_entropy(&self, owner: ServerIndex, since: Instant) {
        if let Some(datacenter) = self.peers.far_datacenter(owner) {
            self.lags.dropped(datacenter, since);
        }
        self.peers.work(owner).anti_entropy[RecordKind::QuorumKey].request();
    }

    /// The lag of each other datacenter. Empty while this server serves no requests, because its disk may not be the
    /// one that accepted the writes.
    pub(crate) fn lag(&self) -> Vec<LagReport> {
        if self.peers.exclusion.get().is_some() || self.peers.far.views_awaited_since.get().is_some() {
            return Vec::new();
        }
        self.lags.report(|target| self.replica.hints_for(target).hints > 0)
    }

    /// What this server knows of a key as a stand-in for an owner in a sloppy quorum: its hints, and its record if it
    /// is an owner in another datacenter.
    pub(crate) async fn stand_in_record(&self, key: &Bytes) -> Result<Record, ReplicaError> {
        let mut record = self.replica.fetch_hints(key).await?;
        let ring = &self.peers.ring;
        if ring.datacenters().len() > 1 && ring.owns(self.peers.me, key) {
            let own = Some(self.replica.fetch(key).await?.entry()).filter(|own| !own.is_incomplete);
            record.merge(&own.ok_or(ReplicaError::Damaged)?.record);
        }
        Ok(record)
    }

    async fn merge_here(
        &self,
        key: &Bytes,
        record: &Bytes,
        options: WriteOptions,
    ) -> Result<Vec<Dot>, ReplicaError> {
        let record = read_record(record)?;
        self.replica.load(key).await?;
        self.peers.check()?;
        let options = WriteOptions { copies: self.copies_here(key, options.copies), ..options };
        let merged = self.replica.merge(key, &record, options, &Lease::unlimited())?;
        self.replica.done(merged.commit).await?;
        Ok(merged.missed)
    }

    /// Has `server` store a record as a hint for `owner`.
    pub(crate) async fn stand_in(
        &self,
        server: ServerIndex,
        owner: ServerIndex,
        key: Bytes,
        record: Bytes,
        options: WriteOptions,
        deadline: impl Into<CallDeadline>,
    ) -> Result<Vec<Dot>, OwnerAnswer> {
        let WriteOptions { durability, cause, .. } = options;
        merged(
            self.peers
                .ask(server, Ask::MergeHint { key, record, owner, durability, cause }, deadline)
                .await?,
        )
    }

    /// Conditional fetch: the record is transferred only if its digest differs from `known`.
    pub(crate) async fn fetch(
        &self,
        server: ServerIndex,
        key: Bytes,
        known: (EntryHash, &Record),
        deadline: impl Into<CallDeadline>,
    ) -> Result<FetchedRecord, OwnerAnswer> {
        if server == self.peers.me {
            let stored = self.here(deadline, self.replica.fetch(&key)).await?;
            let entry = stored.entry();
            return Ok(if entry.is_incomplete {
                FetchedRecord::Incomplete(entry.record)
            } else {
                FetchedRecord::Whole(entry.record)
            });
        }
        let fetched = match self.peers.ask(server, Ask::Fetch { key, known: known.0 }, deadline).await {
            Ok(ReplicaAnswer::Same) => Ok(FetchedRecord::Whole(known.1.clone())),
            Ok(ReplicaAnswer::Record(record)) => read_record(&record).map(FetchedRecord::Whole),
            Ok(ReplicaAnswer::Incomplete(record)) => read_record(&record).map(FetchedRecord::Incomplete),
            Ok(_) => return Err(another_question()),
            Err(reason) => return Err(reason),
        };
        fetched.map_err(to_owner_answer)
    }

    /// The merge of all hints that a server keeps for a key.
    pub(crate) async fn fetch_hints(
        &self,
        server: ServerIndex,
        key: Bytes,
        deadline: impl Into<CallDeadline>,
    ) -> Result<Record, OwnerAnswer> {
        if server == self.peers.me {
            return self.here(deadline, self.stand_in_record(&key)).await;
        }
        let answer = self.peers.ask(server, Ask::FetchHints { key }, deadline).await?;
        let ReplicaAnswer::Record(record) = answer else { return Err(another_question()) };
        read_record(&record).map_err(to_owner_answer)
    }

    /// Merges records received from `from`. All their keys must be cached.
    pub(crate) fn merge_at_hand(
        &self,
        from: SocketAddr,
        entries: &[DigestedEntry],
        options: WriteOptions,
        lease: &Lease,
    ) -> Merging {
        let merged = self.replica.merge_all(
            from,
            entries,
            options,
            |key| self.copies_here(key, options.copies),
            lease,
        );
        // A record that is too large to merge comes again and again. If it counted, no server would stay quiet for long
        // enough that all pairs have their complete passes.
        if options.cause == Cause::CatchUp
            && !matches!(merged, Err(ReplicaError::Refused(Refusal::Invalid(_))))
        {
            entries.iter().for_each(|entry| self.peers.far.caught_up(entry.record.len()));
        }
        merged
    }

    /// Loads the keys and merges records received from `from`. After an error, some may have been merged.
    pub(crate) async fn merge_received(
        &self,
        from: SocketAddr,
        entries: &[DigestedEntry],
        options: WriteOptions,
        lease: &Lease,
    ) -> Merging {
        if entries.len() < PIECE_LEN {
            return self.load_and_merge(from, entries, options, lease).await;
        }
        let mut merged = Merged::NOTHING;
        // So large a batch is background work. `pieces`, its throttle, chooses the chunk size and the pauses.
        for piece in entries.chunks(self.replica.pieces.bulk_len()) {
            merged.add(self.replica.pieces.next(self.load_and_merge(from, piece, options, lease)).await?);
        }
        Ok(merged)
    }

    /// Merges a run received from `from`. After an error, some of its records may have been merged.
    pub(crate) async fn merge_run(
        &self,
        from: SocketAddr,
        entries: &[DigestedEntry],
        options: WriteOptions,
        pacing: Pacing,
        lease: &Lease,
    ) -> Merging {
        let keys = Vec::from_iter(entries.iter().map(|entry| entry.key.clone()));
        let commit = Cell::new(0);
        let merge = |index: usize| {
            self.peers.check()?;
            let merged = self.merge_at_hand(from, &entries[index..=index], options, lease)?;
            commit.set(commit.get().max(merged.commit));
            Ok(())
        };
        self.replica.visit_run(RecordKind::QuorumKey, &keys, pacing, &merge).await?;
        Ok(Merged { commit: commit.get(), ..Merged::NOTHING })
    }

    async fn load_and_merge(
        &self,
        from: SocketAddr,
        entries: &[DigestedEntry],
        options: WriteOptions,
        lease: &Lease,
    ) -> Merging {
        let merge_loaded = |entries| {
            self.peers.check()?;
            self.merge_at_hand(from, entries, options, lease)
        };
        if self.replica.may_merge() && self.replica.load_now(entries.iter().map(|entry| &entry.key)) {
            return merge_loaded(entries);
        }
        // Each record is merged as soon as its key is loaded, because the next load may evict it.
        let mut merges = stream::iter(entries)
            .map(|entry| async move {
                self.replica.load_to_merge(&entry.key, lease).await?;
                merge_loaded(std::slice::from_ref(entry))
            })
            .buffer_unordered(LOADS_AT_ONCE);
        let mut merged = Merged::NOTHING;
        while let Some(one) = merges.next().await {
            merged.add(one?);
        }
        Ok(merged)
    }

    /// The N to store with a record, where 0 means the cluster's. A server that is not an owner holds an extra copy for
    /// a request with a larger N. If the sender has not given that N in `asked`, it is inferred from the ring.
    fn copies_here(&self, key: &[u8], asked: u16) -> u16 {
        let Peers { ring, me, .. } = &*self.peers;
        if asked > 0 || ring.owns_partition(*me, || self.replica.partition_of(key)) {
            return asked;
        }
        copies_implied(ring, *me, key)
    }

    /// Decodes a received record, and advances the clock past its timestamps.
    pub(crate) fn received(&self, from: SocketAddr, bytes: &Bytes) -> Result<Record, ReplicaError> {
        let record = read_record(bytes)?;
        self.clock.observe(from, &record);
        Ok(record)
    }

    /// Runs local work with the deadline and error type of a remote call.
    async fn here<A>(
        &self,
        deadline: impl Into<CallDeadline>,
        work: impl Future<Output = Result<A, ReplicaError>>,
    ) -> Result<A, OwnerAnswer> {
        match timeout_at(deadline.into().latest(), work).await {
            Ok(done) => done.map_err(to_owner_answer),
            Err(_) => Err(OwnerAnswer::TimedOut),
        }
    }
}

/// The bytes of keys and records.
pub(crate) fn len_of(entries: &[Entry]) -> usize {
    entries.iter().map(|entry| entry.key.len() + entry.record.len()).sum()
}

/// The records of a message that has no digests.
pub(crate) fn without_digests(entries: Vec<Entry>) -> Vec<DigestedEntry> {
    entries.into_iter().map(DigestedEntry::from).collect()
}

/// The error as clients see it.
pub(crate) fn to_owner_answer(error: ReplicaError) -> OwnerAnswer {
    OwnerAnswer::Refused(error.into())
}

/// A failure of the store, as other servers see it.
pub(crate) fn store_refusal(error: StoreError) -> Refusal {
    ReplicaError::from(error).into()
}

fn merged(answer: ReplicaAnswer) -> Result<Vec<Dot>, OwnerAnswer> {
    let ReplicaAnswer::Merged { missed } = answer else { return Err(another_question()) };
    Ok(missed)
}
