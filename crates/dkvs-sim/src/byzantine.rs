//! A byzantine peer: a host that authenticates as a server and sends nonsense.
//!
//! It has a valid credential and names the right ring. Then it sends what no server would: huge counters, future
//! timestamps, version vectors and siblings up to the limits of a record, forged dots of real servers, invented
//! contexts, keys of any bytes, and bodies that are truncated or have flipped bits.
//!
//! Servers trust each other's merges, so this peer can add values to a key, or hide values with a vector that covers
//! them. It therefore sends well-formed nonsense only for keys that no client uses. What it sends for clients' keys
//! must be refused. The run must survive: no server panics, every record on disk stays readable, and all limits and all
//! guarantees for clients' keys hold.
//!
//! It also exhausts the sessions of a server that has few. It does not exhaust TCP connections.

mod barriers;
mod copies;
mod registers;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_auth::Keys;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, OpId, Record, Sibling, Write};
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::limits::{SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};
use dkvs_core::membership::view::View;
use dkvs_core::merkle::EntryHash;
use dkvs_core::quorum::scope::{Scope, Scoped};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::ring::{Ring, RingId};
use dkvs_fake_disk::flip;
use dkvs_net::scripted::Scripted;
use dkvs_net::{CallOptions, Endpoint, EndpointConfig, Socket};
use dkvs_proto::context::ContextKeys;
use dkvs_proto::frame::{Frame, Kind};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, Get, Put, PutBody, Token};
use dkvs_proto::message::replica::{Ask, Cause, Entry, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::{Answer, Durability, Refusal, Request};
use dkvs_proto::record;
use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use tokio::time::{Instant, sleep, timeout};

use crate::history::registers::Name;
use crate::host::Host;
use crate::names::key_of;
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::socket::SimSocket;
use crate::trace::now;

/// Longest pause between two messages.
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Timeout of its requests.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Ordinary fields of its requests. The nonsense is in the other ones.
const DURABILITY: Durability = Durability::Memory;
const CAUSE: Cause = Cause::Background;

/// The number of its own keys.
const KEYS: u32 = 3;

/// The number of concurrent sessions. Some servers allow fewer.
const SESSIONS: u64 = 32;

/// Part of its acts that are read barriers, in runs with readers.
const BARRIERS: f64 = 0.15;

/// Part of its acts that leave an undecided state.
const UNDECIDED: f64 = 0.05;

struct Byzantine {
    shared: Arc<Shared>,
    endpoint: Endpoint,
    /// A socket for messages that the endpoint would refuse to send.
    raw: SimSocket,
    /// The scripted senders of these messages, one for each server and session.
    processes: BTreeMap<(SocketAddr, u64), Scripted>,
    next_id: u64,
    /// The ring that the servers are on, as far as they have told it.
    ring: RingId,
    /// Actors seen in servers' records.
    known: Vec<Actor>,
    /// The last decided state with a value that it has seen of each client's register.
    decided: BTreeMap<Name, Bytes>,
    random: StdRng,
}

/// Sends nonsense until the faults end.
pub(crate) async fn run(shared: Arc<Shared>, host: Host) -> io::Result<()> {
    let socket =
        || SimSocket::for_calls(shared.ips[host], shared.network_faults.clone(), shared.trace.clone());
    let seed = seed::derive(shared.plan.seed, "mad endpoint", 0);
    let mut byzantine = Byzantine {
        endpoint: Endpoint::start(
            socket().await?,
            EndpointConfig { is_simulated: true, ..EndpointConfig::default() },
            seed,
        ),
        raw: socket().await?,
        processes: BTreeMap::new(),
        next_id: 1,
        ring: shared.ring.id(),
        known: Vec::new(),
        decided: BTreeMap::new(),
        random: seed::random(shared.plan.seed, "mad", 0),
        shared,
    };
    while !byzantine.shared.is_healed() {
        sleep(PAUSE_MAX.mul_f64(byzantine.random.random_range(0.0..1.0))).await;
        byzantine.act().await;
    }
    Ok(())
}

impl Byzantine {
    async fn act(&mut self) {
        let to = *pick(&self.shared.addresses, &mut self.random);
        // The first ring ends when all servers have met.
        if self.ring == self.shared.ring.id()
            && let Some(Answer::Admin(AdminAnswer::Ring(report, _))) =
                self.ask(to, Request::Admin(AdminRequest::Ring)).await
        {
            let view = View::try_from(&report.view).expect("servers tell a view");
            self.ring = Ring::of(&view).expect("a view has a ring").id();
        }
        self.note_decided();
        self.send_late_copy().await;
        if self.random.random_bool(UNDECIDED) {
            return self.leave_undecided(to).await;
        }
        if self.shared.plan.readers() > 0 && self.random.random_bool(BARRIERS) {
            return self.bogus_barriers(to).await;
        }
        match self.random.random_range(0..15) {
            0..=3 => {
                let merge = self.bogus_merge(to);
                self.ask(to, merge).await;
            }
            4 | 5 => {
                let request = self.bogus_request();
                self.ask(to, request).await;
            }
            6 => self.learn(to).await,
            7 => self.another_ring(to).await,
            8 => self.crowd(to).await,
            9 | 10 => self.damaged(to).await,
            11 | 12 => {
                let vote = self.bogus_vote(to);
                self.ask(to, vote).await;
            }
            _ => {
                let order = self.bogus_order(to);
                self.ask(to, order).await;
            }
        }
    }

    async fn ask(&mut self, to: SocketAddr, request: Request) -> Option<Answer> {
        let (kind, body) = request.encode();
        let answer = self.endpoint.call(to, &request, CallOptions::until(Instant::now() + TIMEOUT)).await;
        let heard =
            answer.as_ref().map_or_else(ToString::to_string, |answer| format!("{:?}", answer.encode().0));
        self.shared.trace.note(now(), format_args!("mad {kind:?} of {} bytes to {to}: {heard}", body.len()));
        answer.ok()
    }

    /// Returns a key that no client uses.
    fn key(&mut self) -> Bytes {
        let any: Vec<u8> = match self.random.random_range(0..20) {
            0 => b"../../mad\0".into(),
            1 => vec![0xff; self.random.random_range(0..40_000)],
            2 => Vec::new(),
            _ => format!("mad-{}", self.random.random_range(0..KEYS)).into(),
        };
        any.into()
    }

    fn actor(&mut self) -> Actor {
        if !self.known.is_empty() && self.random.random_bool(0.5) {
            let known = *pick(&self.known, &mut self.random);
            // The server may be about to begin this epoch.
            return Actor { epoch: known.epoch.saturating_add(self.random.random_range(0..20)), ..known };
        }
        let epoch = *pick(&[0, 1, 2, u32::MAX], &mut self.random);
        Actor { incarnation: self.random.next_u64() >> *pick(&[0, 61], &mut self.random), epoch }
    }

    fn dot(&mut self) -> Dot {
        let counter = *pick(&[1, 2, 1_000, u64::MAX - 1, u64::MAX], &mut self.random);
        Dot { actor: self.actor(), counter }
    }

    fn vector(&mut self) -> VersionVector {
        let len = *pick(&[0, 1, 3, 30, VERSION_VECTOR_LEN_MAX - 1, VERSION_VECTOR_LEN_MAX], &mut self.random);
        let mut vector = VersionVector::new();
        while vector.len() < len {
            vector.add(self.dot());
        }
        vector
    }

    fn record(&mut self) -> Record {
        let vector = self.vector();
        let capacity = SIBLINGS_LEN_MAX.min(VERSION_VECTOR_LEN_MAX - vector.len());
        let len = (*pick(&[0, 1, 1, 5, 200, SIBLINGS_LEN_MAX], &mut self.random)).min(capacity);
        let siblings: Vec<Sibling> = (0..len).map(|_| self.sibling()).collect();
        Record::from_siblings(vector, siblings).unwrap_or_default()
    }

    fn sibling(&mut self) -> Sibling {
        let hlc = *pick(&[0, 1 << 16, 59_000 << 16, u64::MAX], &mut self.random);
        let op = OpId { client: self.random.next_u64(), sequence: u64::MAX };
        let body = match self.random.random_range(0..10) {
            0..=3 => Body::Tombstone,
            4..=8 => Body::Value(vec![b'!'; self.random.random_range(0..20)].into()),
            _ => Body::Value(vec![b'!'; 10_000].into()),
        };
        let expires = self.random.random_bool(0.1).then_some(1);
        Sibling { dot: self.dot(), write: Write { op, hlc: Hlc::from_bits(hlc), expires, body } }
    }

    /// Draws a request that another server of the ring might send to this one.
    fn to_server(&self, to: SocketAddr, ring: RingId, ask: Ask) -> Request {
        let servers = self.shared.ring.servers().indices();
        let meant = servers.zip(&self.shared.addresses).find(|(_, address)| **address == to);
        let to = meant.map_or(ServerIndex::new(0), |(server, _)| server);
        let from = ServerIndex::new(u16::from(to == ServerIndex::new(0)));
        Request::Replica(ReplicaRequest { ring, from, to, ask })
    }

    fn bogus_merge(&mut self, to: SocketAddr) -> Request {
        let (ring, key, record) = (self.ring, self.key(), record::to_vec(&self.record()).into());
        let (durability, cause) = (DURABILITY, CAUSE);
        // The number may or may not be that of a server.
        let owner = ServerIndex::new(u16::try_from(self.next_id % 9).unwrap_or_default());
        let ask = match self.next_id % 4 {
            0 => Ask::MergeHint { key, record, owner, durability, cause },
            1 => Ask::FetchHints { key },
            2 if self.shared.plan.datacenters.is_some() => {
                let copies = *pick(&[0, 0, 2, u16::MAX], &mut self.random);
                Ask::Relay { entries: vec![Entry { key, record }], durability, cause, copies }
            }
            _ => Ask::merge(vec![Entry { key, record }], durability, cause, 0),
        };
        self.to_server(to, ring, ask)
    }

    /// Draws a client request for one of its own keys, which makes the servers read the records that it has merged.
    fn bogus_request(&mut self) -> Request {
        let (ring, key) = (self.ring, self.key());
        let n = *pick(&[1, 3, 3, 3, 0, u16::MAX], &mut self.random);
        let quorum = *pick(&[1, 2, 2, 3, 0, u16::MAX], &mut self.random);
        let timeout_ms = *pick(&[0, 300, 300, u32::MAX], &mut self.random);
        let request = match self.random.random_range(0..6) {
            0 => Request::Client(ClientRequest::Get(
                Get { ring, key, n, r: quorum, timeout_ms, sloppy: self.next_id.is_multiple_of(3) },
                Default::default(),
            )),
            1 if self.next_id.is_multiple_of(2) => Request::Admin(AdminRequest::Explain { ring, key }),
            1 => Request::Admin(AdminRequest::Scan { after: Some(Token(key)), len_max: u32::MAX }),
            _ => self.bogus_put(n, quorum, timeout_ms),
        };
        if self.shared.plan.datacenters.is_some() { self.in_some_scope(request) } else { request }
    }

    fn in_some_scope(&mut self, request: Request) -> Request {
        let home = *pick(&[None, Some(0), Some(1), Some(u8::MAX)], &mut self.random);
        let scoped = Scoped { scope: *pick(&Scope::ALL, &mut self.random), home };
        match request {
            Request::Client(ClientRequest::Get(get, _)) => Request::Client(ClientRequest::Get(get, scoped)),
            Request::Client(ClientRequest::Put(put, _)) => Request::Client(ClientRequest::Put(put, scoped)),
            Request::Client(_) | Request::Admin(_) | Request::Replica(_) => request,
        }
    }

    fn bogus_put(&mut self, n: u16, w: u16, timeout_ms: u32) -> Request {
        let (ring, key) = (self.ring, self.key());
        let context =
            self.random.random_bool(0.5).then(|| Token(ContextKeys::open().encode(&key, &self.vector())));
        Request::Client(ClientRequest::Put(
            Put {
                ring,
                key,
                body: PutBody::Tombstone,
                context,
                n,
                w,
                op: OpId { client: 7, sequence: self.random.next_u64() },
                timeout_ms,
                forwarded: self.random.random_bool(0.5),
                durability: Durability::Fsync,
                expires: None,
                sloppy: self.next_id.is_multiple_of(3),
                written: None,
            },
            Default::default(),
        ))
    }

    fn clients_key(&mut self) -> Bytes {
        key_of(&pick(&self.shared.plan.keys, &mut self.random).name)
    }

    /// Learns the actors of servers from a record. Any peer may fetch one.
    async fn learn(&mut self, to: SocketAddr) {
        let (key, known) = (self.clients_key(), EntryHash::ZERO);
        let request = self.to_server(to, self.ring, Ask::Fetch { key, known });
        if let Some(Answer::Replica(ReplicaAnswer::Record(bytes))) = self.ask(to, request).await
            && let Ok(record) = record::decode(&bytes)
        {
            self.known =
                record.vv().iter().map(|dot| dot.actor).filter(|actor| !actor.is_initial()).collect();
            self.impersonate(to).await;
        }
    }

    /// Forges future dots of the servers' actors, and then makes this server write the same key.
    async fn impersonate(&mut self, to: SocketAddr) {
        let to_come = |actor: &Actor| {
            let first = *actor;
            (0..20).map(move |ahead| Actor { epoch: first.epoch.saturating_add(ahead), ..first })
        };
        let dots = self.known.iter().flat_map(to_come).map(|actor| Dot { actor, counter: u64::MAX });
        let record = Record::from_siblings(dots.collect(), Vec::new()).unwrap_or_default();
        let (ring, key) = (self.ring, Bytes::from_static(b"mad-0"));
        let (record, durability, cause) = (record::to_vec(&record).into(), DURABILITY, CAUSE);
        let merge = Ask::merge(vec![Entry { key: key.clone(), record }], durability, cause, 0);
        self.ask(to, self.to_server(to, ring, merge)).await;
        let op = OpId { client: 7, sequence: self.random.next_u64() };
        let (body, context, n) = (PutBody::Tombstone, None, self.shared.plan.servers);
        let put = Put {
            ring,
            key,
            body,
            context,
            n,
            w: 1,
            op,
            timeout_ms: 300,
            forwarded: false,
            durability: DURABILITY,
            expires: None,
            sloppy: false,
            written: None,
        };
        self.ask(to, Request::Client(ClientRequest::Put(put, Default::default()))).await;
    }

    /// Sends a request for another ring. Servers must refuse it, also for clients' keys.
    async fn another_ring(&mut self, to: SocketAddr) {
        let (ring, key) = (RingId::from_bits(self.random.next_u64()), self.clients_key());
        let (record, durability, cause) = (record::to_vec(&self.record()).into(), DURABILITY, CAUSE);
        let merge = Ask::merge(vec![Entry { key: key.clone(), record }], durability, cause, 0);
        if let Some(answer) = self.ask(to, self.to_server(to, ring, merge)).await {
            let is_refused =
                matches!(&answer, Answer::Replica(ReplicaAnswer::Refused(why)) if suits_another_ring(why));
            assert!(is_refused, "a merge for another ring was answered {answer:?}");
        }
        let op = OpId { client: 7, sequence: 7 };
        let (body, context) = (PutBody::Tombstone, None);
        let scoped = self.shared.ring.has_datacenters().then(Scoped::default);
        let put = Put {
            ring,
            key,
            body,
            context,
            n: 3,
            w: 1,
            op,
            timeout_ms: 300,
            forwarded: false,
            durability: DURABILITY,
            expires: None,
            sloppy: false,
            written: None,
        };
        if let Some(answer) =
            self.ask(to, Request::Client(ClientRequest::Put(put, scoped.unwrap_or_default()))).await
        {
            let is_refused = matches!(
                &answer,
                Answer::Client(ClientAnswer::Failed(Failure::Refused(why))) if suits_another_ring(why)
            );
            assert!(is_refused, "a put for another ring was answered {answer:?}");
        }
    }

    /// Sends a truncated, extended or bit-flipped body in a valid datagram.
    async fn damaged(&mut self, to: SocketAddr) {
        let request = match self.random.random_range(0..5) {
            0 | 1 => self.bogus_merge(to),
            2 | 3 => self.bogus_request(),
            _ => self.bogus_order(to),
        };
        self.send_damaged(to, &request).await;
    }

    async fn send_damaged(&mut self, to: SocketAddr, request: &Request) {
        let (kind, mut body) = request.encode();
        body.truncate(60_000);
        match self.random.random_range(0..3) {
            0 if !body.is_empty() => body.truncate(self.random.random_range(0..body.len())),
            1 => body.push(0),
            _ => flip(&mut body, &mut self.random),
        }
        self.next_id += 1;
        let session = self.next_id % SESSIONS;
        self.greet(to, [session]).await;
        self.send(to, session, kind, &body);
    }

    /// Sends the same put in many sessions. The server would have to remember each.
    async fn crowd(&mut self, to: SocketAddr) {
        let (kind, body) = self.bogus_put(1, 1, 300).encode();
        self.greet(to, 0..SESSIONS).await;
        for session in 0..SESSIONS {
            self.next_id += 1;
            self.send(to, session, kind, &body);
        }
    }

    fn send(&mut self, to: SocketAddr, session: u64, kind: Kind, body: &[u8]) {
        let frame = Frame { kind, id: self.next_id, expires: 0, body };
        let process = self.processes.get_mut(&(to, session));
        if let Some(datagram) = process.and_then(|process| process.says(to, self.next_id, &[frame])) {
            // A failed send does not matter.
            let _ = self.raw.send(to, &datagram, datagram.len());
        }
    }

    /// Starts handshakes with a server, and waits only briefly for the answers, because a server may ignore hellos.
    async fn greet(&mut self, to: SocketAddr, sessions: impl IntoIterator<Item = u64>) {
        for session in sessions {
            // 0 is not a valid session.
            let mut process = Scripted::new(Keys::open(), session + 1).simulated();
            let hello = process.hello(to);
            let _ = self.raw.send(to, &hello, hello.len());
            self.processes.insert((to, session), process);
        }
        let (raw, processes) = (&self.raw, &mut self.processes);
        let mut hear = |from: SocketAddr, datagram: &mut [u8]| {
            for (_, process) in processes.range_mut((from, 0)..=(from, u64::MAX)) {
                process.hears(from, datagram);
            }
        };
        let listen = async {
            while raw.readable().await.is_ok() {
                // There may be no datagram after all.
                let _ = raw.try_recv(&mut hear);
            }
        };
        let _ = timeout(TIMEOUT / 4, listen).await;
    }
}

/// A server that serves nobody says so before it looks at the ring.
fn suits_another_ring(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::WrongRing { .. } | Refusal::Storage(_))
}
