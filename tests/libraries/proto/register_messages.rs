//! Random messages and states of registers, of every sort.

use dkvs_core::membership::view::DiskId;
use dkvs_core::register::state::{self, CHANGES_MAX, Change, Condition, Stamp, State};
use dkvs_core::register::{ANSWER_LEN_MAX, Ballot, Kind, Value};
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, StatedNumbering};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::front_end::{FrontEndAsk, Published, Topic, TopicKind};
use dkvs_proto::message::register::{
    Action, Held, Order, Outcome, Phase, Propose, Purpose, ReadRegisters, RefusedCommand, RegisterAsk,
    RegisterCounts, RegisterReport, RegistersReport, Settled, Tombstone, Vote, VoteCount, Voted, Voting,
};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::run::RunNames;
use dkvs_proto::message::{Answer, Request};
use dkvs_proto::register::Accepted;
use proptest::collection::{vec, vec_deque};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::parts::{ballot as round, bytes, compare, list, number, op, refusal, ring, server, text};

pub(crate) fn ballot() -> impl Strategy<Value = Ballot> {
    (round(), number()).prop_map(|(round, step)| Ballot { round, step })
}

fn change() -> impl Strategy<Value = Change> {
    let reply = vec(any::<u8>(), 0..=ANSWER_LEN_MAX);
    (op(), any::<[u64; 3]>(), reply).prop_map(|(op, [acknowledged, time, version], reply)| Change {
        op,
        acknowledged,
        time,
        answer: state::Answer { version, reply: reply.into() },
    })
}

pub(crate) fn state() -> impl Strategy<Value = State> {
    let value = (1..=u8::MAX, bytes(), option::of(number())).prop_map(|(kind, bytes, expires)| Value {
        kind: Kind(kind),
        bytes,
        expires,
    });
    let changes = prop_oneof![99 => vec_deque(change(), 0..3), 1 => vec_deque(change(), CHANGES_MAX)];
    (option::of(value), changes, any::<[u64; 4]>()).prop_map(
        |(value, changes, [version, time, timekeeper, forgotten])| State {
            value,
            version,
            time,
            timekeeper,
            changes,
            forgotten,
        },
    )
}

pub(crate) fn accepted() -> impl Strategy<Value = Accepted> {
    prop_oneof![
        9 => (ballot(), state()).prop_map(|(ballot, state)| Accepted::new(ballot, &state)),
        1 => ballot().prop_map(Accepted::damaged),
    ]
}

fn action() -> impl Strategy<Value = Action> {
    let condition = prop_oneof![
        select(&[Condition::Always, Condition::Absent, Condition::Present][..]),
        number().prop_map(Condition::Version),
        number().prop_map(Condition::Unchanged),
    ];
    let stamp =
        (op(), number(), number(), any::<bool>()).prop_map(|(op, acknowledged, sent_ms, is_repeated)| {
            Stamp { op, acknowledged, sent_ms, is_repeated }
        });
    prop_oneof![
        bytes().prop_map(Action::Read),
        (bytes(), condition, stamp).prop_map(|(command, condition, stamp)| Action::Change {
            command,
            condition,
            stamp
        }),
        op().prop_map(Action::Release),
        Just(Action::Settle),
    ]
}

fn published() -> impl Strategy<Value = Published> {
    let bytes = || vec(any::<u8>(), 0..20).prop_map(bytes::Bytes::from);
    (bytes(), bytes())
        .prop_map(|(name, payload)| Published { topic: Topic { kind: TopicKind::Channel, name }, payload })
}

fn client_request() -> impl Strategy<Value = ClientRequest> {
    let order = (bytes(), action()).prop_map(|(name, action)| Order { name, action });
    prop_oneof![
        (ring(), server(), bytes(), vec(bytes(), 0..5)).prop_map(|(ring, owner, command, names)| {
            ClientRequest::ReadRegisters(ReadRegisters { ring, owner, command, names })
        }),
        (ring(), server(), vec(server(), 0..3), any::<u32>(), vec(order, 0..5)).prop_map(
            |(ring, owner, passed_over, timeout_ms, orders)| {
                ClientRequest::Propose(Propose { ring, owner, passed_over, timeout_ms, orders })
            }
        ),
        (list(), any::<u8>()).prop_map(|(list, db)| ClientRequest::List(list, RunNames::Registers(db))),
        vec(published(), 0..5).prop_map(|messages| ClientRequest::FrontEnd(FrontEndAsk::Publish(messages))),
    ]
}

fn outcome() -> impl Strategy<Value = Outcome> {
    let servers = || vec(server(), 0..4);
    prop_oneof![
        (number(), bytes()).prop_map(|(version, reply)| Outcome::Done { version, reply }),
        (number(), bytes(), number()).prop_map(|(version, reply, now)| Outcome::Reserved {
            version,
            reply,
            now
        }),
        (ballot(), servers(), option::of(number()), any::<u32>()).prop_map(
            |(ballot, holders, deleted, len)| Outcome::Settled(Settled { ballot, holders, deleted, len })
        ),
        server().prop_map(Outcome::Elsewhere),
        refusal().prop_map(Outcome::Refused),
        (any::<bool>(), servers(), vec((server(), refusal()), 0..3)).prop_map(
            |(was_proposed, voters, refusals)| Outcome::NoQuorum { was_proposed, voters, refusals }
        ),
        select(vec![Outcome::Late, Outcome::Interrupted, Outcome::Forgotten]),
    ]
}

fn vote_count() -> impl Strategy<Value = VoteCount> {
    (number(), number()).prop_map(|(disk, count)| VoteCount { disk: DiskId::from_bits(disk), count })
}

fn ask() -> impl Strategy<Value = RegisterAsk> {
    let phase = prop_oneof![
        (round(), option::of(ballot())).prop_map(|(round, known)| Phase::Prepare { round, known }),
        bytes().prop_map(|state| Phase::Accept { state, purpose: None, delta: None }),
        (select(vec![Purpose::Background, Purpose::Read, Purpose::Job, Purpose::Lock]), bytes())
            .prop_map(|(purpose, state)| Phase::Accept { state, purpose: Some(purpose), delta: None }),
    ];
    let vote = (bytes(), phase).prop_map(|(name, phase)| Vote { name, phase });
    let tombstone = (bytes(), ballot()).prop_map(|(name, ballot)| Tombstone { name, ballot });
    prop_oneof![
        (vote_count(), vec(vote, 0..5)).prop_map(|(count, votes)| RegisterAsk::Votes { count, votes }),
        compare().prop_map(RegisterAsk::Compare),
        vote_count().prop_map(RegisterAsk::Count),
        vote_count().prop_map(|count| RegisterAsk::CountOf(count.disk)),
        (round(), number()).prop_map(|(promise, floor)| RegisterAsk::Inherit { promise, floor }),
        vec(bytes(), 0..5).prop_map(RegisterAsk::Erase),
        vec(tombstone, 0..5).prop_map(RegisterAsk::Forget),
    ]
}

fn voted() -> impl Strategy<Value = Voted> {
    prop_oneof![
        (option::of(ballot()), bytes(), number()).prop_map(|(ballot, state, floor)| Voted::Promised {
            ballot,
            state,
            floor
        }),
        Just(Voted::Accepted),
        round().prop_map(Voted::TooLate),
        refusal().prop_map(Voted::Refused),
    ]
}

fn admin_answer() -> impl Strategy<Value = AdminAnswer> {
    let voting = || select(&[Voting::Yes, Voting::Checking, Voting::No][..]);
    let refused = (text(), number()).prop_map(|(name, count)| RefusedCommand { name, count });
    prop_oneof![
        (voting(), [(); 8].map(|()| number()), vec(refused, 0..3)).prop_map(
            |(voting, counts, refused_commands)| {
                let [registers, tombstones, bytes, done, not_done, unknown, conflicts, refused_rounds] =
                    counts;
                AdminAnswer::Registers(RegistersReport {
                    voting,
                    registers,
                    tombstones,
                    bytes,
                    done,
                    not_done,
                    unknown,
                    conflicts,
                    refused_rounds,
                    reserved: None,
                    refused_commands,
                })
            }
        ),
        (voting(), round(), option::of(accepted())).prop_map(|(voting, promise, accepted)| {
            AdminAnswer::Register(RegisterReport::new(voting, promise, accepted.as_ref()))
        }),
        (any::<u32>(), vec(number(), 0..20)).prop_map(|(partitions, databases)| {
            AdminAnswer::RegisterCounts(RegisterCounts { partitions, databases })
        }),
    ]
}

pub(crate) fn request() -> impl Strategy<Value = Request> {
    let old = any::<u8>().prop_map(StatedNumbering::Old);
    let numbering = prop_oneof![Just(StatedNumbering::Bundles), Just(StatedNumbering::Closed), old];
    let admin_request = prop_oneof![
        Just(AdminRequest::Registers),
        Just(AdminRequest::RegisterCounts),
        (ring(), bytes()).prop_map(|(ring, name)| AdminRequest::ExplainRegister { ring, name }),
        number().prop_map(|epoch| AdminRequest::RecoverRegisters { epoch }),
        Just(AdminRequest::OldNumbers),
        (number(), numbering).prop_map(|(epoch, numbering)| AdminRequest::Renumber { epoch, numbering }),
    ];
    prop_oneof![
        client_request().prop_map(Request::Client).boxed(),
        (ring(), server(), server(), ask().boxed()).prop_map(|(ring, from, to, ask)| {
            Request::Replica(ReplicaRequest { ring, from, to, ask: Ask::Register(ask) })
        }),
        admin_request.prop_map(Request::Admin),
    ]
}

pub(crate) fn answer() -> impl Strategy<Value = Answer> {
    let held = (option::of(ballot()), number(), bytes()).prop_map(|(ballot, version, reply)| Held {
        ballot,
        version,
        reply,
    });
    prop_oneof![
        vec(option::of(held), 0..5).prop_map(|held| Answer::Client(ClientAnswer::Held(held))),
        vec(outcome(), 0..5).prop_map(|outcomes| Answer::Client(ClientAnswer::Proposed(outcomes))),
        (vote_count(), vec(voted(), 0..5))
            .prop_map(|(count, votes)| Answer::Replica(ReplicaAnswer::Voted { count, votes })),
        admin_answer().prop_map(Answer::Admin).boxed(),
    ]
}
