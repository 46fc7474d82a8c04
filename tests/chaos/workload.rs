//! The work of the clients on quorum keys during the faults.
//!
//! | keys | writers | operations |
//! |---|---|---|
//! | `set` | all tasks | get, add an element to the union of all siblings, put with the get's context |
//! | `shared` | all tasks | puts with and without a context, deletes |
//! | `own` | one task | mostly puts without context |
//! | `gone` | one task | one or two puts, then a delete, then nothing more |
//!
//! Each key has a fixed n and fixed quorums. After some operations, clients leave a key and begin a new one,
//! so that checkers get short histories.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dkvs::{Client, ClientConfig, Context, Error, Ring, Written};
use dkvs_core::causal::version::VersionVector;
use dkvs_net::{Port, Socket};
use dkvs_sim::history::{Action, Outcome, ValueId};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::net::{TcpSocket, TcpStream};

use super::network::{CLIENTS, Place};
use super::record::{Quorums, Record, lock};
use super::servers::{PORT, Servers};

/// Tasks of one client, which share its address.
const TASKS: usize = 3;
/// Longest pause of a task between two operations.
const THINK_MS_MAX: u64 = 40;
/// Timeouts of requests.
const TIMEOUTS_MS: [u64; 3] = [1_000, 1_500, 2_000];
/// Number of operations on a shared key before the next key begins.
const SHARED_OPERATIONS: u64 = 250;
/// Number of operations on a key of a single task.
const OWN_OPERATIONS: u64 = 40;
/// Number of shared keys of each kind in use at the same time.
const SHARED_KEYS: u64 = 2;
/// Longest filling of a value. It needs TCP, and shorter values use UDP.
const FILLING_LEN_MAX: usize = 4_000;

/// After this silence, the client asks the next server. This is a setting of the client. It never gives a
/// write to another server earlier, if the first one may have begun it.
const SILENCE: Duration = Duration::from_millis(200);

const MAJORITIES: Quorums = Quorums { n: 3, r: 2, w: 2 };
/// The quorums of the keys, in turn.
const QUORUMS: [Quorums; 6] = [
    MAJORITIES,
    Quorums { n: 5, r: 3, w: 3 },
    Quorums { n: 3, r: 1, w: 1 },
    MAJORITIES,
    Quorums { n: 3, r: 1, w: 3 },
    Quorums { n: 3, r: 3, w: 1 },
];

/// A socket with its own address, so that the test can cut off a single client.
pub(crate) struct AddressedSocket {
    port: Port,
    ip: IpAddr,
}

impl AddressedSocket {
    pub(crate) fn bind(ip: IpAddr) -> io::Result<Self> {
        Ok(Self { port: Port::bind(SocketAddr::new(ip, 0))?, ip })
    }
}

impl Socket for AddressedSocket {
    type Stream = TcpStream;

    fn local_addr(&self) -> SocketAddr {
        self.port.local_addr()
    }

    fn send(&self, to: SocketAddr, bytes: &[u8], segment_len: usize) -> io::Result<()> {
        self.port.send(to, bytes, segment_len)
    }

    async fn readable(&self) -> io::Result<()> {
        self.port.readable().await
    }

    fn try_recv(&self, each: &mut dyn FnMut(SocketAddr, &mut [u8])) -> io::Result<()> {
        self.port.try_recv(each)
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind(SocketAddr::new(self.ip, 0))?;
        let stream = socket.connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.port.accept().await
    }
}

/// A client at an address of the sandbox.
pub(crate) async fn client(ip: IpAddr) -> Client {
    let servers = Servers::list();
    let address = |entry: &dkvs_core::ring::servers::ServerEntry| {
        SocketAddr::new(entry.name.host().to_string().parse().expect("an address"), PORT)
    };
    let addresses: Vec<_> = servers.into_iter().map(address).collect();
    let socket = AddressedSocket::bind(ip).expect("a free port");
    let ring = Ring::new(Servers::list());
    let config = ClientConfig { silence_max: SILENCE, ..ClientConfig::default() };
    Client::with_socket(socket, ring, addresses, None, config).expect("a configuration")
}

/// The contents of a value: the number of the write, the elements of the set, and some filling.
pub(crate) struct Value {
    pub(crate) write: ValueId,
    pub(crate) elements: BTreeSet<ValueId>,
}

impl Value {
    fn new(write: ValueId) -> Self {
        Self { write, elements: BTreeSet::new() }
    }

    fn encode(&self, filling: usize) -> Bytes {
        let elements: Vec<String> = self.elements.iter().map(ToString::to_string).collect();
        format!("{} [{}] {}", self.write, elements.join(" "), "x".repeat(filling)).into()
    }

    /// Reads a value. Returns `None` if no client can have written it.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (write, rest) = text.split_once(" [")?;
        let (elements, filling) = rest.split_once("] ")?;
        let elements: Result<_, _> = elements.split_terminator(' ').map(str::parse).collect();
        let whole = filling.bytes().all(|byte| byte == b'x');
        whole.then_some(Self { write: write.parse().ok()?, elements: elements.ok()? })
    }
}

/// Reads the version vector in a context.
pub(crate) fn opened(context: &Context) -> VersionVector {
    dkvs_proto::context::read(context.as_bytes()).expect("a context that servers made")
}

/// The state that all clients share.
pub(crate) struct Workload {
    record: Arc<Record>,
    stop: AtomicBool,
    /// Number of operations on shared keys, for each kind.
    shared: [AtomicU64; 2],
    /// Keys of single tasks, which other tasks read.
    board: Mutex<Vec<(String, Quorums)>>,
    all: Mutex<Vec<(String, Quorums)>>,
}

#[derive(Clone, Copy)]
enum Shared {
    Set,
    Plain,
}

impl Workload {
    pub(crate) fn new(record: Arc<Record>) -> Self {
        let (board, all) = (Mutex::default(), Mutex::default());
        Self { record, stop: AtomicBool::new(false), shared: Default::default(), board, all }
    }

    /// Stops the work. Operations under way end as usual, and no new ones begin.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Whether it was told to stop.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// All keys ever used.
    pub(crate) fn keys(&self) -> Vec<(String, Quorums)> {
        lock(&self.all).clone()
    }

    /// Works until it is stopped.
    pub(crate) async fn run(self: &Arc<Self>, seed: u64) {
        let mut tasks = Vec::new();
        for number in 0..CLIENTS {
            let ip = Place::Client(number).ip();
            let client = client(ip).await;
            for task in 0..TASKS {
                let random =
                    StdRng::seed_from_u64(seed ^ u64::try_from(1 + number * TASKS + task).unwrap() << 40);
                let name = format!("{number}.{task}");
                let worker = Worker {
                    client: client.clone(),
                    number: self.record.new_client(),
                    work: self.clone(),
                    ip,
                    random,
                };
                tasks.push(tokio::spawn(worker.run(name)));
            }
        }
        for task in tasks {
            task.await.expect("a client that does not panic");
        }
    }

    fn note_key(&self, key: &str, quorums: Quorums, own: bool) {
        lock(&self.all).push((key.to_owned(), quorums));
        if own {
            let mut board = lock(&self.board);
            board.push((key.to_owned(), quorums));
            if board.len() > CLIENTS * TASKS {
                board.remove(0);
            }
        }
    }

    /// A shared key that is in use now.
    fn shared_key(&self, kind: Shared) -> (String, Quorums) {
        let (counter, name) = match kind {
            Shared::Set => (&self.shared[0], "set"),
            Shared::Plain => (&self.shared[1], "shared"),
        };
        let count = counter.fetch_add(1, Ordering::Relaxed);
        let generation = count / (SHARED_OPERATIONS * SHARED_KEYS) * SHARED_KEYS + count % SHARED_KEYS;
        let quorums = QUORUMS[usize::try_from(generation).unwrap() % QUORUMS.len()];
        let key = format!("{name} {generation}");
        if count % (SHARED_OPERATIONS * SHARED_KEYS) < SHARED_KEYS {
            self.note_key(&key, quorums, false);
        }
        (key, quorums)
    }
}

/// One task of a client.
struct Worker {
    client: Client,
    number: u32,
    work: Arc<Workload>,
    ip: IpAddr,
    random: StdRng,
}

/// A key and its quorums.
struct Target {
    key: String,
    quorums: Quorums,
}

/// The result of a read.
struct Seen {
    values: Vec<Value>,
    context: Context,
}

impl Worker {
    async fn run(mut self, name: String) {
        let (mut own, mut own_count, mut gone_count) = (self.own_key(&name, 0), 0, 0);
        let mut own_context = None;
        while !self.work.is_stopped() {
            let think = self.random.random_range(0..=THINK_MS_MAX);
            tokio::time::sleep(Duration::from_millis(think)).await;
            match self.random.random_range(0..100) {
                0..35 => self.add_to_set().await,
                35..60 => self.use_shared().await,
                60..85 => {
                    own_count += 1;
                    if own_count % OWN_OPERATIONS == 0 {
                        own = self.own_key(&name, own_count / OWN_OPERATIONS);
                        own_context = None;
                    }
                    own_context = self.use_own(&own, own_context).await;
                }
                85..90 => {
                    gone_count += 1;
                    self.put_and_delete(format!("gone {name} {gone_count}")).await;
                }
                _ => {
                    let chosen = lock(&self.work.board).choose(&mut self.random).cloned();
                    if let Some((key, quorums)) = chosen {
                        self.get(&Target { key, quorums }).await;
                    }
                }
            }
        }
    }

    fn own_key(&mut self, name: &str, generation: u64) -> Target {
        let quorums = *QUORUMS.choose(&mut self.random).expect("some");
        let key = format!("own {name} {generation}");
        self.work.note_key(&key, quorums, true);
        Target { key, quorums }
    }

    async fn add_to_set(&mut self) {
        let (key, quorums) = self.work.shared_key(Shared::Set);
        let target = Target { key, quorums };
        let Some(seen) = self.get(&target).await else { return };
        let mut value = Value::new(self.work.record.new_write());
        value.elements = seen.values.into_iter().flat_map(|value| value.elements).collect();
        value.elements.insert(value.write);
        self.put(&target, Some(value), Some(&seen.context)).await;
    }

    async fn use_shared(&mut self) {
        let (key, quorums) = self.work.shared_key(Shared::Plain);
        let target = Target { key, quorums };
        let value = Value::new(self.work.record.new_write());
        match self.random.random_range(0..100) {
            0..45 => drop(self.get(&target).await),
            45..80 => drop(self.put(&target, Some(value), None).await),
            80..85 => drop(self.put(&target, None, None).await),
            choice => {
                let Some(seen) = self.get(&target).await else { return };
                let value = (choice < 95).then_some(value);
                self.put(&target, value, Some(&seen.context)).await;
            }
        }
    }

    async fn use_own(&mut self, target: &Target, context: Option<Context>) -> Option<Context> {
        let value = Value::new(self.work.record.new_write());
        match self.random.random_range(0..100) {
            0..20 => self.get(target).await.map(|seen| seen.context),
            20..40 => self.put(target, Some(value), context.as_ref()).await,
            40..45 => self.put(target, None, None).await,
            _ => self.put(target, Some(value), None).await,
        }
    }

    async fn put_and_delete(&mut self, key: String) {
        let target = Target { key, quorums: MAJORITIES };
        self.work.note_key(&target.key, MAJORITIES, true);
        let value = Value::new(self.work.record.new_write());
        let mut context = self.put(&target, Some(value), None).await;
        if self.random.random_bool(0.3) {
            let value = Value::new(self.work.record.new_write());
            context = self.put(&target, Some(value), context.as_ref()).await;
        }
        if self.random.random_bool(0.5) {
            context = self.get(&target).await.map(|seen| seen.context);
        }
        let context = context.filter(|_| self.random.random_bool(0.5));
        self.put(&target, None, context.as_ref()).await;
        self.get(&target).await;
    }

    /// Starts a new client identity after a write of unknown outcome, because the old write may still take
    /// effect.
    async fn become_another(&mut self) {
        self.number = self.work.record.new_client();
        if self.random.random_bool(0.3) {
            self.client = client(self.ip).await;
        }
    }

    fn timeout(&mut self) -> Duration {
        Duration::from_millis(*TIMEOUTS_MS.choose(&mut self.random).expect("some"))
    }

    async fn get(&mut self, target: &Target) -> Option<Seen> {
        let Target { key, quorums } = target;
        let (timeout, record) = (self.timeout(), self.work.record.clone());
        let get = self.client.get(key.clone()).n(quorums.n).r(quorums.r).timeout(timeout);
        let id = record.called(self.number, key, *quorums, timeout, Action::Read);
        match get.await {
            Ok(got) => {
                let values: Vec<Option<Option<Value>>> = got
                    .siblings()
                    .iter()
                    .map(|value| value.as_ref().map(|bytes| Value::decode(bytes)))
                    .collect();
                if values.iter().flatten().any(Option::is_none) {
                    record.trouble(format_args!("a get of {key:?} brought what nobody put: {got:?}"));
                }
                let writes =
                    values.iter().map(|value| value.as_ref().map(|v| v.as_ref().map_or(0, |v| v.write)));
                let outcome = Outcome::Read { values: writes.collect(), context: opened(got.context()) };
                record.returned(id, outcome);
                Some(Seen {
                    values: values.into_iter().flatten().flatten().collect(),
                    context: got.context().clone(),
                })
            }
            Err(error) => {
                record.returned(id, Outcome::Unavailable);
                self.judge(target, &error);
                None
            }
        }
    }

    /// Writes a value, or deletes the key if it is `None`. Returns the context of an acknowledged write.
    async fn put(
        &mut self,
        target: &Target,
        value: Option<Value>,
        context: Option<&Context>,
    ) -> Option<Context> {
        let Target { key, quorums } = target;
        let (timeout, record) = (self.timeout(), self.work.record.clone());
        let write = value.as_ref().map_or_else(|| record.new_write(), |value| value.write);
        let filling =
            if self.random.random_bool(0.1) { self.random.random_range(0..FILLING_LEN_MAX) } else { 0 };
        let bytes = value.as_ref().map(|value| value.encode(filling));
        let put = match bytes {
            Some(bytes) => self.client.put(key.clone(), bytes),
            None => self.client.delete(key.clone()),
        };
        let put = put.n(quorums.n).w(quorums.w).timeout(timeout);
        let put = context.into_iter().fold(put, dkvs::Put::context);
        let action = Action::Write {
            value: value.map(|value| value.write),
            write,
            context: context.map(opened),
            ttl_ms: None,
        };
        let id = record.called(self.number, key, *quorums, timeout, action);
        let start = Instant::now();
        let done = put.await;
        if start.elapsed() >= SILENCE || done.as_ref().is_ok_and(Written::is_repeated) {
            record.may_be_begun_twice(write);
        }
        match done {
            Ok(written) => {
                record.returned(id, Outcome::Written { context: opened(written.context()) });
                Some(written.context().clone())
            }
            Err(error) => {
                let unknown = !error.nothing_was_written();
                record.returned(id, if unknown { Outcome::Unknown } else { Outcome::Failed });
                self.judge(target, &error);
                if unknown {
                    self.become_another().await;
                }
                None
            }
        }
    }

    /// Checks that an error comes from a fault. Faults change neither the ring nor the rules for requests.
    fn judge(&self, target: &Target, error: &Error) {
        // A get with R = 1 may read from an owner whose disk was full before the key's first write. Its context is
        // empty, so puts with it leave siblings at the other owners.
        let is_full =
            matches!(error, Error::TooManySiblings { siblings, siblings_max: max, .. } if siblings >= max);
        if !is_full && !matches!(error, Error::Unknown(_) | Error::Unavailable(_)) {
            let Target { key, quorums } = target;
            self.work.record.trouble(format_args!("a client was told of {key:?} ({quorums:?}): {error}"));
        }
    }
}
