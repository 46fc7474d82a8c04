//! The client of one machine: the real library on a simulated port. Each operation goes into the history.

mod merging;
mod ranges;
mod runs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{BufMut, Bytes, BytesMut};
use dkvs::{Client, ClientConfig, Context, Error, Get, Got, Put, Scope, ServerName, StandIn, Written};
use dkvs_core::causal::record::OpId;
use dkvs_core::causal::version::VersionVector;
use dkvs_replica::WallClock;
use tokio::sync::Mutex;
use tokio::time::Duration;

pub(crate) use self::merging::EditPlan;
pub(crate) use self::ranges::RangePlan;
pub(crate) use self::runs::RUN_TIMEOUTS;
use crate::clock::wall_clock;
use crate::history::{Action, Count, Counted, Operation, Outcome, ValueId};
use crate::host::Host;
use crate::names::key_of;
use crate::plan::{DATACENTERS, KeyPlan, QuorumPlan};
use crate::seed;
use crate::shared::Shared;
use crate::socket::SimSocket;
use crate::trace::{micros, now};

/// Clients for watches are numbered from here on.
const FIRST_FOR_WATCHES: u64 = 1 << 24;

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
    client: Client,
    host: Host,
    /// Number of writes so far. It is the sequence number of the next write.
    writes: AtomicU64,
    is_told: AtomicBool,
    shared: Arc<Shared>,
}

impl Recorded {
    /// Starts a client on this machine, the first or a later one.
    pub(crate) async fn start(shared: Arc<Shared>, host: Host, number: u64) -> Result<Arc<Self>, Error> {
        // It shares the wall clock of some server, so that faults of clocks hit clients too.
        let clock = wall_clock(&shared.servers[host % shared.servers.len()].clock);
        Self::with_clock(shared, host, number, clock).await
    }

    /// Starts the client of a machine's workers.
    async fn for_workers(shared: Arc<Shared>, host: Host, number: u64) -> Result<Arc<Self>, Error> {
        let cache = shared.plan.read_cache;
        let recorded = Self::start(shared, host, number).await?;
        if cache.readers_per_host > 0 {
            recorded.client.driver().enable_read_cache(cache.config());
        }
        Ok(recorded)
    }

    /// Starts a client beside that of the machine's workers.
    pub(crate) async fn for_watches(
        shared: Arc<Shared>,
        host: Host,
        number: u64,
    ) -> Result<Arc<Self>, Error> {
        Self::start(shared, host, FIRST_FOR_WATCHES + number).await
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
        // With small limits, a front end would use them up for the probes of its peers, and watches for their
        // parked calls.
        let needs_more = host < shared.servers.len() || number >= FIRST_FOR_WATCHES;
        let config = ClientConfig {
            timeout: shared.plan.timeout,
            silence_max: shared.plan.silence_max(),
            endpoint: if needs_more { shared.plan.endpoint.clone() } else { shared.plan.client_endpoint() },
            seed: Some(seed::derive(shared.plan.seed, "client", host as u64 + (number << 32))),
            ..ClientConfig::default()
        };
        let ring = shared.known();
        let addresses = shared.addresses_on(&ring);
        let client = Client::with_socket(socket, ring.as_ref().clone(), addresses, None, config)?;
        client.driver().set_wall_clock(clock);
        Ok(Arc::new(Self {
            client: client.driver().with_item_names().with_collections().into(),
            host,
            writes: AtomicU64::new(0),
            is_told: AtomicBool::new(false),
            shared,
        }))
    }
}

impl Recorded {
    /// The client itself, for requests that are not about quorum keys.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Tells the client its datacenter, as soon as that is on its ring.
    async fn find_home(&self) {
        let Some(plan) = self.shared.plan.datacenters.as_ref().filter(|plan| plan.is_told) else { return };
        let name = DATACENTERS[plan.of_host(self.host)];
        if self.client.ring().datacenter_named(name).is_some() && !self.is_told.load(Ordering::Relaxed) {
            self.is_told.store(self.client.set_datacenter(name).await.is_ok(), Ordering::Relaxed);
        }
    }

    fn home(&self) -> Option<usize> {
        let name = self.client.datacenter()?;
        DATACENTERS.iter().position(|other| *other == name)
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
        self.shared.recorder.with(|history| history.cache_hits += self.client.driver().read_cache_hits());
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
        let client = Mutex::new((0, Recorded::for_workers(shared.clone(), host, 0).await?));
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
            *client = (number, Recorded::for_workers(self.shared.clone(), self.host, number).await?);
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
        self.recorded.find_home().await;
        let (home, id) = (self.recorded.home(), self.call(key, quorum, quorum.r, timeout, Action::Read));
        let get = self.recorded.client.get(key_of(&key.name)).sloppy(quorum.sloppy).timeout(timeout);
        let got = with_quorum(get, quorum, quorum.r, (Get::n, Get::r, Get::scope)).await;
        self.check_home(id, quorum, quorum.r, home);
        self.has_read(id, key, got.as_ref());
        got.is_ok()
    }

    fn has_read(&mut self, id: usize, key: &KeyPlan, got: Result<&Got, &Error>) {
        let outcome = match got {
            Ok(got) => Outcome::Read {
                values: got.siblings().iter().map(|value| value.as_ref().map(value_id)).collect(),
                context: open(got.context()),
            },
            Err(_) => Outcome::Unavailable,
        };
        self.note(id, &outcome, got.err());
        self.recorded.shared.recorder.returned(id, now(), outcome);
        if let Ok(got) = got {
            if self.recorded.shared.plan.merging.is_some() {
                self.note_sums(id, got);
            }
            self.counted(id, got.answered(), got.stand_ins());
            self.seen.insert(key.name.clone(), got.context().clone());
        }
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
        self.recorded.find_home().await;
        let write = self.recorded.shared.recorder.new_write();
        let is_usual = quorum.n == self.recorded.client.ring().copies() && !quorum.sloppy;
        if is_usual && context.is_none() && ttl.is_none() && self.recorded.wants_run(write) {
            return self.write_in_run(key, quorum, write, len).await;
        }
        let action = Action::Write {
            value: len.map(|_| write),
            write,
            context: context.as_ref().map(open),
            ttl_ms: ttl.map(|ttl| micros(ttl) / 1_000),
        };
        let id = self.call(key, quorum, quorum.w, timeout, action);
        let client = &self.recorded.client;
        let put = match len {
            Some(len) => client.put(key_of(&key.name), value(write, len)),
            None => client.delete(key_of(&key.name)),
        };
        let put = with_quorum(put, quorum, quorum.w, (Put::n, Put::w, Put::scope))
            .sloppy(quorum.sloppy)
            .timeout(timeout);
        let put = match &context {
            Some(context) => put.context(context),
            None => put,
        };
        let put = match ttl {
            Some(ttl) => put.ttl(ttl),
            None => put,
        };
        match self.send(id, key, quorum, write, put).await {
            Ok(written) => _ = self.seen.insert(key.name.clone(), written.context().clone()),
            Err(error) => self.has_failed(&error),
        }
    }

    /// Sends the write that was called as operation `id`, and records its outcome.
    async fn send(
        &self,
        id: usize,
        key: &KeyPlan,
        quorum: QuorumPlan,
        write: ValueId,
        put: Put,
    ) -> Result<Written, Error> {
        let Recorded { client, shared, .. } = &*self.recorded;
        let home = self.recorded.home();
        // The client numbers its writes when they are first polled, which is now.
        let sequence = self.recorded.writes.fetch_add(1, Ordering::Relaxed);
        let op = OpId { client: client.id(), sequence };
        shared.trace.note(now(), format_args!("client {} sends #{id} as {op:?}", self.number));
        shared.recorder.wrote(op, write);
        let names_its_put = client.ring().features().has_met();
        let written = put.await;
        self.check_home(id, quorum, quorum.w, home);
        let outcome = match &written {
            Ok(written) => Outcome::Written { context: open(written.context()) },
            Err(error) if error.nothing_was_written() => Outcome::Failed,
            Err(_) => Outcome::Unknown,
        };
        self.note(id, &outcome, written.as_ref().err());
        shared.recorder.returned(id, now(), outcome);
        if let Ok(written) = &written {
            if names_its_put {
                shared.last_puts().insert(key.name.clone(), (write, written.context().clone()));
            }
            self.counted(id, written.acked(), written.stand_ins());
        }
        written
    }

    /// A write with an unknown outcome may still take effect, so the worker goes on as another client.
    fn has_failed(&mut self, error: &Error) {
        if !error.nothing_was_written() {
            self.number = self.recorded.shared.recorder.new_client();
        }
    }

    /// If the client's datacenter has changed since the call, nobody knows in which one the operation has counted.
    fn check_home(&self, id: usize, quorum: QuorumPlan, number: usize, at_call: Option<usize>) {
        if self.recorded.home() != at_call {
            let (counts, needed) = self.counts(quorum, number, None);
            self.recorded.shared.recorder.with(|history| {
                (history.operations[id].counts, history.operations[id].quorum) = (counts, needed);
            });
        }
    }

    fn counts(&self, quorum: QuorumPlan, number: usize, home: Option<usize>) -> (Vec<Count>, usize) {
        match quorum.scoped {
            Some(scoped) if scoped.all.is_none() => self.recorded.shared.plan.counts(scoped, number, home),
            Some(_) | None => (Vec::new(), number),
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
        plan @ QuorumPlan { n, sloppy, .. }: QuorumPlan,
        number: usize,
        timeout: Duration,
        action: Action,
    ) -> usize {
        let (called, (counts, quorum)) = (now(), self.counts(plan, number, self.recorded.home()));
        let operation = Operation {
            id: 0,
            client: self.number,
            key: key.name.clone(),
            n,
            quorum,
            counts,
            sloppy,
            called,
            returned: None,
            deadline: called + micros(timeout),
            action,
            outcome: Outcome::Pending,
        };
        let trace = &self.recorded.shared.trace;
        let kind = if sloppy { " sloppy" } else { "" };
        let scope = plan
            .scoped
            .map(|scoped| format!(" {} from {:?}", scoped.scope, self.recorded.home()))
            .unwrap_or_default();
        let what = format!("{} n={n} quorum={quorum}{kind}{scope} {:?}", operation.key, operation.action);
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

/// The methods of a get or a put that set N, R or W, and the scope.
type Setters<O> = (fn(O, usize) -> O, fn(O, usize) -> O, fn(O, Scope) -> O);

fn with_quorum<O>(
    operation: O,
    quorum: QuorumPlan,
    number: usize,
    (set_n, set_number, set_scope): Setters<O>,
) -> O {
    let Some(scoped) = quorum.scoped else { return set_number(set_n(operation, quorum.n), number) };
    let operation = set_scope(scoped.n.into_iter().fold(operation, set_n), scoped.scope);
    if scoped.has_defaults { operation } else { set_number(operation, scoped.all.unwrap_or(number)) }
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

pub(crate) fn open(context: &Context) -> VersionVector {
    dkvs_proto::context::read(context.as_bytes()).expect("a context that servers made")
}
