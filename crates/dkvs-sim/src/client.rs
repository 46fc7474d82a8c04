//! The client of one machine: the real library on a simulated port. Each operation goes into the history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use dkvs::{Client, ClientConfig, Context, Error, ServerName, StandIn};
use dkvs_core::causal::record::OpId;
use dkvs_core::causal::version::VersionVector;
use dkvs_replica::WallClock;
use tokio::sync::Mutex;
use tokio::time::Duration;

use crate::clock::wall_clock;
use crate::history::{Action, Counted, Operation, Outcome, ValueId};
use crate::host::Host;
use crate::plan::{KeyPlan, QuorumPlan};
use crate::seed;
use crate::shared::Shared;
use crate::socket::SimSocket;
use crate::trace::{micros, now};

/// The contents of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewValue {
    /// The length of the value; `None` to delete.
    len: Option<usize>,
    /// The time to live; `None` for ever, and for a deletion.
    ttl: Option<Duration>,
}

impl NewValue {
    /// Returns a value of this length, or a deletion.
    pub(crate) fn of(len: Option<usize>, ttl: Option<Duration>) -> Self {
        Self { len, ttl: ttl.filter(|_| len.is_some()) }
    }
}

/// A client that several workers share.
pub(crate) struct Recorded {
    client: Client<SimSocket>,
    host: Host,
    /// Number of writes so far. It is the sequence number of the next write.
    writes: AtomicU64,
    shared: Arc<Shared>,
}

impl Recorded {
    /// Starts a client on this machine, the first or a later one.
    pub(crate) async fn start(shared: Arc<Shared>, host: Host, number: u64) -> Result<Arc<Self>, Error> {
        // It shares the wall clock of some server, so that faults of clocks hit clients too.
        let clock = wall_clock(&shared.servers[host % shared.servers.len()].clock);
        Self::with_clock(shared, host, number, clock).await
    }

    /// Starts a client that dates its changes by `clock`.
    pub(crate) async fn with_clock(
        shared: Arc<Shared>,
        host: Host,
        number: u64,
        clock: WallClock,
    ) -> Result<Arc<Self>, Error> {
        let (network_faults, trace) = (shared.network_faults.clone(), shared.trace.clone());
        let socket = SimSocket::for_calls(shared.ips[host], network_faults, trace).await?;
        // With small limits, a front end would use them up for the probes of its peers.
        let is_front_end = host < shared.servers.len();
        let config = ClientConfig {
            timeout: shared.plan.timeout,
            silence_max: shared.plan.silence_max(),
            endpoint: if is_front_end { shared.plan.endpoint.clone() } else { shared.plan.client_endpoint() },
            seed: Some(seed::derive(shared.plan.seed, "client", host as u64 + (number << 32))),
            ..ClientConfig::default()
        };
        let ring = shared.known();
        let addresses = shared.addresses_on(&ring);
        let client = Client::with_socket(socket, ring.as_ref().clone(), addresses, None, config)?;
        client.set_wall_clock(clock);
        Ok(Arc::new(Self { client, host, writes: AtomicU64::new(0), shared }))
    }
}

impl Recorded {
    /// The client itself, for requests that are not about quorum keys.
    pub(crate) fn client(&self) -> &Client<SimSocket> {
        &self.client
    }

    pub(crate) fn host(&self) -> Host {
        self.host
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Whether the faults have ended, and all servers that the client knows have left. Its program then needs a new
    /// list of servers.
    pub(crate) fn is_stranded(&self) -> bool {
        let (known, ring) = (self.shared.known(), self.client.ring());
        let knows_member = ring.servers().iter().any(|entry| known.servers().position(&entry.name).is_some());
        self.shared.is_healed() && known.epoch() > ring.epoch() && !knows_member
    }
}

impl Drop for Recorded {
    fn drop(&mut self) {
        self.shared.recorder.lived(format!("the client on host {}", self.host), self.client.levels());
    }
}

/// A machine whose workers share a client. A fault may demand a new client, which has not talked to any
/// server. The operations of the old one end by themselves.
pub(crate) struct Machine {
    shared: Arc<Shared>,
    host: Host,
    client: Mutex<(u64, Arc<Recorded>)>,
}

impl Machine {
    /// Starts a machine with its first client.
    pub(crate) async fn start(shared: Arc<Shared>, host: Host) -> Result<Arc<Self>, Error> {
        let client = Mutex::new((0, Recorded::start(shared.clone(), host, 0).await?));
        Ok(Arc::new(Self { shared, host, client }))
    }

    /// Returns the client to use now.
    pub(crate) async fn client(&self) -> Result<Arc<Recorded>, Error> {
        let mut client = self.client.lock().await;
        if client.1.is_stranded() {
            self.shared.renewals[self.host].fetch_add(1, Ordering::Relaxed);
        }
        let number = self.shared.clients_wanted(self.host);
        if client.0 < number {
            *client = (number, Recorded::start(self.shared.clone(), self.host, number).await?);
        }
        Ok(client.1.clone())
    }
}

/// One worker of a machine. It does one operation at a time and remembers the contexts that it has seen.
pub(crate) struct Worker {
    recorded: Arc<Recorded>,
    /// The worker's number in the history.
    number: u32,
    seen: BTreeMap<String, Context>,
}

impl Worker {
    pub(crate) fn new(recorded: Arc<Recorded>) -> Self {
        let number = recorded.shared.recorder.new_client();
        Self { recorded, number, seen: BTreeMap::new() }
    }

    /// The client in use.
    pub(crate) fn client(&self) -> &Recorded {
        &self.recorded
    }

    /// Changes to this client.
    pub(crate) fn use_client(&mut self, client: Arc<Recorded>) {
        self.recorded = client;
    }

    /// Returns the last context that the worker has seen for a key, if any.
    pub(crate) fn seen(&self, key: &KeyPlan) -> Option<Context> {
        self.seen.get(&key.name).cloned()
    }

    /// Reads a key. Returns whether it succeeded.
    pub(crate) async fn get(&mut self, key: &KeyPlan, quorum: QuorumPlan, timeout: Duration) -> bool {
        let id = self.call(key, quorum, quorum.r, timeout, Action::Read);
        let get = self.recorded.client.get(key.name.clone()).sloppy(quorum.sloppy);
        let got = get.n(quorum.n).r(quorum.r).timeout(timeout).await;
        let outcome = match &got {
            Ok(got) => Outcome::Read {
                values: got.siblings().iter().map(|value| value.as_ref().map(value_id)).collect(),
                context: open(got.context()),
            },
            Err(_) => Outcome::Unavailable,
        };
        self.note(id, &outcome, got.as_ref().err());
        self.recorded.shared.recorder.returned(id, now(), outcome);
        if let Ok(got) = &got {
            self.counted(id, got.answered(), got.stand_ins());
            self.seen.insert(key.name.clone(), got.context().clone());
        }
        got.is_ok()
    }

    /// Writes a key.
    pub(crate) async fn write(
        &mut self,
        key: &KeyPlan,
        quorum: QuorumPlan,
        timeout: Duration,
        context: Option<Context>,
        NewValue { len, ttl }: NewValue,
    ) {
        let shared = self.recorded.shared.clone();
        let write = shared.recorder.new_write();
        let action = Action::Write {
            value: len.map(|_| write),
            write,
            context: context.as_ref().map(open),
            ttl_ms: ttl.map(|ttl| micros(ttl) / 1_000),
        };
        let id = self.call(key, quorum, quorum.w, timeout, action);
        let client = &self.recorded.client;
        let put = match len {
            Some(len) => client.put(key.name.clone(), value(write, len)),
            None => client.delete(key.name.clone()),
        };
        let put = put.n(quorum.n).w(quorum.w).sloppy(quorum.sloppy).timeout(timeout);
        let put = match &context {
            Some(context) => put.context(context),
            None => put,
        };
        let put = match ttl {
            Some(ttl) => put.ttl(ttl),
            None => put,
        };
        // The client numbers its writes when they are first polled, which is now.
        let sequence = self.recorded.writes.fetch_add(1, Ordering::Relaxed);
        let op = OpId { client: client.id(), sequence };
        shared.trace.note(now(), format_args!("client {} sends #{id} as {op:?}", self.number));
        shared.recorder.wrote(op, write);
        let written = put.await;
        let outcome = match &written {
            Ok(written) => Outcome::Written { context: open(written.context()) },
            Err(error) if error.nothing_was_written() => Outcome::Failed,
            Err(_) => Outcome::Unknown,
        };
        self.note(id, &outcome, written.as_ref().err());
        if outcome == Outcome::Unknown {
            self.number = shared.recorder.new_client();
        }
        shared.recorder.returned(id, now(), outcome);
        if let Ok(written) = written {
            self.counted(id, written.acked(), written.stand_ins());
            self.seen.insert(key.name.clone(), written.context().clone());
        }
    }

    /// Notes the servers that counted for the operation.
    fn counted(&self, id: usize, owners: &[ServerName], stand_ins: &[StandIn]) {
        let Shared { ring, recorder, .. } = &*self.recorded.shared;
        let index = |name: &ServerName| ring.servers().position(name);
        let owners = owners.iter().filter_map(index).collect();
        let pair = |stand_in: &StandIn| Some((index(&stand_in.server)?, index(&stand_in.owner)?));
        let stand_ins = stand_ins.iter().filter_map(pair).collect();
        recorder.counted(id, Counted { owners, stand_ins });
    }

    fn call(
        &self,
        key: &KeyPlan,
        QuorumPlan { n, sloppy, .. }: QuorumPlan,
        quorum: usize,
        timeout: Duration,
        action: Action,
    ) -> usize {
        let called = now();
        let operation = Operation {
            id: 0,
            client: self.number,
            key: key.name.clone(),
            n,
            quorum,
            sloppy,
            called,
            returned: None,
            deadline: called + micros(timeout),
            action,
            outcome: Outcome::Pending,
        };
        let trace = &self.recorded.shared.trace;
        let kind = if sloppy { " sloppy" } else { "" };
        let what = format!("{} n={n} quorum={quorum}{kind} {:?}", operation.key, operation.action);
        let id = self.recorded.shared.recorder.called(operation);
        trace.note(called, format_args!("client {} calls #{id}: {what}", self.number));
        id
    }

    fn note(&self, id: usize, outcome: &Outcome, error: Option<&Error>) {
        let why = error.map(|error| format!(" ({error})")).unwrap_or_default();
        let trace = &self.recorded.shared.trace;
        trace.note(now(), format_args!("client {} hears #{id}: {outcome:?}{why}", self.number));
    }
}

/// Returns the bytes of a value: its number, then filling.
pub(crate) fn value(write: ValueId, len: usize) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + len);
    bytes.put_u64(write);
    bytes.put_bytes(b'.', len);
    bytes.freeze()
}

/// Returns the number in a value, or 0 if there is none. No write has number 0.
pub(crate) fn value_id(value: &Bytes) -> ValueId {
    let filling_is_whole = value.iter().skip(8).all(|&byte| byte == b'.');
    match value.first_chunk() {
        Some(number) if filling_is_whole => u64::from_be_bytes(*number),
        Some(_) | None => 0,
    }
}

fn open(context: &Context) -> VersionVector {
    dkvs_proto::context::read(context.as_bytes()).expect("a context that servers made")
}
