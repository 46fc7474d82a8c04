//! The client: its shared state, and the routing of each request to a coordinator, with failover.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use dkvs_core::causal::record::OpId;
use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::route::{End, Route, RouteReply};
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_metrics::Level;
use dkvs_net::{Addresses, CallError, CallOptions, Endpoint, Port, Socket};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::{Answer, Request};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use crate::config::ClientConfig;
use crate::error::{Error, OwnerReport, QuorumKind, QuorumReport, long_answer, no_server};
use crate::read::batch::Batching;
use crate::read::options::WaitingGets;
use crate::register::shared::Shared;
use crate::snapshot::{Asked, Chosen, Snapshot, Terms};
use crate::window::Window;

/// A silent server gets `1 / SILENCE_SHARE` of an operation's timeout before the client fails over.
pub(crate) const SILENCE_SHARE: u32 = 4;

/// New reads avoid a server whose answer has been pending for `silence_max / OVERDUE_SHARE`.
const OVERDUE_SHARE: u32 = 16;

/// The error text for an answer of the wrong type.
pub(crate) const NONSENSE: &str = "it answered another question; is it of another release?";

/// An operation for a coordinator.
#[derive(Clone, Copy)]
pub(crate) struct Task<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) kind: QuorumKind,
    pub(crate) chosen: Chosen,
    pub(crate) sloppy: Option<bool>,
    pub(crate) deadline: Instant,
    /// Whether a long answer ends the operation with [`long_answer`].
    pub(crate) is_short_only: bool,
    /// Whether an owner in this process coordinates it, in place of the first owner.
    pub(crate) prefers_local: bool,
}

/// The result of a coordinated operation.
pub(crate) struct Done<A> {
    pub(crate) answer: A,
    /// Whether an earlier attempt may also have been applied, by another server or before this one restarted.
    pub(crate) is_repeated: bool,
    /// The snapshot to which the server indices in `answer` refer.
    pub(crate) snapshot: Arc<Snapshot>,
}

/// The attempts of an operation so far.
struct Attempts {
    start: Instant,
    maybe_done: bool,
    /// The servers that failed, each with its last report.
    in_vain: Vec<(ServerName, OwnerReport)>,
}

/// A client of a cluster. Clones are cheap, share one port, and can be used concurrently.
pub struct Client<S: Socket = Port> {
    inner: Arc<Inner<S>>,
}

impl<S: Socket> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<S: Socket> std::fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Client of {:?}", self.ring())
    }
}

struct Inner<S: Socket> {
    /// The latest snapshot. Only the module `follow` replaces it.
    snapshot: RwLock<Arc<Snapshot>>,
    /// Held during a fetch of the ring, so that concurrent failures share one fetch.
    asked: tokio::sync::Mutex<Option<Asked>>,
    endpoint: Endpoint<S>,
    config: ClientConfig,
    /// Separate windows, so that reads do not queue behind writes.
    read_window: Arc<Window>,
    write_window: Arc<Window>,
    client_id: u64,
    operations: AtomicU64,
    /// Counts gets, to spread them over a key's owners round-robin.
    reads: AtomicUsize,
    batching: Batching,
    waiting_gets: WaitingGets,
    registers: Shared,
    /// The servers of this process.
    local: OnceLock<Vec<ServerName>>,
    /// Whether some put has preferred one of them as its coordinator.
    puts_locally: AtomicBool,
}

pub(crate) fn endpoint<S: Socket>(socket: S, config: &ClientConfig) -> Result<(Endpoint<S>, StdRng), Error> {
    let mut random = StdRng::seed_from_u64(config.seed.unwrap_or_else(rand::random));
    let transport = config.endpoint.clone().validated()?;
    let endpoint = Endpoint::start(socket, transport, random.next_u64());
    Ok((endpoint, random))
}

impl<S: Socket> Client<S> {
    /// Creates a client on a custom socket, for simulations or for servers whose addresses differ from their names.
    /// `addresses` follows the order of the ring's servers: a vector of fixed addresses, or [`Addresses`] that may
    /// change.
    ///
    /// # Errors
    /// [`Error::Usage`] if the numbers of addresses and servers differ, or a setting is out of range.
    pub fn with_socket(
        socket: S,
        ring: Ring,
        addresses: impl Into<Addresses>,
        defaults: Option<Quorum>,
        config: ClientConfig,
    ) -> Result<Self, Error> {
        let addresses = addresses.into();
        if addresses.len() != ring.servers().len() {
            let (given, servers) = (addresses.len(), ring.servers().len());
            return Err(Error::Usage(format!("{given} addresses for a ring of {servers} servers")));
        }
        Self::of(socket, Snapshot::new(ring, addresses, defaults), config)
    }

    pub(crate) fn of(socket: S, snapshot: Snapshot, config: ClientConfig) -> Result<Self, Error> {
        let (endpoint, mut random) = endpoint(socket, &config)?;
        let inner = Inner {
            snapshot: RwLock::new(Arc::new(snapshot)),
            asked: tokio::sync::Mutex::default(),
            endpoint,
            read_window: Window::new(config.operations_max)?,
            write_window: Window::new(config.operations_max)?,
            config,
            client_id: random.next_u64(),
            operations: AtomicU64::new(0),
            reads: AtomicUsize::new(0),
            batching: Batching::new(),
            waiting_gets: WaitingGets::default(),
            registers: Shared::default(),
            local: OnceLock::new(),
            puts_locally: AtomicBool::new(false),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// This client's id in the records that it writes. Each record also carries a sequence number, which starts at 0
    /// with the client's first put or delete.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.inner.client_id
    }

    /// The default timeout of an operation.
    #[must_use]
    pub fn timeout(&self) -> std::time::Duration {
        self.inner.config.timeout
    }

    /// The current level and the high-water mark of each bounded resource.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        let mut levels = self.inner.endpoint.levels();
        levels.push(self.snapshot().suspects_level());
        levels.extend(self.inner.read_window.levels(["reads", "waiting_reads"]));
        levels.extend(self.inner.write_window.levels(["writes", "waiting_writes"]));
        levels
    }

    /// The current ring. A membership change replaces it, and a [`ServerIndex`] is valid in one ring only.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        self.snapshot().ring.clone()
    }

    /// The address of a server of the ring; `None` while its name does not resolve.
    #[must_use]
    pub fn address(&self, server: ServerIndex) -> Option<SocketAddr> {
        let snapshot = self.snapshot();
        if snapshot.knows(server) { snapshot.address_of(server).ok() } else { None }
    }

    /// The quorum of a request with this N, R and W; `None` takes the default. During a membership change this is the
    /// quorum in the new layout, and requests also need one in the old layout.
    ///
    /// # Errors
    /// [`Error::Usage`] if the numbers are impossible on this ring.
    pub fn quorum(&self, n: Option<usize>, r: Option<usize>, w: Option<usize>) -> Result<Quorum, Error> {
        Ok(self.snapshot().quorum(self.chosen(n, r, w))?)
    }

    /// Fills in a request's missing N, R and W from the client's configuration.
    pub(crate) fn chosen(&self, n: Option<usize>, r: Option<usize>, w: Option<usize>) -> Chosen {
        let config = &self.inner.config;
        Chosen { n: n.or(config.n), r: r.or(config.r), w: w.or(config.w) }
    }

    /// The request's choice wins, then the client's configuration, then the cluster's. The default is strict.
    pub(crate) fn is_sloppy(&self, asked: Option<bool>, snapshot: &Snapshot) -> bool {
        asked.or(self.inner.config.sloppy).unwrap_or(snapshot.is_sloppy)
    }

    /// The latest snapshot. An operation takes a fresh one for each attempt.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.inner.snapshot.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn replace_snapshot(&self, next: Snapshot) {
        *self.inner.snapshot.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(next);
    }

    pub(crate) fn asked(&self) -> &tokio::sync::Mutex<Option<Asked>> {
        &self.inner.asked
    }

    /// The longest value that this client writes, in bytes.
    #[must_use]
    pub fn value_len_max(&self) -> usize {
        self.inner.config.value_len_max
    }

    pub(crate) fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    pub(crate) fn endpoint(&self) -> &Endpoint<S> {
        &self.inner.endpoint
    }

    pub(crate) fn window(&self, kind: QuorumKind) -> &Arc<Window> {
        if kind == QuorumKind::Write { &self.inner.write_window } else { &self.inner.read_window }
    }

    pub(crate) fn reads(&self) -> &AtomicUsize {
        &self.inner.reads
    }

    pub(crate) fn local(&self) -> &OnceLock<Vec<ServerName>> {
        &self.inner.local
    }

    pub(crate) fn puts_locally(&self) -> &AtomicBool {
        &self.inner.puts_locally
    }

    pub(crate) fn batching(&self) -> &Batching {
        &self.inner.batching
    }

    pub(crate) fn waiting_gets(&self) -> &WaitingGets {
        &self.inner.waiting_gets
    }

    pub(crate) fn registers(&self) -> &Shared {
        &self.inner.registers
    }

    pub(crate) fn next_op(&self) -> OpId {
        let sequence = self.inner.operations.fetch_add(1, Ordering::Relaxed);
        OpId { client: self.inner.client_id, sequence }
    }

    /// Runs an operation through a coordinator, and retries it if the ring has changed. `request` builds the message of
    /// each attempt, and `read` extracts the result from the answer.
    pub(crate) async fn coordinate<A>(
        &self,
        task: Task<'_>,
        request: impl Fn(Terms) -> ClientRequest,
        read: impl Fn(ClientAnswer) -> Option<A>,
    ) -> Result<Done<A>, Error> {
        let mut attempts = Attempts { start: Instant::now(), maybe_done: false, in_vain: Vec::new() };
        if task.kind == QuorumKind::Write && task.chosen.w.is_none() && self.snapshot().lacks_defaults() {
            Box::pin(self.learn_defaults(task.deadline)).await;
        }
        loop {
            let snapshot = self.snapshot();
            let attempted = self.attempt(&snapshot, task, &mut attempts, &request, &read).await;
            let refused = match attempted {
                Ok(answer) => return Ok(Done { answer, is_repeated: attempts.maybe_done, snapshot }),
                Err(refused @ (Error::WrongRing { .. } | Error::Usage(_))) => refused,
                Err(error) => return Err(error),
            };
            // Boxed, so that this rare path does not enlarge every operation's future.
            if let Err(refused) = Box::pin(self.follow(&snapshot, refused, task.deadline)).await {
                // This server refused, but an earlier one may have applied the operation.
                let is_unknown = attempts.maybe_done;
                return Err(if is_unknown { Error::Unknown(attempts.report()) } else { refused });
            }
        }
    }

    /// The servers that a new operation avoids because earlier ones still wait for them. Reads switch early, as any
    /// owner will do. Writes keep their coordinator longer, because writes through two coordinators may become
    /// siblings.
    pub(crate) fn overdue(&self, kind: QuorumKind) -> Vec<SocketAddr> {
        let share = if kind == QuorumKind::Write { 1 } else { OVERDUE_SHARE };
        self.inner.endpoint.overdue(self.inner.config.silence_max / share)
    }

    /// Tries the key's owners in order until one coordinates the operation, then the other servers, which forward it.
    /// [`Route`] decides when a write may fail over.
    ///
    /// [`Error::WrongRing`] means that a server has another view, and that the operation may be retried.
    async fn attempt<A>(
        &self,
        snapshot: &Snapshot,
        Task { key, kind, chosen, sloppy, deadline, is_short_only, prefers_local }: Task<'_>,
        attempts: &mut Attempts,
        request: impl Fn(Terms) -> ClientRequest,
        read: impl Fn(ClientAnswer) -> Option<A>,
    ) -> Result<A, Error> {
        let start = Instant::now();
        let n = snapshot.copies(chosen);
        // If all owners are silent, a stand-in still needs its share of the time.
        let is_sloppy = self.is_sloppy(sloppy, snapshot);
        let shares = if is_sloppy { u32::try_from(n + 1).unwrap_or(u32::MAX) } else { SILENCE_SHARE };
        let share = deadline.saturating_duration_since(start) / shares.max(SILENCE_SHARE);
        let silence = share.min(self.inner.config.silence_max);
        let is_write = kind == QuorumKind::Write;
        let local = if prefers_local { self.local_servers(snapshot) } else { Default::default() };
        let candidates = snapshot.candidates(key, n, &local, &self.overdue(kind));
        let last = candidates.last().copied();
        let mut route = Route::new(candidates, is_write);
        if attempts.maybe_done {
            route.heard(RouteReply::Unanswered { maybe_done: true, may_begin: false }, false);
        }
        while let Some(server) = route.next_server() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let request = Request::Client(request(snapshot.terms(chosen, is_sloppy, left)?));
            let passed_on = is_write && !snapshot.coordinates(server, key, n);
            let options =
                CallOptions { deadline, silence: Some(silence), within: None, passed_on, is_short_only };
            let answered = match snapshot.address_of(server) {
                Ok(to) => {
                    self.inner
                        .endpoint
                        .ask_owned(to, request, options)
                        .with_failover(Some(server) != last)
                        .await
                }
                Err(error) => Err(CallError::NoAddress(error)),
            };
            self.window(kind).heard(&answered);
            let maybe_done_before = answered.as_ref().is_ok_and(|answered| answered.maybe_done_before);
            let report = match answered.map(|answered| answered.answer) {
                Ok(Answer::Client(ClientAnswer::Failed(failure))) => {
                    let (reply, error) = snapshot.failed(server, kind, failure);
                    let is_in_other_view = matches!(error, Error::WrongRing { .. });
                    // The server may have applied the write before it restarted. It forwarded nothing, or the call
                    // would have failed. So treat it as a silent server, which allows failover.
                    if maybe_done_before {
                        route.heard(RouteReply::Unanswered { maybe_done: true, may_begin: false }, false);
                    }
                    if is_in_other_view {
                        attempts.in_vain(snapshot.name(server), OwnerReport::Failed(error.to_string()));
                        attempts.maybe_done = route.maybe_done();
                        return Err(error);
                    }
                    if route.heard(reply, false) {
                        return Err(error);
                    }
                    OwnerReport::Failed(error.reason())
                }
                Ok(answer) => {
                    let done = match answer {
                        Answer::Client(answer) => {
                            snapshot.trust(server);
                            read(answer)
                        }
                        Answer::Replica(_) | Answer::Admin(_) => None,
                    };
                    let reply = if done.is_some() { RouteReply::Coordinated } else { RouteReply::Nonsense };
                    route.heard(reply, maybe_done_before);
                    if let Some(done) = done {
                        attempts.maybe_done = route.maybe_done();
                        return Ok(done);
                    }
                    OwnerReport::Failed(NONSENSE.into())
                }
                Err(CallError::LongAnswer) => return Err(long_answer(snapshot.name(server))),
                Err(error) => {
                    // A busy server is not suspected: writing one key through two coordinators adds work.
                    if !matches!(error, CallError::Overloaded { is_busy: true, .. }) {
                        snapshot.suspect(server);
                    }
                    let (maybe_done, may_begin) = (!error.nothing_was_done(), error.may_begin_later());
                    route.heard(RouteReply::Unanswered { maybe_done, may_begin }, maybe_done_before);
                    silent(&error)
                }
            };
            attempts.in_vain(snapshot.name(server), report);
        }
        Err(match route.end() {
            End::NotDone => Error::Unavailable(attempts.report()),
            End::MaybeDone | End::MayBegin => Error::Unknown(attempts.report()),
        })
    }
}

impl Attempts {
    /// Records a failure, and replaces the server's earlier report.
    fn in_vain(&mut self, server: ServerName, report: OwnerReport) {
        self.in_vain.retain(|(other, _)| *other != server);
        self.in_vain.push((server, report));
    }

    fn report(&self) -> QuorumReport {
        no_server(self.in_vain.clone(), self.start)
    }
}

/// Checks the length of a key. Every operation does so before it sends anything; call this to validate several keys up
/// front.
///
/// # Errors
/// [`Error::Usage`] if the key is empty or too long.
pub fn check_key(key: &[u8]) -> Result<(), Error> {
    match key.len() {
        0 => Err(Error::Usage("the key is empty; it must have at least 1 byte".into())),
        1..=KEY_LEN_MAX => Ok(()),
        len => Err(Error::Usage(format!("the key has {len} bytes; at most {KEY_LEN_MAX} are allowed"))),
    }
}

pub(crate) fn silent(error: &CallError) -> OwnerReport {
    match error {
        CallError::Silent(_) | CallError::Absent(_) | CallError::TimedOut => OwnerReport::TimedOut,
        CallError::NoStream { port, .. } => OwnerReport::NoStream { port: *port },
        CallError::Broken(_) | CallError::Ended => OwnerReport::Closed,
        CallError::NoAddress(_)
        | CallError::Full
        | CallError::Overloaded { .. }
        | CallError::TooLong { .. }
        | CallError::LongAnswer
        | CallError::Closed
        | CallError::Restarted
        | CallError::Malformed(_) => OwnerReport::Failed(error.to_string()),
    }
}
