//! The servers of a story, named by letters, and helpers that talk to them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs::{Client, ClientConfig};
use dkvs_cluster::{Server, ServerConfig};
use dkvs_core::causal::record::{OpId, Record};
use dkvs_core::membership::view::{Layout, View};
use dkvs_core::quorum::Quorum;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerEntry, ServerIndex, ServerList, ServerName};
use dkvs_metrics::Source;
use dkvs_net::{CallOptions, Endpoint, EndpointConfig};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, Change};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, Get, Put, PutBody};
use dkvs_proto::message::replica::Entry;
use dkvs_proto::message::replica::{Ask, Cause, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::view::NameReport;
use dkvs_proto::message::{Answer, Durability, Request};
use dkvs_proto::record;
use dkvs_storage::Start;
use dkvs_testkit::TestDisk;
use tokio::runtime::Builder;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

use crate::helpers::register_stage::wall_ms;
use dkvs_testkit::network::{Link, Network};

/// Enough time for a few messages, and too little for anti-entropy to copy anything.
pub(crate) const A_MOMENT: Duration = Duration::from_millis(100);

/// Enough time for a membership change or a round of tombstone GC.
pub(crate) const LONG: Duration = Duration::from_secs(30);

/// The letters of the client library, and of the port that sends single requests.
pub(crate) const CLIENT: char = 'Y';
pub(crate) const CALLER: char = 'Z';

type Running = Rc<Server>;

pub(crate) struct Stage {
    pub(crate) network: Arc<Network>,
    first: Layout,
    settings: fn(&mut ServerConfig),
    disks: RefCell<BTreeMap<char, Arc<TestDisk>>>,
    servers: RefCell<BTreeMap<char, Running>>,
    caller: Endpoint,
    /// Each start and each put needs a number of its own.
    number: Cell<u64>,
}

/// Plays a story with the servers A to D. Those outside the first layout are alone.
pub(crate) fn play(first: Layout, story: impl AsyncFnOnce(&Stage)) {
    play_with(first, |_| {}, story);
}

pub(crate) fn play_with(first: Layout, settings: fn(&mut ServerConfig), story: impl AsyncFnOnce(&Stage)) {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let network = Arc::<Network>::default();
        let caller = Endpoint::start(network.port(address(CALLER)), endpoint(), 0);
        let (disks, servers, number) = Default::default();
        let stage = Stage { network, first, settings, disks, servers, caller, number };
        for server in 'A'..='D' {
            stage.start(server, None).await;
        }
        sleep(A_MOMENT).await;
        story(&stage).await;
    });
}

impl Stage {
    /// Kills a server if it runs, and starts it on this disk or on a new one.
    pub(crate) async fn start(&self, server: char, disk: Option<TestDisk>) {
        let start = if disk.is_some() { Start::Unclean } else { Start::New };
        self.start_as(server, disk.unwrap_or_default(), start).await;
    }

    /// `start` says how the last run on this disk has ended.
    pub(crate) async fn start_as(&self, server: char, disk: TestDisk, start: Start) {
        let is_listed = self.first.has(&name(server));
        let list = if is_listed { self.first.clone() } else { layout(1, &server.to_string()) };
        self.start_with_list(server, list, disk, start).await;
    }

    /// `list` is the server's `servers.txt`.
    pub(crate) async fn start_with_list(&self, server: char, list: Layout, disk: TestDisk, start: Start) {
        self.kill(server);
        let ring = Ring::of_layout(list);
        let (me, addresses, quorum) = (index(&ring, server), addresses(&ring), quorum(&ring));
        let mut config =
            ServerConfig::new(ring.into(), me, addresses, Arc::new(wall_ms), self.number()).unwrap();
        (config.quorum, config.endpoint) = (quorum, endpoint());
        (config.timeout_max, config.reap_interval) = (Duration::from_secs(2), Duration::from_secs(2));
        config.is_original = true;
        // That closes the Redis databases 0 to 15, so each story has to choose the kind of its keys.
        config.has_old_numbers = true;
        (self.settings)(&mut config);
        let (port, disk) = (self.network.port(address(server)), Arc::new(disk));
        let running = Server::start(port, disk.clone(), start, Vec::new(), config).await.unwrap();
        self.disks.borrow_mut().insert(server, disk);
        self.servers.borrow_mut().insert(server, running.into());
    }

    /// Restarts a server, which empties its cache.
    pub(crate) async fn restart(&self, server: char) {
        self.start(server, Some(self.disk(server).copy().await)).await;
        sleep(10 * A_MOMENT).await;
    }

    pub(crate) fn kill(&self, server: char) {
        self.servers.borrow_mut().remove(&server);
    }

    pub(crate) fn server(&self, server: char) -> Running {
        self.servers.borrow()[&server].clone()
    }

    pub(crate) fn disk(&self, server: char) -> Arc<TestDisk> {
        self.disks.borrow()[&server].clone()
    }

    pub(crate) fn link(&self, one: char, others: &str, link: Link) {
        others.chars().for_each(|other| self.network.set(address(one), address(other), link));
    }

    /// The name of the health state that a server has published last.
    pub(crate) fn health(&self, server: char) -> &'static str {
        self.server(server).metrics().health().unwrap().state.name()
    }

    /// Those of these servers that have a value of the key.
    pub(crate) async fn holders(&self, servers: &str, key: &Bytes) -> String {
        let mut holders = String::new();
        for server in servers.chars() {
            let record = self.server(server).fetch(key).await.unwrap();
            holders.extend((record.value_len() > 0).then_some(server));
        }
        holders
    }

    /// A client that knows the first layout. It replaces any earlier client.
    pub(crate) fn client(&self) -> Client {
        self.client_with(ClientConfig::default())
    }

    pub(crate) fn client_with(&self, config: ClientConfig) -> Client {
        self.client_at(CLIENT, config)
    }

    /// A client with links of its own.
    pub(crate) fn client_at(&self, letter: char, config: ClientConfig) -> Client {
        self.client_with_list(letter, self.first.clone(), config)
    }

    /// `list` is the client's `servers.txt`.
    pub(crate) fn client_with_list(&self, letter: char, list: Layout, config: ClientConfig) -> Client {
        let ring = Ring::of_layout(list);
        let (port, addresses, quorum) = (self.network.port(address(letter)), addresses(&ring), quorum(&ring));
        let config = ClientConfig { endpoint: endpoint(), seed: Some(self.number()), ..config };
        Client::with_socket(port, ring, addresses, Some(quorum), config).unwrap()
    }

    pub(crate) async fn view(&self, at: char) -> View {
        let answer = self.call(at, Request::Admin(AdminRequest::Ring)).await;
        let Some(Answer::Admin(AdminAnswer::Ring(report, _))) = answer else { panic!("{answer:?}") };
        View::try_from(&report.view).unwrap()
    }

    pub(crate) async fn ring(&self, at: char) -> Ring {
        Ring::of(&self.view(at).await).unwrap()
    }

    /// Sends an operator's command; no goal means abort. Returns whether it was decided.
    pub(crate) async fn command(&self, at: char, goal: Option<Layout>, lost: &str) -> bool {
        let lost = lost.chars().map(|server| NameReport(name(server).to_string())).collect();
        let change = Change { epoch: self.view(at).await.epoch, goal: goal.as_ref().map(Into::into), lost };
        let answer = self.call(at, Request::Admin(AdminRequest::Change(change))).await;
        matches!(answer, Some(Answer::Admin(AdminAnswer::Changed { .. })))
    }

    /// Has A begin a change, and lets the servers enter its view.
    pub(crate) async fn begin_change(&self, goal: Layout) {
        assert!(self.command('A', Some(goal), "").await);
        sleep(A_MOMENT).await;
    }

    /// Whether the current change finishes, as A sees it.
    pub(crate) async fn change_ends(&self) -> bool {
        sleep(LONG).await;
        self.view('A').await.new.is_none()
    }

    pub(crate) async fn change(&self, goal: Layout) {
        self.begin_change(goal).await;
        assert!(self.change_ends().await);
    }

    pub(crate) async fn put(&self, at: char, key: &Bytes, n: u16, w: u16) -> Result<(), Failure> {
        let put = Put {
            ring: self.ring(at).await.id(),
            key: key.clone(),
            body: PutBody::Value("v".into()),
            context: None,
            n,
            w,
            op: OpId { client: 1, sequence: self.number() },
            timeout_ms: 2_000,
            forwarded: false,
            durability: Durability::Memory,
            expires: None,
            sloppy: false,
            written: None,
        };
        self.coordinate(at, ClientRequest::Put(put, Default::default())).await
    }

    pub(crate) async fn get(&self, at: char, key: &Bytes, n: u16, r: u16) -> Result<(), Failure> {
        let get =
            Get { ring: self.ring(at).await.id(), key: key.clone(), n, r, timeout_ms: 2_000, sloppy: false };
        self.coordinate(at, ClientRequest::Get(get, Default::default())).await
    }

    async fn coordinate(&self, at: char, request: ClientRequest) -> Result<(), Failure> {
        let answer = self.call(at, Request::Client(request)).await.unwrap();
        if let Answer::Client(ClientAnswer::Failed(failure)) = answer { Err(failure) } else { Ok(()) }
    }

    /// Sends a request as if from a peer on this ring. `None` if there is no reply.
    pub(crate) async fn ask(&self, at: char, ring: &Ring, ask: Ask) -> Option<ReplicaAnswer> {
        let to = index(ring, at);
        let from = ring.servers().indices().find(|&server| server != to).unwrap_or(to);
        let answer =
            self.call(at, Request::Replica(ReplicaRequest { ring: ring.id(), from, to, ask })).await?;
        let Answer::Replica(answer) = answer else { panic!("{answer:?}") };
        Some(answer)
    }

    /// Stores the only copy of a value at `at`, as a hint for `owner`.
    pub(crate) async fn stand_in(&self, at: char, owner: char, key: &Bytes) {
        let ring = self.ring(at).await;
        let (owner, durability, cause) = (index(&ring, owner), Durability::Fsync, Cause::Put);
        let ask = Ask::MergeHint { key: key.clone(), record: record_of(key), owner, durability, cause };
        assert!(matches!(self.ask(at, &ring, ask).await, Some(ReplicaAnswer::Merged { .. })));
    }

    pub(crate) async fn call(&self, at: char, request: Request) -> Option<Answer> {
        self.caller.call(address(at), &request, CallOptions::until(Instant::now() + LONG)).await.ok()
    }

    fn number(&self) -> u64 {
        self.number.replace(self.number.get() + 1) + 1
    }
}

pub(crate) fn layout(copies: usize, servers: &str) -> Layout {
    let entries = servers.chars().map(|server| ServerEntry::new(name(server), 64));
    Layout { copies, servers: ServerList::new(entries.collect()).unwrap() }
}

/// A key that prefers these servers in this order, in every layout that has some of them and no others.
pub(crate) fn key_of(servers: &str) -> Bytes {
    let ring = Ring::of_layout(layout(1, servers));
    let wanted: Vec<_> = servers.chars().map(|server| index(&ring, server)).collect();
    let mut keys = (0..100_000).map(|number| Bytes::from(format!("k{number}")));
    keys.find(|key| ring.owners_of_key(key, wanted.len()) == wanted).unwrap()
}

pub(crate) fn merge(key: &Bytes) -> Ask {
    Ask::merge(vec![Entry { key: key.clone(), record: record_of(key) }], Durability::Memory, Cause::Put, 0)
}

fn record_of(key: &[u8]) -> Bytes {
    record::to_vec(&Record::initial(key, "v".into())).into()
}

/// A small letter is a second server on the machine of its capital.
pub(crate) fn address(server: char) -> SocketAddr {
    let machine = u8::try_from(server.to_ascii_uppercase()).unwrap();
    SocketAddr::from(([192, 0, 2, machine], 1 + u16::from(server.is_lowercase())))
}

pub(crate) fn name(server: char) -> ServerName {
    address(server).to_string().parse().unwrap()
}

pub(crate) fn index(ring: &Ring, server: char) -> ServerIndex {
    ring.servers().position(&name(server)).unwrap()
}

fn addresses(ring: &Ring) -> Vec<SocketAddr> {
    ring.servers().iter().map(|entry| entry.name.to_string().parse().unwrap()).collect()
}

fn quorum(ring: &Ring) -> Quorum {
    Quorum::with_defaults(ring.servers().len(), Some(ring.copies()), None, None).unwrap()
}

fn endpoint() -> EndpointConfig {
    EndpointConfig { is_simulated: true, ..EndpointConfig::default() }
}
