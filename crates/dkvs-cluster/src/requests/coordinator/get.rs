//! A quorum get with read repair (DeCandia et al. 2007, §4.5 and §5).
//!
//! Most gets need no coordinator: the client asks R owners itself, and is done if their digests match. If they differ,
//! or too few owners reply, the client sends the get here. The coordinator asks all N owners, merges the first R
//! replies, and writes the result back to stale owners until R of them hold it. Unlike Dynamo, it replies only then,
//! and leaves a stale owner that answers later to anti-entropy. [`dkvs_core::quorum::read`] decides each action.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::read::{Read, ReadStep};
use dkvs_core::quorum::scope::{Quorums, Scoped};
use dkvs_core::quorum::slots::Needed;
use dkvs_core::quorum::{Answer, Progress, Quorum};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Failure, Get, GetDone, OwnerAnswer, StandIn};
use dkvs_proto::record;
use dkvs_replica::client_view::{seen, values};
use dkvs_replica::{TOO_MANY_VERSIONS, WriteOptions};
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::timer::{Alarm, Timer, Times};
use super::{Coordinator, ask_owner, number, quorum_missed, stand_ins};
use crate::shared::owners::{FetchedRecord, Owners, to_owner_answer};

/// Delay before retrying a get that hit a corrupt copy.
const REPAIR_PAUSE: Duration = Duration::from_millis(10);

/// A read for a client, an edit or an eviction.
#[derive(Clone, Copy)]
pub(super) struct QuorumGet<'a> {
    pub(super) key: &'a Bytes,
    pub(super) quorums: &'a Quorums,
    pub(super) is_sloppy: bool,
    pub(super) times: Times,
    pub(super) lease: &'a Lease,
}

/// The record that R owners hold.
pub(super) struct QuorumRead {
    pub(super) record: Record,
    answered: Vec<ServerIndex>,
    stand_ins: Vec<StandIn>,
}

/// One attempt at a get.
struct ActiveGet<'a> {
    owners: &'a Rc<Owners>,
    key: &'a Bytes,
    /// The state machine that decides the get's next action.
    read: Read<OwnerAnswer>,
    /// The write options for read repair.
    options: WriteOptions,
    times: Times,
    lease: &'a Lease,
    /// The coordinator's own record. An owner whose record has the same digest need not send it.
    own_copy: Rc<OwnCopy>,
    under_way: FuturesUnordered<LocalBoxFuture<'static, GetReply>>,
}

/// The coordinator's record of the key. It is empty if the coordinator is not an owner, or could not read it.
struct OwnCopy {
    digest: EntryHash,
    record: Record,
}

enum GetReply {
    Fetched(ServerIndex, Result<Record, OwnerAnswer>),
    HintsFetched { owner: ServerIndex, server: ServerIndex, hints: Result<Record, OwnerAnswer> },
    Repaired(ServerIndex, Result<(), OwnerAnswer>),
}

impl Coordinator {
    /// Runs a client's get. The answer has the values of the merged record, and their context.
    pub(crate) async fn get(&self, get: Get, scoped: Scoped, lease: &Lease) -> Result<ClientAnswer, Failure> {
        let times = Times::new(get.timeout_ms, self.timeout_max, lease);
        let quorums = &self.quorums(get.n, get.r, 1, scoped).map_err(Failure::Refused)?;
        let asked = QuorumGet { key: &get.key, quorums, is_sloppy: get.sloppy, times, lease };
        let QuorumRead { record, answered, stand_ins } = self.read_quorum(asked).await?;
        Ok(ClientAnswer::Get(GetDone {
            values: values(&record, self.owners.clock.now()),
            context: seen(&self.owners.peers.endpoint.keys().contexts(), &get.key, record.vv()),
            answered,
            stand_ins,
        }))
    }

    /// Reads a key from a quorum. Retries briefly if a corrupt copy breaks the quorum, because the repair of that copy
    /// usually takes milliseconds.
    pub(super) async fn read_quorum(&self, get: QuorumGet<'_>) -> Result<QuorumRead, Failure> {
        let peers = &self.owners.peers;
        loop {
            let result = tokio::select! {
                biased;
                result = self.try_get(get) => result,
                // The ring has changed. The client asks again, on the new one.
                () = peers.over.cancelled() => Err(Failure::Refused(peers.check().err().unwrap_or(Refusal::Stopping))),
            };
            match result {
                Err(failure) if has_met_corruption(&failure) && Instant::now() < get.times.impatient => {
                    sleep(REPAIR_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn try_get(&self, get: QuorumGet<'_>) -> Result<QuorumRead, Failure> {
        let QuorumGet { key, quorums, is_sloppy, times, lease } = get;
        let slots = self.slots(key, quorums, is_sloppy);
        let me = self.owners.peers.me;
        let is_owner = slots.has(me);
        // This guard keeps tombstone GC away from the key, since read repair could bring back a value whose tombstone
        // was collected meanwhile.
        let _in_use = self.owners.replica.in_use().begin(key);
        let mut active = ActiveGet {
            owners: &self.owners,
            key,
            read: Read::new(slots, Needed::in_counts(quorums, Quorum::r), me),
            options: WriteOptions { copies: quorums.extra(), ..WriteOptions::BACKGROUND },
            times,
            lease,
            own_copy: Rc::new(OwnCopy { digest: EntryHash::ZERO, record: Record::new() }),
            under_way: FuturesUnordered::new(),
        };
        if is_owner {
            active.read_own_copy().await;
        }
        // The local copy is the best estimate of how long the other owners' copies are.
        let len = active.own_copy.record.value_len().min(self.read_bytes.limit());
        let _permit = self.read_bytes.try_take(len).ok_or(Failure::Refused(Refusal::Overloaded))?;
        active.run().await;
        active.outcome(quorums)
    }
}

impl ActiveGet<'_> {
    async fn read_own_copy(&mut self) {
        let me = self.owners.peers.me;
        if let Err(refusal) = self.owners.replica.check_up_to_date() {
            return self.read.failed(me, OwnerAnswer::Refused(refusal));
        }
        match timeout_at(self.times.impatient, self.owners.replica.fetch(self.key)).await {
            Ok(Ok(stored)) if stored.is_incomplete() => {
                self.read.failed(me, OwnerAnswer::Refused(Refusal::Damaged));
            }
            Ok(Ok(stored)) => {
                let record = stored.entry().record;
                self.read.replied(me, record.clone());
                self.own_copy = Rc::new(OwnCopy { digest: stored.fingerprint(), record });
            }
            Ok(Err(error)) => self.read.failed(me, to_owner_answer(error)),
            // The local disk is slow. Continue the read in parallel with the other owners, which may answer first.
            Err(_) => self.fetch(me),
        }
    }

    /// Performs the actions of the state machine until the get can be answered.
    async fn run(&mut self) {
        let mut timer = Timer::new(self.times);
        let mut due = pin!(sleep_until(timer.due));
        loop {
            match self.read.next(|server| self.owners.peers.is_up(server)) {
                ReadStep::Fetch(server) => self.fetch(server),
                ReadStep::FetchHints { owner, server } => self.fetch_hints(owner, server),
                ReadStep::Repair(server) => {
                    // No owner could store a merge that is too large to encode. The get is then refused.
                    let Some(merged) = self.read.target().filter(|merged| merged.fits()) else { return };
                    self.repair(server, record::to_vec(merged).into());
                }
                ReadStep::Answer => return,
                ReadStep::Wait => tokio::select! {
                    biased;
                    Some(reply) = self.under_way.next() => self.report(reply),
                    () = &mut due => {
                        match timer.fire(self.times, self.lease) {
                            Some(Alarm::Impatient) => self.read.impatient(),
                            Some(Alarm::TimeIsUp) => self.read.time_is_up(),
                            None => {}
                        }
                        due.as_mut().reset(timer.due);
                    }
                },
            }
        }
    }

    fn fetch(&mut self, server: ServerIndex) {
        let owners = self.owners.clone();
        let key = self.key.clone();
        let own = self.own_copy.clone();
        let deadline = self.times.deadline.of_call(self.lease);
        self.under_way.push(Box::pin(async move {
            let fetch = || owners.fetch(server, key.clone(), (own.digest, &own.record), deadline);
            let record = ask_owner(deadline, fetch).await.and_then(|copy| match copy {
                FetchedRecord::Whole(record) => Ok(record),
                FetchedRecord::Incomplete(_) => Err(OwnerAnswer::Refused(Refusal::Damaged)),
            });
            GetReply::Fetched(server, record)
        }));
    }

    /// Fetches the hints for the key from `server`, which may have stood in for `owner`.
    fn fetch_hints(&mut self, owner: ServerIndex, server: ServerIndex) {
        let owners = self.owners.clone();
        let key = self.key.clone();
        let deadline = self.times.deadline.of_call(self.lease);
        self.under_way.push(Box::pin(async move {
            let fetch = || owners.fetch_hints(server, key.clone(), deadline);
            GetReply::HintsFetched { owner, server, hints: ask_owner(deadline, fetch).await }
        }));
    }

    fn repair(&mut self, server: ServerIndex, merged: Bytes) {
        let owners = self.owners.clone();
        let key = self.key.clone();
        let options = self.options;
        let deadline = self.times.deadline.of_call(self.lease);
        self.under_way.push(Box::pin(async move {
            let merge = || owners.merge(server, key.clone(), merged.clone(), options, deadline);
            GetReply::Repaired(server, ask_owner(deadline, merge).await.map(drop))
        }));
    }

    /// Passes a reply to the state machine.
    fn report(&mut self, reply: GetReply) {
        match reply {
            GetReply::Fetched(owner, Ok(record)) => self.read.replied(owner, record),
            GetReply::Repaired(owner, Ok(())) => self.read.repaired(owner),
            GetReply::Fetched(owner, Err(reason)) | GetReply::Repaired(owner, Err(reason)) => {
                self.read.failed(owner, reason);
            }
            GetReply::HintsFetched { owner, server, hints: Ok(record) } => {
                self.read.stood_in(owner, server, record);
            }
            GetReply::HintsFetched { owner, server, hints: Err(_) } => {
                self.read.stand_in_failed(owner, server);
            }
        }
    }

    fn outcome(&self, quorums: &Quorums) -> Result<QuorumRead, Failure> {
        let read = &self.read;
        let stand_ins = stand_ins(read.stand_ins());
        // The merged record is known after R replies, but is the answer only once R owners hold it.
        let (Some(merged), Progress::Reached) = (read.target(), read.progress()) else {
            return Err(quorum_missed(
                number(quorums.total(Quorum::r)),
                read.answers(),
                stand_ins,
                self.times,
            ));
        };
        if !merged.fits() {
            return Err(Failure::Refused(Refusal::invalid(TOO_MANY_VERSIONS)));
        }
        let answered = read.answers().filter(|(_, answer)| matches!(answer, Answer::Ok));
        Ok(QuorumRead {
            record: merged.clone(),
            answered: answered.map(|(server, _)| server).collect(),
            stand_ins,
        })
    }
}

fn has_met_corruption(failure: &Failure) -> bool {
    let Failure::Quorum(missed) = failure else { return false };
    missed.owners.iter().any(|(_, answer)| *answer == OwnerAnswer::Refused(Refusal::Damaged))
}
