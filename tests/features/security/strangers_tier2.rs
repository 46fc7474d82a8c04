//! Strangers, eavesdroppers and clients without rights send requests to real servers. docs/internals/testing.md lists
//! all tests of this kind.

use std::net::{SocketAddr, UdpSocket as BlockingSocket};

use dkvs::{ClientConfig, Context};
use dkvs_auth::{Keys, Role};
use dkvs_core::causal::record::OpId;
use dkvs_core::causal::version::Dot;
use dkvs_core::membership::paxos::Ballot;
use dkvs_core::membership::view::DiskId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::state::{Condition, Stamp};
use dkvs_core::ring::RingId;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::scripted::{Heard, Message, Scripted};
use dkvs_net::{Port, Socket};
use dkvs_proto::context;
use dkvs_proto::context::ContextKeys;
use dkvs_proto::frame::{FRAME_HEADER_LEN, Frame, FrameHeader, Kind, OLDEST_LEN};
use dkvs_proto::message::admin::StatedNumbering;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, Change};
use dkvs_proto::message::barrier::{Barrier, CachedGets};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Failure, Get, List, Read, ReadMany, Token};
use dkvs_proto::message::edit::Edit;
use dkvs_proto::message::front_end::{BatchId, ForwardedBatch, FrontEndAsk, HeldUpNotice, ScriptsAsk};
use dkvs_proto::message::pages::{ReadPages, WritePages};
use dkvs_proto::message::reap::ForgetStep;
use dkvs_proto::message::register::{Action, Effect, Order, Propose, ReadRegisters, RegisterAsk};
use dkvs_proto::message::relay::RelayCall;
use dkvs_proto::message::repair::Compare;
use dkvs_proto::message::replica::Entry;
use dkvs_proto::message::replica::{Ask, Cause, ReplicaAnswer, ReplicaRequest, Revoked};
use dkvs_proto::message::run::{ReadRun, RunNames, RunPart, WriteRun};
use dkvs_proto::message::view::{LayoutReport, ViewReport};
use dkvs_proto::message::watch::Watch;
use dkvs_proto::message::{Answer, Durability, Refusal, Request};
use dkvs_proto::page::PageIds;
use dkvs_tests::PATIENCE;
use dkvs_tests::fleet::{Fleet, RunDirectory};
use dkvs_tests::keys::{secrets, write_key};
use dkvs_tests::processes::binary;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::security::strangers_helpers::{WITH_KEY, client_with, put};

/// The next datagrams at a port.
async fn next(port: &Port) -> Vec<Vec<u8>> {
    let mut heard = Vec::new();
    while heard.is_empty() {
        timeout(PATIENCE, port.readable()).await.unwrap().unwrap();
        let _ = port.try_recv(&mut |_, datagram| heard.push(datagram.to_vec()));
    }
    heard
}

/// Half of the datagrams are random. The others are a client's, with one byte changed on the way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_million_bad_datagrams_bring_no_byte_back_and_take_no_memory() {
    const DATAGRAMS: u64 = 1_000_000;
    /// Datagrams of one system call.
    const RUN: usize = 64;
    /// Runs that the server's buffer holds.
    const RUNS: usize = 24;
    const GROWTH_MAX_MIB: u64 = 8;

    let directory = RunDirectory::new("bad_datagrams", rand::random());
    write_key(directory.path(), &secrets());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, WITH_KEY);
    fleet.start(&[0]);
    let operator = client_with(&fleet, secrets().credential(Role::Admin, "operator")).await;
    let (to, keys) = (fleet.address(0), Keys::client(secrets().credential(Role::Write, "shop")));
    let port = Port::for_calls(&[to]).unwrap();
    // Shakes hands. All datagrams that come are the answer.
    let connect = async |session| {
        let mut process = Scripted::new(keys.clone(), session);
        let hello = process.hello(to);
        port.send(to, &hello, hello.len()).unwrap();
        let heard: Vec<Heard> =
            next(&port).await.iter().map(|datagram| process.hears(to, datagram)).collect();
        assert_eq!(heard, [Heard::Answer]);
        process
    };
    let mut shop = connect(1).await;
    let (kind, body) = put(fleet.ring().id(), 1).encode();
    let request = shop.says(to, 0, &[Frame { kind, id: 1, expires: 0, body: &body }]).unwrap();
    let hello = Scripted::new(keys.clone(), 2).hello(to);

    let (mut random, mut peak) = (StdRng::seed_from_u64(1), None);
    loop {
        for run in 0..RUNS {
            let real = if run == 0 { &hello } else { &request };
            let mut datagrams = real.repeat(RUN);
            if run % 2 == 1 {
                random.fill_bytes(&mut datagrams);
            } else {
                for datagram in datagrams.chunks_mut(real.len()) {
                    let at = random.random_range(..datagram.len());
                    datagram[at] ^= random.random_range(1..=u8::MAX);
                }
            }
            // The server counts those that arrive.
            let _ = port.send(to, &datagrams, real.len());
        }
        let status = operator.statuses(PATIENCE).await.1.remove(0).unwrap();
        if status.junk_datagrams > DATAGRAMS / 10 {
            peak.get_or_insert_with(|| fleet.resident_peak_mib(0));
        }
        if status.junk_datagrams > DATAGRAMS {
            break;
        }
    }
    let (before, after) = (peak.unwrap(), fleet.resident_peak_mib(0));
    assert!(after <= before + GROWTH_MAX_MIB, "{before} MiB grew to {after} MiB");
    // An answer to any of them would come before this one.
    connect(3).await;
}

/// A caller made by hand.
struct Caller<'a> {
    socket: &'a UdpSocket,
    to: SocketAddr,
    process: Scripted,
}

impl<'a> Caller<'a> {
    /// Shakes hands with the server to which the socket is connected.
    async fn connect(socket: &'a UdpSocket, keys: Keys, session: u64) -> Self {
        let to = socket.peer_addr().unwrap();
        let mut caller = Self { socket, to, process: Scripted::new(keys, session) };
        socket.send(&caller.process.hello(to)).await.unwrap();
        assert_eq!(caller.hears().await, Heard::Answer);
        caller
    }

    async fn asks(&mut self, id: u64, request: &Request) {
        let (kind, body) = request.encode();
        let request = Frame { kind, id, expires: 0, body: &body };
        self.socket.send(&self.process.says(self.to, 0, &[request]).unwrap()).await.unwrap();
    }

    /// Waits for a datagram that the process understands.
    async fn hears(&mut self) -> Heard {
        let mut buffer = vec![0; 2_048];
        loop {
            let len = timeout(PATIENCE, self.socket.recv(&mut buffer)).await.unwrap().unwrap();
            match self.process.hears(self.to, &buffer[..len]) {
                Heard::Nothing => {}
                heard @ (Heard::Hello(_) | Heard::Answer | Heard::Messages(_)) => return heard,
            }
        }
    }
}

async fn socket_to(to: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(to).await.unwrap();
    socket
}

/// Each put has a session of its own, as if it came from a new client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_with_many_sessions_does_not_keep_new_clients_out() {
    const SESSIONS_MAX: u64 = 50;

    let directory = RunDirectory::new("many_sessions", rand::random());
    let settings = format!("sessions_max = {SESSIONS_MAX}\ndurability = \"memory\"");
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, &settings);
    fleet.start(&fleet.all());
    let ring = fleet.ring().id();
    for server in fleet.all() {
        let stranger = socket_to(fleet.address(server)).await;
        for session in 1..=2 * SESSIONS_MAX {
            let mut caller = Caller::connect(&stranger, Keys::open(), session).await;
            caller.asks(1, &put(ring, session)).await;
            // The server may ignore some puts of the stranger.
            let _ = timeout(PATIENCE / 100, caller.hears()).await;
        }
    }
    let config = ClientConfig { timeout: PATIENCE / 6, ..ClientConfig::default() };
    let client = fleet.client(config).await;
    client.put("mine", "v").w(3).await.expect("a new client is served, and servers serve each other");
    assert_eq!(client.get("mine").r(3).await.unwrap().siblings().len(), 1);
}

/// Somebody has recorded hellos, and sends them again with the addresses of others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn victims_of_repeated_hellos_get_no_more_bytes_than_were_sent_and_gets_go_on() {
    const HELLOS: usize = 20_000;
    const VICTIMS: usize = 200;

    let directory = RunDirectory::new("repeated_hellos", rand::random());
    write_key(directory.path(), &secrets());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, WITH_KEY);
    fleet.start(&fleet.all());
    let (to, shop) = (fleet.address(0), secrets().credential(Role::Write, "shop"));
    let client = client_with(&fleet, shop.clone()).await;
    client.put("k", "v").w(3).await.unwrap();
    let recorded = |session| Scripted::new(Keys::client(shop.clone()), session).hello(to);
    let recorded: Vec<Vec<u8>> = (1..=20).map(recorded).collect();
    let victim = |_| {
        let victim = BlockingSocket::bind("127.0.0.1:0").unwrap();
        victim.set_nonblocking(true).unwrap();
        victim
    };
    let victims: Vec<BlockingSocket> = (0..VICTIMS).map(victim).collect();
    let (mut sent, mut received, mut buffer) = (0, 0, [0; 2_048]);
    for round in 0..HELLOS / VICTIMS {
        for victim in &victims {
            sent += victim.send_to(&recorded[round % recorded.len()], to).unwrap();
        }
        // The server answers it after the hellos.
        let got = client.get("k").r(3).await.expect("gets go on");
        assert_eq!(got.siblings().len(), 1);
        for victim in &victims {
            while let Ok(len) = victim.recv(&mut buffer) {
                received += len;
            }
        }
    }
    assert!((1..=sent).contains(&received), "{received} bytes for {sent}");
}

/// A context that covers values of the future would hide them.
#[tokio::test]
async fn a_client_cannot_make_a_context() {
    let directory = RunDirectory::new("forged_context", rand::random());
    write_key(directory.path(), &secrets());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, WITH_KEY);
    fleet.start(&[0]);
    let client = client_with(&fleet, secrets().credential(Role::Write, "shop")).await;
    let written = client.put("k", "1").await.unwrap();
    let seen = context::read(written.context().as_bytes()).unwrap();
    let future = seen.iter().map(|dot| Dot { counter: u64::MAX / 2, ..dot }).collect();
    let forged: Context = hex(&ContextKeys::open().encode(b"k", &future)).parse().unwrap();
    let refused = client.put("k", "2").context(&forged).await.unwrap_err().to_string();
    assert!(refused.contains("get the key again"), "{refused}");
    client.put("k", "3").context(written.context()).await.expect("the server has made this one");
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// One of each request, with the role that it takes. All are of another ring or a later view, so they have no effect.
fn requests() -> Vec<(Role, Request)> {
    let (ring, key, owner) = (RingId::from_bits(1), "k", ServerIndex::new(0));
    let (epoch, disk) = (9, DiskId::from_bits(1));
    let view = || ViewReport {
        epoch,
        old: LayoutReport { copies: 1, servers: Vec::new() },
        new: None,
        disks: Vec::new(),
        lost: Vec::new(),
        protocol: 1,
    };
    let get = Get { ring, key: key.into(), n: 1, r: 1, timeout_ms: 1_000, sloppy: false };
    let read = Read { ring, owner, key: key.into(), with_values: true };
    let (from, last) = (Partition::new(0), Partition::new(1));
    let list = List { ring, owner, from, after: "".into(), last, records_max: 1 };
    let many = ReadMany { ring, owner, keys: vec![key.into()], with_values: true };
    let registers = ReadRegisters { ring, owner, command: "".into(), names: vec![key.into()] };
    // The order that needs most decides, even behind a read.
    let propose = |action| {
        let orders =
            [Action::Read("".into()), action].map(|action| Order { name: key.into(), action }).into();
        let propose = Propose { ring, owner, passed_over: Vec::new(), timeout_ms: 1_000, orders };
        Request::Client(ClientRequest::Propose(propose))
    };
    let op = OpId { client: 1, sequence: 1 };
    let stamp = Stamp { op, acknowledged: 0, sent_ms: 0, is_repeated: false };
    let change = Action::Change { command: "".into(), condition: Condition::Always, stamp };
    let commit = Action::Commit { command: "".into(), version: 0, stamp, has_your_time: true, effect: None };
    let changes = [
        change,
        commit,
        Action::ChangeAbove { command: "".into(), condition: Condition::Always, stamp, above: 0 },
        Action::ReserveStored { op, hold_ms: 1 },
        Action::ReserveLong { op, hold_ms: 1 },
        Action::Release(op),
    ];
    let root = PageIds::default().next(0);
    let read_pages = ReadPages { name: key.into(), pin: None, ids: vec![root], prefetch: "".into() };
    let write_pages = WritePages { name: key.into(), root, pages: Vec::new() };
    let watch =
        Watch { ring, owner, session: 1, sequence: 1, revision: 1, heard: 0, add: vec![], remove: vec![] };
    let reads = [
        Request::Client(ClientRequest::Watch(watch)),
        Request::Client(ClientRequest::CheckContext { key: key.into(), context: Token("".into()) }),
        propose(Action::Read("".into())),
        Request::Client(ClientRequest::ReadRange(dkvs_proto::message::range::ReadRange {
            ring: list.ring,
            owner: list.owner,
            partition_key: key.into(),
            start: "".into(),
            end: None,
            direction: dkvs_core::item::Direction::Forward,
            items_max: 1,
            with_values: true,
        })),
        Request::Client(ClientRequest::ReadRun(ReadRun {
            list: list.clone(),
            names: RunNames::Keys,
            wanted: RunPart::Values,
        })),
        Request::Client(ClientRequest::ReadPages(read_pages)),
        Request::Client(ClientRequest::LargestCollections),
        Request::Client(ClientRequest::ReadRegisters(registers)),
        Request::Client(ClientRequest::Get(get, Default::default())),
        Request::Client(ClientRequest::Read(read)),
        Request::Client(ClientRequest::List(list, RunNames::Keys)),
        Request::Client(ClientRequest::ReadMany(many)),
        Request::Client(ClientRequest::FrontEnd(FrontEndAsk::Address)),
        Request::Admin(AdminRequest::Ring),
        Request::Admin(AdminRequest::Revoked),
        Request::Admin(AdminRequest::Scan { after: None, len_max: 1 }),
    ];
    let admin = [
        AdminRequest::Status,
        AdminRequest::Explain { ring, key: key.into() },
        AdminRequest::Cluster,
        AdminRequest::Change(Change { epoch, goal: None, lost: Vec::new() }),
        AdminRequest::Recover { epoch, lost: Vec::new() },
        AdminRequest::Registers,
        AdminRequest::RegisterCounts,
        AdminRequest::Lag,
        AdminRequest::Activity,
        AdminRequest::DiskCapacity,
        AdminRequest::Memory,
        AdminRequest::EvictionGoal(16),
        AdminRequest::OldNumbers,
        AdminRequest::Revoke(Vec::new()),
        AdminRequest::Renumber { epoch, numbering: StatedNumbering::Bundles },
        AdminRequest::ExplainRegister { ring, name: key.into() },
        AdminRequest::RecoverRegisters { epoch },
    ];
    let (durability, cause, record) = (Durability::Memory, Cause::Put, "");
    let asks = [
        Ask::merge(vec![Entry { key: key.into(), record: record.into() }], durability, cause, 0),
        Ask::Fetch { key: key.into(), known: EntryHash::ZERO },
        Ask::Ping,
        Ask::MergeHint { key: key.into(), record: record.into(), owner, durability, cause },
        Ask::FetchHints { key: key.into() },
        Ask::Repair(Compare::Done),
        Ask::Reap { cycle: 1, step: ForgetStep::Watch, keys: Vec::new() },
        Ask::FetchMany(vec![key.into()]),
        Ask::Digests(vec![key.into()]),
        Ask::View { epoch: 0, name: "127.0.0.1:1".into() },
        Ask::Join(Box::new(view())),
        Ask::Vote { ballot: Ballot::default(), view: None },
        Ask::Revoked(Revoked { disk, names: Vec::new() }),
        Ask::Count,
        Ask::Counts(Vec::new()),
        Ask::CountOf(disk),
        Ask::Suspects(Vec::new()),
        Ask::Quiet,
        Ask::Relay { entries: Vec::new(), durability, cause, copies: 0 },
        Ask::MergeRun(Vec::new()),
        Ask::DigestRun { keys: Vec::new(), removes: false },
        Ask::ReplicateRun { entries: Vec::new(), durability, cause },
        Ask::Register(RegisterAsk::CountOf(disk)),
    ];
    let between_servers = |ask| Request::Replica(ReplicaRequest { ring, from: owner, to: owner, ask });
    let mut requests = vec![(Role::Write, put(ring, 1)), (Role::Admin, propose(Action::Settle))];
    requests.push((Role::Write, Request::Client(ClientRequest::FrontEnd(FrontEndAsk::Publish(Vec::new())))));
    requests.push((Role::Write, Request::Client(ClientRequest::FrontEnd(FrontEndAsk::Spread(Vec::new())))));
    requests.push((Role::Write, Request::Client(ClientRequest::WritePages(write_pages, Effect::Job))));
    requests.push((Role::Write, Request::Client(ClientRequest::OutcomesSoFar(op))));
    let run = WriteRun { ring, owner, are_registers: false, durability, writes: Vec::new() };
    requests.push((Role::Write, Request::Client(ClientRequest::WriteRun(run))));
    let barrier = Barrier { ring, owner, since: None, stands_for: CachedGets::default() };
    requests.push((Role::Admin, Request::Client(ClientRequest::Barrier(barrier))));
    requests.push((Role::Admin, Request::Client(ClientRequest::FrontEnd(FrontEndAsk::Activity))));
    let held_up = FrontEndAsk::HeldUp(HeldUpNotice { sender: 1, number: 1, databases: Vec::new() });
    let id = BatchId { origin: 1, number: 1 };
    let forward = FrontEndAsk::Forward(Box::new(ForwardedBatch {
        db: 48,
        id,
        scripts: Vec::new(),
        transactions: Vec::new(),
    }));
    let between_front_ends = [
        FrontEndAsk::LongSteps,
        FrontEndAsk::KillScript(1),
        held_up,
        forward,
        FrontEndAsk::Scripts { last_flush: 0, ask: ScriptsAsk::Flush },
        FrontEndAsk::Relay(Box::new(RelayCall { db: 48, term: 1, onward: String::new(), link: None })),
    ];
    requests
        .extend(between_front_ends.map(|ask| (Role::Admin, Request::Client(ClientRequest::FrontEnd(ask)))));
    let edit = Edit {
        ring,
        key: key.into(),
        commands: Vec::new(),
        stops_at_error: false,
        n: 1,
        r: 1,
        w: 1,
        scoped: None,
        durability,
        timeout_ms: 1_000,
    };
    requests.push((Role::Write, Request::Client(ClientRequest::Edit(edit))));
    requests.extend(changes.map(|action| (Role::Write, propose(action))));
    requests.extend(reads.into_iter().map(|request| (Role::Read, request)));
    requests.extend(admin.into_iter().map(|request| (Role::Admin, Request::Admin(request))));
    requests.extend(asks.into_iter().map(|ask| (Role::Server, between_servers(ask))));
    requests
}

/// The place of a request in the list of all kinds. A new kind does not compile until it has a place, and then
/// [`requests`] needs it, too.
fn place(request: &Request) -> usize {
    match request {
        Request::Client(request) => match request {
            ClientRequest::Put(..) => 0,
            ClientRequest::Get(..) => 1,
            ClientRequest::Read(_) => 2,
            ClientRequest::List(..) => 3,
            ClientRequest::ReadMany(_) => 4,
            ClientRequest::ReadRegisters(_) => 5,
            ClientRequest::FrontEnd(FrontEndAsk::Publish(_)) => 6,
            ClientRequest::FrontEnd(FrontEndAsk::Spread(_)) => 7,
            ClientRequest::FrontEnd(FrontEndAsk::Activity) => 8,
            ClientRequest::FrontEnd(FrontEndAsk::LongSteps) => 9,
            ClientRequest::FrontEnd(FrontEndAsk::KillScript(_)) => 10,
            ClientRequest::FrontEnd(FrontEndAsk::HeldUp(_)) => 11,
            ClientRequest::FrontEnd(FrontEndAsk::Forward(_)) => 12,
            ClientRequest::FrontEnd(FrontEndAsk::Scripts { .. }) => 13,
            ClientRequest::FrontEnd(FrontEndAsk::Relay(_)) => 14,
            ClientRequest::FrontEnd(_) => 15,
            ClientRequest::Watch(_) => 16,
            ClientRequest::CheckContext { .. } => 17,
            ClientRequest::ReadRange(_) => 18,
            ClientRequest::ReadPages(_) => 19,
            ClientRequest::WritePages(..) => 20,
            ClientRequest::LargestCollections => 21,
            ClientRequest::Edit(_) => 22,
            ClientRequest::OutcomesSoFar(_) => 23,
            ClientRequest::Barrier(_) => 24,
            ClientRequest::ReadRun(_) => 25,
            ClientRequest::WriteRun(_) => 26,
            ClientRequest::Propose(propose) => match propose.orders[1].action {
                Action::Read(_) => 27,
                Action::Change { .. } => 28,
                Action::Release(_) => 29,
                Action::Settle => 30,
                Action::Commit { .. } => 31,
                Action::ReserveStored { .. } => 32,
                Action::ReserveLong { .. } => 33,
                Action::ChangeAbove { .. } => 34,
            },
        },
        Request::Admin(request) => match request {
            AdminRequest::Ring => 35,
            AdminRequest::Scan { .. } => 36,
            AdminRequest::Status => 37,
            AdminRequest::Explain { .. } => 38,
            AdminRequest::Cluster => 39,
            AdminRequest::Change(_) => 40,
            AdminRequest::Recover { .. } => 41,
            AdminRequest::Registers => 42,
            AdminRequest::ExplainRegister { .. } => 43,
            AdminRequest::RecoverRegisters { .. } => 44,
            AdminRequest::RegisterCounts => 45,
            AdminRequest::Lag => 46,
            AdminRequest::Activity => 47,
            AdminRequest::DiskCapacity => 48,
            AdminRequest::Memory => 49,
            AdminRequest::EvictionGoal(_) => 50,
            AdminRequest::OldNumbers => 51,
            AdminRequest::Renumber { .. } => 52,
            AdminRequest::Revoked => 53,
            AdminRequest::Revoke(_) => 54,
        },
        Request::Replica(request) => match request.ask {
            Ask::Merge { .. } => 55,
            Ask::Fetch { .. } => 56,
            Ask::Ping => 57,
            Ask::MergeHint { .. } => 58,
            Ask::FetchHints { .. } => 59,
            Ask::Repair(_) => 60,
            Ask::Reap { .. } => 61,
            Ask::FetchMany(_) => 62,
            Ask::View { .. } => 63,
            Ask::Join(_) => 64,
            Ask::Vote { .. } => 65,
            Ask::Count => 66,
            Ask::Counts(_) => 67,
            Ask::CountOf(_) => 68,
            Ask::Register(_) => 69,
            Ask::Suspects(_) => 70,
            Ask::Relay { .. } => 71,
            Ask::Quiet => 72,
            Ask::Digests(_) => 73,
            Ask::MergeRun(_) => 74,
            Ask::DigestRun { .. } => 75,
            Ask::ReplicateRun { .. } => 76,
            Ask::Revoked(_) => 77,
        },
    }
}

/// The reason if the server refused the request.
fn refusal(Message { kind, body, .. }: &Message) -> Option<Refusal> {
    match Answer::decode(*kind, body)?.unwrap() {
        Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal)))
        | Answer::Admin(AdminAnswer::Refused(refusal))
        | Answer::Replica(ReplicaAnswer::Refused(refusal)) => Some(refusal),
        Answer::Client(_) | Answer::Admin(_) | Answer::Replica(_) => None,
    }
}

/// Sends a request on a new connection, and reads the answer.
async fn ask_by_stream(caller: &mut Caller<'_>, id: u64, request: &Request) -> Message {
    let stream = TcpStream::connect(caller.to).await.unwrap();
    let mut stream = caller.process.connect(stream).await.unwrap();
    let (kind, body) = request.encode();
    let mut bytes = Vec::new();
    Frame { kind, id, expires: 0, body: &body }.write_head(&mut bytes);
    bytes.extend([0; OLDEST_LEN]);
    bytes.extend(body);
    stream.write_all(&bytes).await.unwrap();
    stream.flush().await.unwrap();
    loop {
        let mut head = [0; FRAME_HEADER_LEN];
        timeout(PATIENCE, stream.read_exact(&mut head)).await.unwrap().unwrap();
        let FrameHeader { kind, id, body_len } = FrameHeader::parse(&head).unwrap();
        let mut body = vec![0; body_len];
        timeout(PATIENCE, stream.read_exact(&mut body)).await.unwrap().unwrap();
        if kind != Kind::Working {
            return Message { kind, id, expires: 0, body: body.into() };
        }
    }
}

#[tokio::test]
async fn each_role_may_send_its_requests_and_no_others() {
    let requests = requests();
    let mut places: Vec<usize> = requests.iter().map(|(_, request)| place(request)).collect();
    places.sort_unstable();
    assert_eq!(places, Vec::from_iter(0..78), "a request is missing");

    let directory = RunDirectory::new("roles", rand::random());
    write_key(directory.path(), &secrets());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, WITH_KEY);
    fleet.start(&[0]);
    let client = |role| Keys::client(secrets().credential(role, "shop"));
    let server = Keys::server(secrets(), [].into());
    let callers = [Role::Monitor, Role::Read, Role::Write, Role::Admin].map(|role| (role, client(role)));
    for (role, keys) in callers.into_iter().chain([(Role::Server, server)]) {
        let socket = socket_to(fleet.address(0)).await;
        let mut caller = Caller::connect(&socket, keys, role as u64 + 1).await;
        for (id, (needed, request)) in (1..).zip(&requests) {
            caller.asks(id, request).await;
            let answer = loop {
                let Heard::Messages(messages) = caller.hears().await else { panic!("no messages") };
                let is_answer = |message: &Message| message.id == id && message.kind != Kind::Working;
                if let Some(answer) = messages.into_iter().find(is_answer) {
                    break answer;
                }
            };
            let exceeds = format!("this takes a credential with the role {needed}, not {role}");
            let exceeds = Some(Refusal::Invalid(exceeds));
            assert_eq!(refusal(&answer) == exceeds, role < *needed, "{role}: {request:?}: {answer:?}");
            let answer = ask_by_stream(&mut caller, id, request).await;
            assert_eq!(
                refusal(&answer) == exceeds,
                role < *needed,
                "{role}, by stream: {request:?}: {answer:?}"
            );
        }
    }
}
