//! A quorum get with read repair (DeCandia et al. 2007, §4.5 and §5).
//!
//! Most gets need no coordinator: the client asks R owners itself, and is done if their digests match. If they differ,
//! or too few owners reply, the client sends the get here. The coordinator merges R replies and writes the result back
//! to stale owners. Unlike Dynamo, it replies only once R owners hold that result. [`dkvs_core::quorum::read`] decides
//! the steps.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::read::{Read, ReadStep};
use dkvs_core::quorum::scope::Scoped;
use dkvs_core::quorum::slots::Needed;
use dkvs_core::quorum::{Answer, Progress, Quorum};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{ClientAnswer, Failure, Get, GetDone, OwnerAnswer};
use dkvs_proto::record;
use dkvs_replica::client_view::{seen, values};
use dkvs_replica::{TOO_MANY_VERSIONS, Terms};
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::{Coordinator, READ_BYTES_MAX, Times, missed, number, on_one_ring, stand_ins};
use crate::deadline::CallDeadline;
use crate::owners::{Copy, told};

/// Delay before retrying a get that hit a corrupt copy.
const REPAIR_PAUSE: Duration = Duration::from_millis(10);

enum Event {
    Fetched(ServerIndex, Result<Record, OwnerAnswer>),
    HintsFetched { owner: ServerIndex, server: ServerIndex, hints: Result<Record, OwnerAnswer> },
    Repaired(ServerIndex, Result<(), OwnerAnswer>),
}

impl Coordinator {
    /// Retries briefly if a corrupt copy breaks the quorum, as corruption repair usually takes milliseconds.
    pub(crate) async fn get(
        self: &Rc<Self>,
        get: Get,
        scoped: Scoped,
        lease: &Lease,
    ) -> Result<ClientAnswer, Failure> {
        let times = self.times(get.timeout_ms, lease);
        let needs_repair = |failure: &Failure| match failure {
            Failure::Quorum(missed) => {
                missed.owners.iter().any(|(_, part)| *part == OwnerAnswer::Refused(Refusal::Damaged))
            }
            Failure::Refused(_) => false,
        };
        let peers = &self.owners.peers;
        loop {
            let done = tokio::select! {
                biased;
                done = self.try_get(&get, scoped, times, lease) => done,
                () = peers.over.cancelled() => Err(peers.check().err().map_or_else(stopping, Failure::Refused)),
            };
            match done {
                Err(failure) if needs_repair(&failure) && Instant::now() < times.impatient => {
                    sleep(REPAIR_PAUSE).await;
                }
                done => return done,
            }
        }
    }

    async fn try_get(
        self: &Rc<Self>,
        get: &Get,
        scoped: Scoped,
        times: Times,
        lease: &Lease,
    ) -> Result<ClientAnswer, Failure> {
        let quorums = self.quorums([get.n, get.r, 1], scoped).map_err(Failure::Refused)?;
        let slots = self.slots(&get.key, &quorums, get.sloppy);
        let owns = slots.has(self.owners.peers.me);
        let needed = Needed::in_counts(&quorums, Quorum::r);
        let me = self.owners.peers.me;
        let _in_use = self.owners.replica.in_use().begin(&get.key);
        let mut read = Read::new(slots, needed, me);
        let mut known = (EntryHash::ZERO, Record::new());
        let mut is_slow = false;
        if owns {
            match timeout_at(times.impatient, self.owners.replica.fetch(&get.key)).await {
                Ok(Ok(stored)) if stored.is_incomplete() => {
                    read.failed(me, OwnerAnswer::Refused(Refusal::Damaged));
                }
                Ok(Ok(stored)) => {
                    known = (stored.fingerprint(), stored.entry().record);
                    read.replied(me, known.1.clone());
                }
                Ok(Err(error)) => read.failed(me, told(error)),
                Err(_) => is_slow = true,
            }
        }
        let len = known.1.value_len().min(READ_BYTES_MAX);
        let _permit = self.read_bytes.try_take(len).ok_or(Failure::Refused(Refusal::Overloaded))?;
        let terms = Terms { copies: quorums.extra(), ..Terms::BACKGROUND };
        self.agree(&get.key, terms, &mut read, &Rc::new(known), is_slow, (times, lease)).await;

        let stand_ins = stand_ins(read.stand_ins());
        let (Progress::Reached, Some(target)) = (read.progress(), read.target()) else {
            return Err(missed(number(quorums.total(Quorum::r)), read.answers(), stand_ins, times));
        };
        if !target.fits() {
            return Err(Failure::Refused(Refusal::Invalid(TOO_MANY_VERSIONS.into())));
        }
        let answered = read.answers().filter(|(_, answer)| matches!(answer, Answer::Ok));
        Ok(ClientAnswer::Get(GetDone {
            values: values(target, self.owners.clock.now()),
            context: seen(&self.owners.peers.endpoint.keys().contexts(), &get.key, target.vv()),
            answered: answered.map(|(server, _)| server).collect(),
            stand_ins,
        }))
    }

    /// Drives the state machine until the get can be answered.
    async fn agree(
        self: &Rc<Self>,
        key: &Bytes,
        terms: Terms,
        read: &mut Read<OwnerAnswer>,
        known: &Rc<(EntryHash, Record)>,
        is_slow: bool,
        (times, lease): (Times, &Lease),
    ) {
        let deadline = || times.deadline.of_call(lease);
        let mut under_way = FuturesUnordered::new();
        if is_slow {
            // The other owners may answer before this server's disk.
            under_way.push(self.fetch(key, self.owners.peers.me, known, deadline()));
        }
        let mut time = Box::pin(sleep_until(times.impatient));
        let mut is_patient = true;
        loop {
            match read.next(|server| self.owners.peers.is_up(server)) {
                ReadStep::Answer => return,
                ReadStep::Fetch(server) => under_way.push(self.fetch(key, server, known, deadline())),
                ReadStep::FetchHints { owner, server } => {
                    under_way.push(self.fetch_hints(key, owner, server, deadline()));
                }
                ReadStep::Repair(server) => match read.target().filter(|target| target.fits()) {
                    Some(target) => {
                        under_way.push(self.repair(
                            key,
                            server,
                            record::to_vec(target).into(),
                            terms,
                            deadline(),
                        ));
                    }
                    // The merged record is too large to encode, so no owner could store it. The get is refused.
                    None => return,
                },
                ReadStep::Wait => tokio::select! {
                    biased;
                    Some(event) = under_way.next() => match event {
                        Event::Fetched(owner, Ok(record)) => read.replied(owner, record),
                        Event::Repaired(owner, Ok(())) => read.repaired(owner),
                        Event::Fetched(owner, Err(reason)) | Event::Repaired(owner, Err(reason)) => {
                            read.failed(owner, reason);
                        }
                        Event::HintsFetched { owner, server, hints: Ok(record) } => {
                            read.stood_in(owner, server, record);
                        }
                        Event::HintsFetched { owner, server, hints: Err(_) } => {
                            read.stand_in_failed(owner, server);
                        }
                    },
                    () = &mut time => {
                        if std::mem::take(&mut is_patient) {
                            read.impatient();
                            time.as_mut().reset(times.deadline.regular);
                        } else if let Some(later) = times.deadline.renewed(lease, time.deadline()) {
                            time.as_mut().reset(later);
                        } else {
                            read.time_is_up();
                        }
                    }
                },
            }
        }
    }

    fn fetch(
        self: &Rc<Self>,
        key: &Bytes,
        server: ServerIndex,
        known: &Rc<(EntryHash, Record)>,
        deadline: CallDeadline,
    ) -> LocalBoxFuture<'static, Event> {
        let coordinator = self.clone();
        let key = key.clone();
        let known = known.clone();
        Box::pin(async move {
            let known = (known.0, &known.1);
            let fetch = || coordinator.owners.fetch(server, key.clone(), known, deadline);
            let copy = on_one_ring(deadline.at, fetch).await;
            let record = copy.and_then(|copy| match copy {
                Copy::Whole(record) => Ok(record),
                Copy::Incomplete(_) => Err(OwnerAnswer::Refused(Refusal::Damaged)),
            });
            Event::Fetched(server, record)
        })
    }

    fn fetch_hints(
        self: &Rc<Self>,
        key: &Bytes,
        owner: ServerIndex,
        server: ServerIndex,
        deadline: CallDeadline,
    ) -> LocalBoxFuture<'static, Event> {
        let coordinator = self.clone();
        let key = key.clone();
        Box::pin(async move {
            let fetch = || coordinator.owners.fetch_hints(server, key.clone(), deadline);
            let hints = on_one_ring(deadline.at, fetch).await;
            Event::HintsFetched { owner, server, hints }
        })
    }

    fn repair(
        self: &Rc<Self>,
        key: &Bytes,
        server: ServerIndex,
        record: Bytes,
        terms: Terms,
        deadline: CallDeadline,
    ) -> LocalBoxFuture<'static, Event> {
        let coordinator = self.clone();
        let key = key.clone();
        Box::pin(async move {
            let merge = || {
                let key = key.clone();
                let record = record.clone();
                coordinator.owners.merge(server, key, record, terms, deadline)
            };
            Event::Repaired(server, on_one_ring(deadline.at, merge).await.map(drop))
        })
    }
}

fn stopping() -> Failure {
    Failure::Refused(Refusal::Stopping)
}
