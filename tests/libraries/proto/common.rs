//! Random messages and records, of every sort.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, Record, Sibling, Write};
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::membership::view::DiskId;
use dkvs_proto::message::admin::ScopedDefaults;
use dkvs_proto::message::admin::{
    AdminAnswer, AdminRequest, Change, ClusterReport, HintReport, KeyReport, Liveness, MemberState,
    Operation, PeerReport, RequestsReport, RingReport, ScanEntry, ScanPage, SiblingReport, SiblingState,
    StatusReport,
};
use dkvs_proto::message::client::{
    ClientAnswer, ClientRequest, Expiry, Failure, Found, Get, GetDone, Listed, ListedKey, OwnCopy,
    OwnerAnswer, Put, PutBody, PutDone, QuorumMissed, Read, ReadMany, StandIn,
};
use dkvs_proto::message::health::{Health, HealthState};
use dkvs_proto::message::reap::{ForgetStep, ReapKey};
use dkvs_proto::message::repair::RepairAnswer;
use dkvs_proto::message::replica::{Ask, Cause, DigestedEntry, Entry, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::run::RunNames;
use dkvs_proto::message::view::{
    DiskReport, LayoutReport, NameReport, RingServer, Standing, ViewReport, VoteAnswer,
};
use dkvs_proto::message::{Answer, Durability, Request};
use dkvs_proto::record as layout;
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

use super::parts::{ballot, bytes, compare, hash, list, number, op, refusal, ring, server, text, token};
use super::register_messages;

fn actor() -> impl Strategy<Value = Actor> {
    // Few actors, so that some dots share one.
    (0..4_u64, 1..4_u32).prop_map(|(incarnation, epoch)| Actor { incarnation: incarnation << 60, epoch })
}

pub(crate) fn dot() -> impl Strategy<Value = Dot> {
    (actor(), 1..=u64::MAX).prop_map(|(actor, counter)| Dot { actor, counter })
}

pub(crate) fn vector() -> impl Strategy<Value = VersionVector> {
    let initial = bytes().prop_map(|value| Dot { actor: Actor::initial(b"k", &value), counter: 1 });
    let of = |dots: Vec<Dot>| dots.into_iter().collect();
    prop_oneof![9 => vec(dot(), 0..6).prop_map(of), 1 => vec(initial, 0..3).prop_map(of)]
}

fn write() -> impl Strategy<Value = Write> {
    let body = prop_oneof![3 => bytes().prop_map(Body::Value), 1 => Just(Body::Tombstone)];
    (op(), any::<u64>(), option::of(any::<u64>()), body).prop_map(|(op, hlc, expires, body)| Write {
        op,
        hlc: Hlc::from_bits(hlc),
        expires,
        body,
    })
}

pub(crate) fn record() -> impl Strategy<Value = Record> {
    let put =
        (vector(), btree_map(dot(), write(), 0..6)).prop_map(|(vv, siblings): (_, BTreeMap<Dot, Write>)| {
            let siblings = siblings.into_iter().map(|(dot, write)| Sibling { dot, write });
            Record::from_siblings(vv, siblings).expect("no dot stands twice in a map")
        });
    prop_oneof![9 => put, 1 => bytes().prop_map(|value| Record::initial(b"k", value))]
}

/// A record as it travels. No bytes stand for a key that is unknown.
fn record_bytes() -> impl Strategy<Value = Bytes> {
    prop_oneof![9 => record().prop_map(|record| layout::to_vec(&record).into()), 1 => Just(Bytes::new())]
}

fn put_body() -> impl Strategy<Value = PutBody> {
    prop_oneof![bytes().prop_map(PutBody::Value), Just(PutBody::Tombstone)]
}

fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![Just(Durability::Memory), Just(Durability::Interval), Just(Durability::Fsync)]
}

fn expiry() -> impl Strategy<Value = Expiry> {
    prop_oneof![number().prop_map(Expiry::After), number().prop_map(Expiry::At)]
}

fn client_request() -> impl Strategy<Value = ClientRequest> {
    let names =
        prop_oneof![Just(RunNames::Keys), Just(RunNames::Items), any::<u8>().prop_map(RunNames::Registers)];
    let numbers = (any::<u16>(), any::<u16>(), any::<u32>(), any::<bool>(), any::<bool>());
    prop_oneof![
        (
            (ring(), bytes(), put_body(), option::of(token()), op(), numbers, durability()),
            (option::of(expiry()), option::of(hlc())),
        )
            .prop_map(|((ring, key, body, context, op, numbers, durability), (expires, written))| {
                let (n, w, timeout_ms, forwarded, sloppy) = numbers;
                ClientRequest::Put(
                    Put {
                        ring,
                        key,
                        body,
                        context,
                        n,
                        w,
                        op,
                        timeout_ms,
                        forwarded,
                        durability,
                        expires,
                        sloppy,
                        written,
                    },
                    Default::default(),
                )
            }),
        (ring(), bytes(), numbers).prop_map(|(ring, key, (n, r, timeout_ms, _, sloppy))| {
            ClientRequest::Get(Get { ring, key, n, r, timeout_ms, sloppy }, Default::default())
        }),
        (ring(), server(), bytes(), any::<bool>()).prop_map(|(ring, owner, key, with_values)| {
            ClientRequest::Read(Read { ring, owner, key, with_values })
        }),
        (ring(), server(), vec(bytes(), 0..5), any::<bool>()).prop_map(|(ring, owner, keys, with_values)| {
            ClientRequest::ReadMany(ReadMany { ring, owner, keys, with_values })
        }),
        (list(), names).prop_map(|(list, names)| ClientRequest::List(list, names)),
    ]
}

fn stand_ins() -> impl Strategy<Value = Vec<StandIn>> {
    vec((server(), server()).prop_map(|(server, owner)| StandIn { server, owner }), 0..3)
}

fn hlc() -> impl Strategy<Value = Hlc> {
    any::<u64>().prop_map(Hlc::from_bits)
}

fn found() -> impl Strategy<Value = Found> {
    (put_body(), hlc(), option::of(number())).prop_map(|(body, written, expires)| Found {
        body,
        written,
        expires,
    })
}

fn own_copy() -> impl Strategy<Value = OwnCopy> {
    let parts = (hash(), any::<bool>(), vec(found(), 0..5), option::of(token()));
    parts.prop_map(|(fingerprint, has_dropped, values, context)| OwnCopy {
        fingerprint,
        has_dropped,
        values,
        context,
    })
}

fn client_answer() -> impl Strategy<Value = ClientAnswer> {
    let owner_answer = prop_oneof![
        Just(OwnerAnswer::Ok),
        Just(OwnerAnswer::TimedOut),
        refusal().prop_map(OwnerAnswer::Refused),
        any::<u16>().prop_map(|port| OwnerAnswer::NoStream { port }),
        Just(OwnerAnswer::Closed),
    ];
    prop_oneof![
        (vec(server(), 0..5), token(), stand_ins())
            .prop_map(|(acked, context, stand_ins)| ClientAnswer::Put(PutDone { acked, context, stand_ins })),
        (vec(found(), 0..5), option::of(token()), vec(server(), 0..5), stand_ins()).prop_map(
            |(values, context, answered, stand_ins)| {
                ClientAnswer::Get(GetDone { values, context, answered, stand_ins })
            }
        ),
        refusal().prop_map(|refusal| ClientAnswer::Failed(Failure::Refused(refusal))),
        (any::<u16>(), vec((server(), owner_answer), 0..5), any::<u32>(), stand_ins()).prop_map(
            |(needed, owners, waited_ms, stand_ins)| {
                let missed = QuorumMissed { needed, owners, waited_ms, stand_ins };
                ClientAnswer::Failed(Failure::Quorum(missed))
            }
        ),
        own_copy().prop_map(ClientAnswer::Copy),
        vec(option::of(own_copy()), 0..5).prop_map(ClientAnswer::Copies),
        (vec((bytes(), hash()), 0..5), option::of(token())).prop_map(|(keys, reached)| {
            let keys = keys.into_iter().map(|(key, fingerprint)| ListedKey { key, fingerprint }).collect();
            ClientAnswer::List(Listed { keys, reached })
        }),
    ]
}

fn replica_request() -> impl Strategy<Value = ReplicaRequest> {
    (ring(), server(), server(), ask()).prop_map(|(ring, from, to, ask)| ReplicaRequest {
        ring,
        from,
        to,
        ask,
    })
}

fn ask() -> impl Strategy<Value = Ask> {
    let cause = || prop_oneof![Just(Cause::Put), Just(Cause::Background)];
    prop_oneof![
        (bytes(), record_bytes(), durability(), cause()).prop_map(|(key, record, durability, cause)| {
            Ask::merge(vec![Entry { key, record }], durability, cause, 0)
        }),
        (bytes(), hash()).prop_map(|(key, known)| Ask::Fetch { key, known }),
        Just(Ask::Ping),
        (bytes(), record_bytes(), server(), durability(), cause()).prop_map(
            |(key, record, owner, durability, cause)| Ask::MergeHint {
                key,
                record,
                owner,
                durability,
                cause
            }
        ),
        bytes().prop_map(|key| Ask::FetchHints { key }),
        compare().prop_map(Ask::Repair),
        reap(),
        (vec(entry(), 0..5), durability(), cause())
            .prop_map(|(entries, durability, cause)| Ask::merge(entries, durability, cause, 0)),
        vec(bytes(), 0..5).prop_map(Ask::FetchMany),
        (number(), text()).prop_map(|(epoch, name)| Ask::View { epoch, name }),
        view().prop_map(|view| Ask::Join(Box::new(view))),
        (ballot(), option::of(view()))
            .prop_map(|(ballot, view)| Ask::Vote { ballot, view: view.map(Box::new) }),
        Just(Ask::Count),
        vec((number().prop_map(DiskId::from_bits), number()), 0..3).prop_map(Ask::Counts),
        number().prop_map(|disk| Ask::CountOf(DiskId::from_bits(disk))),
        (vec(entry(), 0..5), durability(), cause(), any::<u16>())
            .prop_map(|(entries, durability, cause, copies)| Ask::merge(entries, durability, cause, copies)),
        (vec(digested_entry(), 0..5), durability(), cause(), any::<u16>()).prop_map(
            |(entries, durability, cause, copies)| Ask::Merge { entries, durability, cause, copies }
        ),
    ]
}

fn digested_entry() -> impl Strategy<Value = DigestedEntry> {
    (entry(), option::of(any::<[u8; 16]>())).prop_map(|(entry, digest)| DigestedEntry {
        digest: digest.map(dkvs_core::merkle::EntryHash::from_bytes),
        ..entry.into()
    })
}

fn replica_answer() -> impl Strategy<Value = ReplicaAnswer> {
    prop_oneof![
        vec(dot(), 0..5).prop_map(|missed| ReplicaAnswer::Merged { missed }),
        Just(ReplicaAnswer::Same),
        record_bytes().prop_map(ReplicaAnswer::Record),
        refusal().prop_map(ReplicaAnswer::Refused),
        Just(ReplicaAnswer::Alive),
        repair_answer().prop_map(ReplicaAnswer::Repair),
        vec(any::<u32>(), 0..5).prop_map(ReplicaAnswer::Reap),
        record_bytes().prop_map(ReplicaAnswer::Incomplete),
        (vec(entry(), 0..5), any::<u32>()).prop_map(|(entries, keys)| ReplicaAnswer::Many { entries, keys }),
        standing().prop_map(|standing| ReplicaAnswer::View(Box::new(standing))),
        vote_answer().prop_map(ReplicaAnswer::Vote),
        (number(), number())
            .prop_map(|(disk, count)| ReplicaAnswer::Count { disk: DiskId::from_bits(disk), count }),
    ]
}

fn entry() -> impl Strategy<Value = Entry> {
    (bytes(), record_bytes()).prop_map(|(key, record)| Entry { key, record })
}

fn repair_answer() -> impl Strategy<Value = RepairAnswer> {
    prop_oneof![
        vec(any::<u16>(), 0..5).prop_map(RepairAnswer::Differing),
        (vec(bytes(), 0..5), vec(any::<u32>(), 0..5), bytes())
            .prop_map(|(theirs, yours, last)| RepairAnswer::Keys { theirs, yours, last }),
        Just(RepairAnswer::NotBuilt),
        Just(RepairAnswer::Busy),
        Just(RepairAnswer::Done),
        any::<bool>().prop_map(RepairAnswer::Same),
    ]
}

fn reap() -> impl Strategy<Value = Ask> {
    let step = prop::sample::select(vec![
        ForgetStep::Watch,
        ForgetStep::Fence,
        ForgetStep::Confirm,
        ForgetStep::Forget,
    ]);
    let keys = vec((bytes(), hash()).prop_map(|(key, hash)| ReapKey { key, hash }), 0..5);
    (any::<u64>(), step, keys).prop_map(|(cycle, step, keys)| Ask::Reap { cycle, step, keys })
}

fn layout() -> impl Strategy<Value = LayoutReport> {
    let server = (text(), any::<u16>(), any::<u32>(), text())
        .prop_map(|(host, port, nodes, zone)| RingServer { host, port, nodes, zone });
    (any::<u16>(), vec(server, 0..5)).prop_map(|(copies, servers)| LayoutReport { copies, servers })
}

fn standing() -> impl Strategy<Value = Standing> {
    let work = (any::<bool>(), any::<u32>());
    let space = (number(), option::of(number()));
    (view(), number(), number(), work, any::<u16>(), space).prop_map(
        |(view, disk, entries, (is_done, left), protocol, (bytes, free))| {
            let disk = DiskId::from_bits(disk);
            Standing { view, disk, entries, is_done, left, protocol, bytes, free }
        },
    )
}

fn view() -> impl Strategy<Value = ViewReport> {
    let disk =
        (text(), number()).prop_map(|(server, disk)| DiskReport { server, disk: DiskId::from_bits(disk) });
    let lost = vec(text().prop_map(NameReport), 0..3);
    (number(), layout(), option::of(layout()), vec(disk, 0..5), lost, any::<u16>()).prop_map(
        |(epoch, old, new, disks, lost, protocol)| ViewReport { epoch, old, new, disks, lost, protocol },
    )
}

fn vote_answer() -> impl Strategy<Value = VoteAnswer> {
    prop_oneof![
        option::of((ballot(), view())).prop_map(|accepted| VoteAnswer::Promised(accepted.map(Box::new))),
        Just(VoteAnswer::Accepted),
        ballot().prop_map(VoteAnswer::TooLate),
    ]
}

fn member_state() -> impl Strategy<Value = MemberState> {
    prop_oneof![
        (any::<bool>(), any::<u32>()).prop_map(|(is_done, left)| MemberState::Follows { is_done, left }),
        number().prop_map(|epoch| MemberState::Behind { epoch }),
        Just(MemberState::OtherDisk),
        number().prop_map(|since_ms| MemberState::Silent { since_ms }),
    ]
}

fn admin_request() -> impl Strategy<Value = AdminRequest> {
    prop_oneof![
        Just(AdminRequest::Ring),
        Just(AdminRequest::Status),
        (option::of(token()), any::<u32>())
            .prop_map(|(after, len_max)| AdminRequest::Scan { after, len_max }),
        (ring(), bytes()).prop_map(|(ring, key)| AdminRequest::Explain { ring, key }),
        Just(AdminRequest::Cluster),
        (number(), option::of(layout()), vec(text().prop_map(NameReport), 0..3))
            .prop_map(|(epoch, goal, lost)| AdminRequest::Change(Change { epoch, goal, lost })),
        (number(), vec(text().prop_map(NameReport), 0..3))
            .prop_map(|(epoch, lost)| AdminRequest::Recover { epoch, lost }),
    ]
}

fn admin_answer() -> impl Strategy<Value = AdminAnswer> {
    let entry = (bytes(), bytes(), any::<u32>()).prop_map(|(key, value, siblings)| ScanEntry {
        key,
        value,
        siblings,
    });
    let numbers = [(); 14].map(|()| number());
    let liveness = prop_oneof![Just(Liveness::Up), Just(Liveness::Suspect), Just(Liveness::Down)];
    let numbers_of_peer = [(); 5].map(|()| number());
    let peer = (self::server(), liveness, text(), option::of(number()), numbers_of_peer).prop_map(
        |(
            server,
            liveness,
            reason,
            agreed_ms,
            [since_ms, hints, hint_bytes, differing_partitions, records_moved],
        )| PeerReport {
            server,
            liveness,
            since_ms,
            reason,
            hints,
            hint_bytes,
            agreed_ms,
            differing_partitions,
            records_moved,
        },
    );
    let operation = proptest::sample::select(&Operation::ALL[..]);
    let requests = (operation, [(); 6].map(|()| number()), vec(number(), 0..20)).prop_map(
        |(operation, [ok, not_found, unknown, unavailable, refused, total_us], times)| RequestsReport {
            operation,
            ok,
            not_found,
            unknown,
            unavailable,
            refused,
            total_us,
            times,
        },
    );
    prop_oneof![
        (view(), any::<u16>(), any::<u16>(), any::<bool>()).prop_map(|(view, r, w, sloppy)| {
            AdminAnswer::Ring(
                RingReport { view, r, w, sloppy },
                ScopedDefaults { scope: Default::default(), quorum: [3, 2, 2] },
            )
        }),
        (view(), vec(member_state(), 0..5))
            .prop_map(|(view, members)| AdminAnswer::Cluster(ClusterReport { view, members })),
        number().prop_map(|epoch| AdminAnswer::Changed { epoch }),
        any::<(u16, u16)>().prop_map(|(agreed, voters)| AdminAnswer::Undecided { agreed, voters }),
        (
            (text(), ring(), text(), numbers, text()),
            [(); 2].map(|()| option::of(number())),
            (any::<u16>(), vec(any::<u16>(), 0..3)),
            vec(requests, 0..5),
            vec(peer, 0..5)
        )
            .prop_map(
                |(begin, [disk_free, converges_ms], (secret, secrets_shown), requests, peers)| {
                    let (version, ring, data_dir, numbers, poisoned) = begin;
                    let [uptime_ms, keys, tombstones, bytes, clock_skew_ms, junk_datagrams, rest @ ..] =
                        numbers;
                    let [
                        disk_free_min,
                        damaged_found,
                        damaged_waiting,
                        scrubs,
                        siblings_warned,
                        partitions_unread,
                        reaped,
                        longest_turn_us,
                    ] = rest;
                    AdminAnswer::Status(Box::new(StatusReport {
                        version,
                        ring,
                        uptime_ms,
                        keys,
                        tombstones,
                        bytes,
                        data_dir,
                        clock_skew_ms,
                        junk_datagrams,
                        poisoned,
                        disk_free,
                        disk_free_min,
                        damaged_found,
                        damaged_waiting,
                        scrubs,
                        siblings_warned,
                        partitions_unread,
                        reaped,
                        longest_turn_us,
                        converges_ms,
                        secret,
                        secrets_shown,
                        requests,
                        peers,
                    }))
                }
            ),
        (vec(entry, 0..5), option::of(token()))
            .prop_map(|(entries, next)| AdminAnswer::Page(ScanPage { entries, next })),
        refusal().prop_map(AdminAnswer::Refused),
        key_report().prop_map(AdminAnswer::Key),
        (proptest::sample::select(HealthState::REPORTED), text())
            .prop_map(|(state, reason)| AdminAnswer::Health(Health::new(state, reason))),
    ]
}

fn key_report() -> impl Strategy<Value = KeyReport> {
    let state =
        prop_oneof![Just(SiblingState::Value), Just(SiblingState::Tombstone), Just(SiblingState::Dropped)];
    let sibling = (dot(), op(), any::<u64>(), option::of(number()), state, number()).prop_map(
        |(dot, op, hlc, expires, state, len)| SiblingReport {
            dot,
            op,
            hlc: Hlc::from_bits(hlc),
            expires,
            state,
            len,
        },
    );
    let siblings = vec(sibling, 0..5).boxed();
    let hint = (server(), option::of(hash()), number(), vec(dot(), 0..5), siblings.clone())
        .prop_map(|(target, hash, bytes, vv, siblings)| HintReport { target, hash, bytes, vv, siblings });
    (number(), any::<bool>(), hash(), number(), vec(dot(), 0..5), siblings, vec(hint, 0..5)).prop_map(
        |(clock_ms, is_damaged, hash, bytes, vv, siblings, hints)| KeyReport {
            clock_ms,
            is_damaged,
            hash,
            bytes,
            vv,
            siblings,
            hints,
        },
    )
}

pub(crate) fn request() -> impl Strategy<Value = Request> {
    prop_oneof![
        client_request().prop_map(Request::Client),
        replica_request().prop_map(Request::Replica),
        admin_request().prop_map(Request::Admin),
        register_messages::request().boxed(),
    ]
}

pub(crate) fn answer() -> impl Strategy<Value = Answer> {
    prop_oneof![
        client_answer().prop_map(Answer::Client),
        replica_answer().prop_map(Answer::Replica),
        admin_answer().prop_map(Answer::Admin),
        register_messages::answer().boxed(),
    ]
}
