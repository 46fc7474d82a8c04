//! All messages and formats must match `vectors.txt`, so that no library upgrade changes them unnoticed.

mod activity;
mod barriers;
mod datacenters;
mod front_ends;
mod items;
mod merging;
mod pages;
mod registers;
mod runs;
mod watches;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, OpId, Record, Sibling, Write};
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::membership::paxos::Ballot;
use dkvs_core::membership::view::{DiskId, View};
use dkvs_core::merkle::EntryHash;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::{self as servers_txt, ServerIndex};
use dkvs_core::ring::{Ring, RingId};
use dkvs_proto::context::{ContextError, ContextKeys};
use dkvs_proto::datagram::{DatagramKind, Header};
use dkvs_proto::frame::{Frame, Kind};
use dkvs_proto::message::admin::{
    AdminAnswer, AdminRequest, Change, ClusterReport, HintReport, KeyReport, Liveness, MemberState,
    Operation, PeerReport, RequestsReport, ScanEntry, ScanPage, SiblingReport, SiblingState, StatusReport,
};
use dkvs_proto::message::client::{
    ClientAnswer, ClientRequest, Expiry, Failure, Found, Get, GetDone, List, Listed, ListedKey, OwnCopy,
    OwnerAnswer, Put, PutBody, PutDone, QuorumMissed, Read, ReadMany, StandIn, Token,
};
use dkvs_proto::message::health::{Health, HealthState};
use dkvs_proto::message::reap::{ForgetStep, ReapKey};
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_proto::message::replica::{
    Ask, Cause, DigestedEntry, Entry, ReplicaAnswer, ReplicaRequest, Revoked, RevokedName,
};
use dkvs_proto::message::run::RunNames;
use dkvs_proto::message::view::{
    DiskReport, LayoutReport, NameReport, RingServer, Standing, ViewReport, VoteAnswer,
};
use dkvs_proto::message::{Answer, Durability, Refusal, Request};
use dkvs_proto::record;

const DOT_A: Dot = Dot { actor: Actor { incarnation: 0xa1a2_a3a4_a5a6_a7a8, epoch: 1 }, counter: 2 };
const DOT_B: Dot = Dot { actor: Actor { incarnation: 0xb1b2_b3b4_b5b6_b7b8, epoch: 3 }, counter: 1 };

/// A digest.
const HASH: EntryHash = EntryHash::from_bytes([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);

/// An attempt to decide on a view.
const BALLOT: Ballot = Ballot { number: 2, random: 251 };

/// A change of servers.
fn view() -> ViewReport {
    let layout = |copies, host: &str, port, nodes, zone: &str| LayoutReport {
        copies,
        servers: vec![RingServer { host: host.into(), port, nodes, zone: zone.into() }],
    };
    ViewReport {
        epoch: 8,
        old: layout(3, "127.0.0.1", 1234, 1, ""),
        new: Some(layout(2, "::1", 1235, 65_536, "r")),
        disks: vec![DiskReport { server: "127.0.0.1:1234".into(), disk: DiskId::from_bits(251) }],
        lost: vec![NameReport("a:1".into())],
        protocol: 1,
    }
}

fn text(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn token() -> Token {
    Token(Bytes::from_static(&[0xaa, 0xbb, 0xcc]))
}

fn revoked() -> Revoked {
    Revoked { disk: DiskId::from_bits(251), names: vec![RevokedName("eve".into())] }
}

fn ring() -> RingId {
    RingId::from_bits(0x1122_3344_5566_7788)
}

fn servers(numbers: &[u16]) -> Vec<ServerIndex> {
    numbers.iter().copied().map(ServerIndex::new).collect()
}

fn stand_in(server: u16, owner: u16) -> StandIn {
    StandIn { server: ServerIndex::new(server), owner: ServerIndex::new(owner) }
}

/// Its timestamp is 251.
fn found(body: PutBody, expires: Option<u64>) -> Found {
    Found { body, written: Hlc::from_bits(251), expires }
}

fn refused(refusal: Refusal) -> Answer {
    Answer::Client(ClientAnswer::Failed(Failure::Refused(refusal)))
}

fn put(body: PutBody, context: Option<Token>, forwarded: bool, expires: Option<Expiry>) -> Put {
    let op = OpId { client: 0x0102_0304_0506_0708, sequence: 70_000 };
    Put {
        ring: ring(),
        key: text("key"),
        body,
        context,
        n: 3,
        w: 2,
        op,
        timeout_ms: 1_000,
        forwarded,
        durability: Durability::Fsync,
        expires,
        sloppy: forwarded,
        written: expires.map(|_| Hlc::from_bits(30_000)),
    }
}

fn sibling(dot: Dot, op: (u64, u64), hlc: u64, expires: Option<u64>, body: Body) -> Sibling {
    let op = OpId { client: op.0, sequence: op.1 };
    Sibling { dot, write: Write { op, hlc: Hlc::from_bits(hlc), expires, body } }
}

/// One value.
fn small_record() -> Record {
    let value = sibling(DOT_A, (7, 9), 0x10, None, Body::Value(text("v")));
    Record::from_siblings(VersionVector::from_iter([DOT_A]), vec![value]).expect("one dot")
}

/// A record as it travels.
fn small_record_bytes() -> Bytes {
    record::to_vec(&small_record()).into()
}

/// Server 2 asks server 1.
fn replica_request(name: &'static str, ask: Ask) -> Golden {
    let (from, to) = (ServerIndex::new(2), ServerIndex::new(1));
    request(name, Request::Replica(ReplicaRequest { ring: ring(), from, to, ask }))
}

/// A value, and a tombstone that expires.
fn full_record() -> Record {
    let value = sibling(DOT_A, (7, 9), 0x019a_aabb_ccdd_0001, None, Body::Value(text("blue")));
    let tombstone = sibling(DOT_B, (8, 1), 0x100, Some(0x0000_019b_0000_0000), Body::Tombstone);
    Record::from_siblings(VersionVector::from_iter([DOT_A, DOT_B]), vec![tombstone, value]).expect("two dots")
}

fn key_report() -> KeyReport {
    let op = OpId { client: 0x0102_0304_0506_0708, sequence: 70_000 };
    let sibling =
        |dot, expires, state, len| SiblingReport { dot, op, hlc: Hlc::from_bits(251), expires, state, len };
    KeyReport {
        clock_ms: 0x0000_01b9_0000_0000,
        is_damaged: false,
        hash: HASH,
        bytes: 250,
        vv: vec![DOT_A],
        siblings: vec![
            sibling(DOT_A, None, SiblingState::Value, 1_000),
            sibling(DOT_B, Some(0x0000_019b_0000_0000), SiblingState::Dropped, 0),
        ],
        hints: vec![
            HintReport {
                target: ServerIndex::new(1),
                hash: Some(HASH),
                bytes: 251,
                vv: vec![DOT_A],
                siblings: vec![sibling(DOT_A, None, SiblingState::Tombstone, 0)],
            },
            HintReport {
                target: ServerIndex::new(2),
                hash: None,
                bytes: 5,
                vv: Vec::new(),
                siblings: Vec::new(),
            },
        ],
    }
}

/// Something that has a test vector with this name.
enum Golden {
    Request(&'static str, Request),
    Answer(&'static str, Answer),
    /// Bytes that were made in another way.
    Bytes(&'static str, Vec<u8>),
}

impl Golden {
    fn name(&self) -> &'static str {
        match self {
            Self::Request(name, _) | Self::Answer(name, _) | Self::Bytes(name, _) => name,
        }
    }
}

fn request(name: &'static str, request: Request) -> Golden {
    Golden::Request(name, request)
}

fn answer(name: &'static str, answer: Answer) -> Golden {
    Golden::Answer(name, answer)
}

fn messages() -> Vec<Golden> {
    vec![
        request(
            "client_request/put",
            Request::Client(ClientRequest::Put(
                put(PutBody::Value(text("value")), Some(token()), false, Some(Expiry::After(30_000))),
                Default::default(),
            )),
        ),
        request(
            "client_request/put_tombstone",
            Request::Client(ClientRequest::Put(
                put(PutBody::Tombstone, None, true, None),
                Default::default(),
            )),
        ),
        request(
            "client_request/get",
            Request::Client(ClientRequest::Get(
                Get { ring: ring(), key: text("key"), n: 5, r: 300, timeout_ms: 250, sloppy: true },
                Default::default(),
            )),
        ),
        request(
            "client_request/read",
            Request::Client(ClientRequest::Read(Read {
                ring: ring(),
                owner: ServerIndex::new(300),
                key: text("key"),
                with_values: true,
            })),
        ),
        request(
            "client_request/list",
            Request::Client(ClientRequest::List(
                List {
                    ring: ring(),
                    owner: ServerIndex::new(300),
                    from: Partition::new(7),
                    after: text("key"),
                    last: Partition::new(65_535),
                    records_max: 1_000,
                },
                RunNames::Keys,
            )),
        ),
        request(
            "client_request/read_many",
            Request::Client(ClientRequest::ReadMany(ReadMany {
                ring: ring(),
                owner: ServerIndex::new(300),
                keys: vec![text("key"), text("k")],
                with_values: false,
            })),
        ),
        answer(
            "client_answer/put",
            Answer::Client(ClientAnswer::Put(PutDone {
                acked: servers(&[0, 511]),
                context: token(),
                stand_ins: vec![],
            })),
        ),
        answer(
            "client_answer/put_sloppy",
            Answer::Client(ClientAnswer::Put(PutDone {
                acked: servers(&[0]),
                context: token(),
                stand_ins: vec![stand_in(511, 1), stand_in(4, 250)],
            })),
        ),
        answer(
            "client_answer/get",
            Answer::Client(ClientAnswer::Get(GetDone {
                values: vec![
                    found(PutBody::Value(text("value")), None),
                    found(PutBody::Value(Bytes::new()), Some(252)),
                    found(PutBody::Tombstone, None),
                ],
                context: Some(token()),
                answered: servers(&[1, 2]),
                stand_ins: vec![stand_in(3, 0)],
            })),
        ),
        answer(
            "client_answer/get_nothing",
            Answer::Client(ClientAnswer::Get(GetDone {
                values: vec![],
                context: None,
                answered: servers(&[0]),
                stand_ins: vec![],
            })),
        ),
        answer(
            "client_answer/failed_quorum",
            Answer::Client(ClientAnswer::Failed(Failure::Quorum(QuorumMissed {
                needed: 2,
                owners: vec![
                    (ServerIndex::new(0), OwnerAnswer::Ok),
                    (ServerIndex::new(1), OwnerAnswer::TimedOut),
                    (ServerIndex::new(251), OwnerAnswer::Refused(Refusal::Overloaded)),
                ],
                waited_ms: 1_000,
                stand_ins: vec![stand_in(2, 1)],
            }))),
        ),
        answer("client_answer/failed_refused_overloaded", refused(Refusal::Overloaded)),
        answer("client_answer/failed_refused_wrong_ring", refused(Refusal::WrongRing { ring: ring() })),
        answer("client_answer/failed_refused_not_owner", refused(Refusal::NotOwner)),
        answer("client_answer/failed_refused_bad_context", refused(Refusal::BadContext)),
        answer(
            "client_answer/failed_refused_too_long",
            refused(Refusal::TooLong { what: "key".into(), len: 40_000, len_max: 32_768 }),
        ),
        answer("client_answer/failed_refused_invalid", refused(Refusal::Invalid("n > 3 — no".into()))),
        answer("client_answer/failed_refused_storage", refused(Refusal::Storage("disk full".into()))),
        answer("client_answer/failed_refused_stopping", refused(Refusal::Stopping)),
        answer(
            "client_answer/failed_refused_disk_full",
            refused(Refusal::DiskFull { path: "/d".into(), free: 300, needed: 1 << 32 }),
        ),
        answer("client_answer/failed_refused_damaged", refused(Refusal::Damaged)),
        answer(
            "client_answer/failed_refused_too_many_siblings",
            refused(Refusal::TooManySiblings { siblings: 300, siblings_max: 100, context: token() }),
        ),
        answer("client_answer/failed_refused_another_server", refused(Refusal::AnotherServer)),
        answer(
            "client_answer/copy",
            Answer::Client(ClientAnswer::Copy(OwnCopy {
                fingerprint: HASH,
                has_dropped: false,
                values: vec![
                    found(PutBody::Value(text("value")), None),
                    found(PutBody::Tombstone, Some(252)),
                ],
                context: Some(token()),
            })),
        ),
        answer(
            "client_answer/copy_fingerprint",
            Answer::Client(ClientAnswer::Copy(OwnCopy {
                fingerprint: HASH,
                has_dropped: true,
                values: vec![],
                context: None,
            })),
        ),
        answer(
            "client_answer/list",
            Answer::Client(ClientAnswer::List(Listed {
                keys: vec![ListedKey { key: text("key"), fingerprint: HASH }],
                reached: Some(token()),
            })),
        ),
        answer(
            "client_answer/copies",
            Answer::Client(ClientAnswer::Copies(vec![
                Some(OwnCopy { fingerprint: HASH, has_dropped: false, values: vec![], context: None }),
                None,
            ])),
        ),
        replica_request(
            "replica_request/merge",
            Ask::merge(
                vec![Entry { key: text("key"), record: small_record_bytes() }],
                Durability::Memory,
                Cause::Put,
                0,
            ),
        ),
        replica_request("replica_request/fetch", Ask::Fetch { key: text("key"), known: HASH }),
        replica_request("replica_request/ping", Ask::Ping),
        replica_request(
            "replica_request/merge_hint",
            Ask::MergeHint {
                key: text("key"),
                record: record::to_vec(&Record::new()).into(),
                owner: ServerIndex::new(300),
                durability: Durability::Fsync,
                cause: Cause::Background,
            },
        ),
        replica_request("replica_request/fetch_hints", Ask::FetchHints { key: text("key") }),
        replica_request(
            "replica_request/repair_hashes",
            Ask::Repair(Compare::Hashes { level: 4, nodes: vec![(0xdbdb, HASH)] }),
        ),
        replica_request(
            "replica_request/repair_keys",
            Ask::Repair(Compare::Keys {
                after: Bytes::new(),
                until: Partition::new(7),
                last: text("key"),
                entries: vec![HASH],
            }),
        ),
        replica_request("replica_request/repair_done", Ask::Repair(Compare::Done)),
        replica_request(
            "replica_request/reap",
            Ask::Reap {
                cycle: 65_536,
                step: ForgetStep::Confirm,
                keys: vec![ReapKey { key: text("key"), hash: HASH }],
            },
        ),
        replica_request(
            "replica_request/merge_many",
            Ask::merge(
                vec![Entry { key: text("key"), record: record::to_vec(&Record::new()).into() }],
                Durability::Memory,
                Cause::Background,
                0,
            ),
        ),
        replica_request("replica_request/fetch_many", Ask::FetchMany(vec![text("key"), text("k")])),
        replica_request("replica_request/view", Ask::View { epoch: 8, name: "a:1".into() }),
        replica_request("replica_request/join", Ask::Join(Box::new(view()))),
        replica_request("replica_request/vote_promise", Ask::Vote { ballot: BALLOT, view: None }),
        replica_request(
            "replica_request/vote_accept",
            Ask::Vote { ballot: BALLOT, view: Some(Box::new(view())) },
        ),
        replica_request("replica_request/revoked", Ask::Revoked(revoked())),
        answer("replica_answer/revoked", Answer::Replica(ReplicaAnswer::Revoked(revoked()))),
        replica_request("replica_request/count", Ask::Count),
        replica_request("replica_request/suspects", Ask::Suspects(vec![ServerIndex::new(2)])),
        replica_request("replica_request/counts", Ask::Counts(vec![(DiskId::from_bits(251), 5)])),
        replica_request("replica_request/count_of", Ask::CountOf(DiskId::from_bits(251))),
        replica_request(
            "replica_request/merge_extra",
            Ask::merge(
                vec![Entry { key: text("key"), record: record::to_vec(&Record::new()).into() }],
                Durability::Memory,
                Cause::Background,
                5,
            ),
        ),
        replica_request(
            "replica_request/merge_digested",
            Ask::Merge {
                entries: [Some(HASH), None]
                    .map(|digest| DigestedEntry {
                        key: text("key"),
                        record: record::to_vec(&Record::new()).into(),
                        digest,
                    })
                    .into(),
                durability: Durability::Memory,
                cause: Cause::Background,
                copies: 0,
            },
        ),
        answer(
            "replica_answer/merged",
            Answer::Replica(ReplicaAnswer::Merged {
                missed: vec![DOT_A, Dot { actor: Actor { incarnation: 1, epoch: 2 }, counter: 65_536 }],
            }),
        ),
        answer("replica_answer/same", Answer::Replica(ReplicaAnswer::Same)),
        answer("replica_answer/record", Answer::Replica(ReplicaAnswer::Record(small_record_bytes()))),
        answer("replica_answer/record_unknown", Answer::Replica(ReplicaAnswer::Record(Bytes::new()))),
        answer("replica_answer/refused", Answer::Replica(ReplicaAnswer::Refused(Refusal::Stopping))),
        answer("replica_answer/alive", Answer::Replica(ReplicaAnswer::Alive)),
        answer(
            "replica_answer/repair_differing",
            Answer::Replica(ReplicaAnswer::Repair(RepairAnswer::Differing(vec![7, 0xdbdb]))),
        ),
        answer(
            "replica_answer/repair_keys",
            Answer::Replica(ReplicaAnswer::Repair(RepairAnswer::Keys {
                theirs: vec![text("key")],
                yours: vec![0, 251],
                last: Bytes::new(),
            })),
        ),
        answer(
            "replica_answer/repair_not_built",
            Answer::Replica(ReplicaAnswer::Repair(RepairAnswer::NotBuilt)),
        ),
        answer("replica_answer/repair_busy", Answer::Replica(ReplicaAnswer::Repair(RepairAnswer::Busy))),
        answer("replica_answer/repair_done", Answer::Replica(ReplicaAnswer::Repair(RepairAnswer::Done))),
        answer("replica_answer/reap", Answer::Replica(ReplicaAnswer::Reap(vec![0, 251]))),
        answer("replica_answer/incomplete", Answer::Replica(ReplicaAnswer::Incomplete(small_record_bytes()))),
        answer(
            "replica_answer/many",
            Answer::Replica(ReplicaAnswer::Many {
                entries: vec![Entry { key: text("key"), record: record::to_vec(&Record::new()).into() }],
                keys: 251,
            }),
        ),
        answer(
            "replica_answer/view",
            Answer::Replica(ReplicaAnswer::View(Box::new(Standing {
                view: view(),
                disk: DiskId::from_bits(251),
                entries: 252,
                is_done: true,
                left: 7,
                protocol: 1,
                bytes: 5,
                free: Some(6),
            }))),
        ),
        answer(
            "replica_answer/vote_promised",
            Answer::Replica(ReplicaAnswer::Vote(VoteAnswer::Promised(Some(Box::new((BALLOT, view())))))),
        ),
        answer("replica_answer/vote_accepted", Answer::Replica(ReplicaAnswer::Vote(VoteAnswer::Accepted))),
        answer(
            "replica_answer/vote_too_late",
            Answer::Replica(ReplicaAnswer::Vote(VoteAnswer::TooLate(BALLOT))),
        ),
        answer(
            "replica_answer/count",
            Answer::Replica(ReplicaAnswer::Count { disk: DiskId::from_bits(251), count: 5 }),
        ),
        request("admin_request/ring", Request::Admin(AdminRequest::Ring)),
        request("admin_request/status", Request::Admin(AdminRequest::Status)),
        request(
            "admin_request/scan_first",
            Request::Admin(AdminRequest::Scan { after: None, len_max: 65_536 }),
        ),
        request(
            "admin_request/scan_next",
            Request::Admin(AdminRequest::Scan { after: Some(token()), len_max: 65_536 }),
        ),
        request(
            "admin_request/explain",
            Request::Admin(AdminRequest::Explain { ring: ring(), key: text("key") }),
        ),
        request("admin_request/health", Request::Admin(AdminRequest::health(ring()))),
        request("admin_request/cluster", Request::Admin(AdminRequest::Cluster)),
        request(
            "admin_request/change",
            Request::Admin(AdminRequest::Change(Change {
                epoch: 8,
                goal: Some(view().old),
                lost: view().lost,
            })),
        ),
        request(
            "admin_request/recover",
            Request::Admin(AdminRequest::Recover { epoch: 8, lost: view().lost }),
        ),
        answer(
            "admin_answer/status",
            Answer::Admin(AdminAnswer::Status(Box::new(StatusReport {
                version: "0.1.0".into(),
                ring: ring(),
                uptime_ms: 1,
                keys: 250,
                tombstones: 251,
                bytes: 65_535,
                data_dir: String::new(),
                clock_skew_ms: 65_536,
                junk_datagrams: 1 << 32,
                poisoned: "bad".into(),
                disk_free: Some(251),
                disk_free_min: 250,
                damaged_found: 3,
                damaged_waiting: 2,
                scrubs: 1,
                siblings_warned: 4,
                partitions_unread: 7,
                reaped: 252,
                longest_turn_us: 300,
                converges_ms: Some(60_000),
                secret: 2,
                secrets_shown: vec![1, 2],
                requests: vec![RequestsReport {
                    operation: Operation::Put,
                    ok: 251,
                    not_found: 1,
                    unknown: 2,
                    unavailable: 3,
                    refused: 4,
                    total_us: 65_536,
                    times: vec![5, 251],
                }],
                peers: vec![PeerReport {
                    server: ServerIndex::new(2),
                    liveness: Liveness::Down,
                    since_ms: 251,
                    reason: "late".into(),
                    hints: 5,
                    hint_bytes: 65_536,
                    agreed_ms: Some(251),
                    differing_partitions: 8,
                    records_moved: 9,
                }],
            }))),
        ),
        answer(
            "admin_answer/page",
            Answer::Admin(AdminAnswer::Page(ScanPage {
                entries: vec![ScanEntry { key: text("key"), value: text("value"), siblings: 2 }],
                next: Some(token()),
            })),
        ),
        answer("admin_answer/refused", Answer::Admin(AdminAnswer::Refused(Refusal::Overloaded))),
        answer("admin_answer/key", Answer::Admin(AdminAnswer::Key(key_report()))),
        answer(
            "admin_answer/cluster",
            Answer::Admin(AdminAnswer::Cluster(ClusterReport {
                view: view(),
                members: vec![
                    MemberState::Follows { is_done: true, left: 7 },
                    MemberState::Behind { epoch: 7 },
                    MemberState::OtherDisk,
                    MemberState::Silent { since_ms: 251 },
                ],
            })),
        ),
        answer("admin_answer/changed", Answer::Admin(AdminAnswer::Changed { epoch: 8 })),
        answer("admin_answer/undecided", Answer::Admin(AdminAnswer::Undecided { agreed: 1, voters: 3 })),
        answer(
            "admin_answer/health",
            Answer::Admin(AdminAnswer::Health(Health::new(HealthState::Left, "bad"))),
        ),
    ]
}

const STATUS: Frame<'_> = Frame { kind: Kind::AdminRequest, id: 7, expires: 1_234, body: &[1] };

/// The contents of a datagram, before they are sealed.
fn contents(frames: &[Frame<'_>], padding: usize) -> Vec<u8> {
    let mut contents = 7_u64.to_be_bytes().to_vec();
    frames.iter().for_each(|frame| frame.write(&mut contents));
    contents.resize(contents.len() + padding, Kind::PADDING);
    contents
}

fn one_server_ring() -> Ring {
    Ring::new(servers_txt::parse("127.0.0.1\t1234  1 # one", "servers.txt").expect("a valid list"))
}

/// The ring of the view above.
fn changing_ring() -> Ring {
    Ring::of(&View::try_from(&view()).expect("a valid view")).expect("few servers")
}

fn layouts() -> Vec<Golden> {
    let ring = Frame { kind: Kind::AdminRequest, id: 8, expires: 0, body: &[0] };
    let clock = 1_000_u64.to_be_bytes();
    let expired = Frame::answer(Kind::Expired, 7, &clock);
    let sealed = Header { kind: DatagramKind::Sealed, receiver: 0x0102_0304, counter: 5 };
    vec![
        Golden::Bytes("datagram/header", sealed.to_bytes().to_vec()),
        Golden::Bytes("datagram/request", contents(&[STATUS], 0)),
        Golden::Bytes("datagram/expired", contents(&[expired], 0)),
        Golden::Bytes("datagram/two_frames_padded", contents(&[STATUS, ring], 5)),
        Golden::Bytes("record/full", record::to_vec(&full_record())),
        Golden::Bytes("record/empty", record::to_vec(&Record::new())),
        Golden::Bytes("record/one", record::to_vec(&small_record())),
        Golden::Bytes("entry_hash/one", EntryHash::of(b"key", &small_record()).as_bytes().to_vec()),
        Golden::Bytes("context/two_actors", ContextKeys::open().encode(b"k", full_record().vv()).to_vec()),
        Golden::Bytes("ring_id/one_server", one_server_ring().id().bits().to_be_bytes().to_vec()),
        Golden::Bytes("ring_id/changing", changing_ring().id().bits().to_be_bytes().to_vec()),
    ]
}

/// The test vectors, by their names.
fn vectors() -> BTreeMap<&'static str, Vec<u8>> {
    let lines = include_str!("vectors.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| line.split_once(": ").expect("NAME: BYTES"))
        .map(|(name, hex)| (name, from_hex(hex)))
        .collect()
}

fn from_hex(hex: &str) -> Vec<u8> {
    let digits: String = hex.split_whitespace().collect();
    assert!(digits.len().is_multiple_of(2), "{hex}");
    (0..digits.len() / 2)
        .map(|i| u8::from_str_radix(&digits[2 * i..2 * i + 2], 16).expect("hex digits"))
        .collect()
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The twins that only programs of protocol 19 send. Their messages are read, and sent in another form.
const READ_ONLY: [&str; 11] = [
    "client_request/put",
    "client_request/put_tombstone",
    "client_request/get",
    "client_request/write_pages",
    "replica_request/merge",
    "replica_request/merge_many",
    "replica_request/merge_extra",
    "admin_request/ring",
    "admin_request/cluster",
    "admin_request/change",
    "admin_request/recover",
];

#[test]
fn everything_that_travels_or_is_kept_has_the_bytes_of_its_vector() {
    let mut vectors = vectors();
    for golden in [
        messages(),
        layouts(),
        registers::messages(),
        registers::layouts(),
        front_ends::messages(),
        datacenters::messages(),
        watches::messages(),
        watches::layouts(),
        items::messages(),
        pages::messages(),
        pages::layouts(),
        merging::messages(),
        merging::layouts(),
        barriers::messages(),
        activity::messages(),
        runs::messages(ring()),
    ]
    .into_iter()
    .flatten()
    {
        let name = golden.name();
        let bytes = match golden {
            Golden::Request(_, request) => request.encode().1,
            Golden::Answer(_, answer) => answer.encode().1,
            Golden::Bytes(_, bytes) => bytes,
        };
        let vector = vectors.remove(name).unwrap_or_else(|| panic!("{name} has no vector"));
        assert_eq!(bytes == vector, !READ_ONLY.contains(&name), "{name}: {}", to_hex(&bytes));
    }
    assert_eq!(vectors, BTreeMap::new(), "vectors without a message here");
}

#[test]
fn the_vectors_read_back() {
    let vectors = vectors();
    for golden in messages()
        .into_iter()
        .chain(registers::messages())
        .chain(front_ends::messages())
        .chain(datacenters::messages())
        .chain(watches::messages())
        .chain(items::messages())
        .chain(pages::messages())
        .chain(merging::messages())
        .chain(barriers::messages())
        .chain(activity::messages())
        .chain(runs::messages(ring()))
    {
        match golden {
            Golden::Request(name, request) => {
                let read = Request::decode(request.encode().0, &vectors[name]);
                assert_eq!(read, Some(Ok(request)), "{name}");
            }
            Golden::Answer(name, answer) => {
                let read = Answer::decode(answer.encode().0, &vectors[name]);
                assert_eq!(read, Some(Ok(answer)), "{name}");
            }
            Golden::Bytes(name, ..) => panic!("{name} is no message"),
        }
    }
    for record in [full_record(), Record::new(), small_record()] {
        assert_eq!(record::decode(&record::to_vec(&record).into()), Ok(record));
    }
    let token = ContextKeys::open().encode(b"k", full_record().vv());
    assert_eq!(ContextKeys::open().decode(b"k", &token).as_ref(), Ok(full_record().vv()));
    assert_eq!(ContextKeys::open().decode(b"l", &token), Err(ContextError), "of another key");
}

#[test]
fn health_states_keep_their_names_and_one_of_a_later_release_is_read() {
    let names: Vec<_> = HealthState::REPORTED.iter().map(|state| state.name()).collect();
    let released = "ok at_risk key_nearly_full cert_expiring clock_off long_step filling tcp_blocked \
                    vote_withheld no_vote cert_expired disk_full older_copy other_disk other_cluster \
                    empty_disk disk_hangs store_failed left";
    assert_eq!(names.join(" "), released);
    let later = Answer::Admin(AdminAnswer::Health(Health::new(HealthState::Unknown, "bad")));
    assert_eq!(Answer::decode(Kind::AdminAnswer, b"\x08\x03new\x03bad"), Some(Ok(later)));
}

/// A message without a vector could change unnoticed.
#[test]
fn every_message_has_a_vector() {
    let vectors = vectors();
    // Bytes before the variant's number: servers tell the ring and themselves first.
    let variants = |prefix: &str, start: usize| {
        // The messages between front ends are variants of the clients' messages.
        let name_of =
            |name: &str| name.replace("front_end_ask", "client_request").replace("front_end", "client");
        let messages = vectors.iter().filter(|(name, _)| name_of(name).starts_with(prefix));
        messages.map(|(_, bytes)| bytes[start]).collect::<BTreeSet<u8>>()
    };
    for (prefix, kind, head, count) in [
        ("client_request", Kind::ClientRequest, "", 24),
        ("client_answer", Kind::ClientAnswer, "", 20),
        ("replica_request", Kind::ReplicaRequest, "fd8877665544332211 02 01", 26),
        ("replica_request/register", Kind::ReplicaRequest, "fd8877665544332211 02 01 10", 11),
        ("replica_answer", Kind::ReplicaAnswer, "", 19),
        ("admin_request", Kind::AdminRequest, "", 21),
        ("admin_answer", Kind::AdminAnswer, "", 19),
    ] {
        let head = from_hex(head);
        // The first answer to operators is retired.
        let first = u8::from(prefix == "admin_answer");
        assert_eq!(variants(prefix, head.len()), (first..count).collect(), "{prefix}");
        let body = [&head[..], &[count, 0, 0, 0, 0, 0, 0, 0, 0, 0]].concat();
        let read = if kind.is_request() {
            Request::decode(kind, &body).unwrap().map(drop)
        } else {
            Answer::decode(kind, &body).unwrap().map(drop)
        };
        assert!(
            read.is_err_and(|e| e.to_string().contains("variant")),
            "{prefix} has a variant that is not here"
        );
    }
}
