//! The messages and stored states of registers that have test vectors.

use bytes::Bytes;
use dkvs_core::causal::record::OpId;
use dkvs_core::membership::view::DiskId;
use dkvs_core::register::state::{self, Change, Condition, Stamp, State};
use dkvs_core::register::{Ballot, Value, name_of};
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, List};
use dkvs_proto::message::register::{
    Action, Effect, Held, Order, Outcome, Phase, Propose, Purpose, ReadRegisters, RefusedCommand,
    RegisterAsk, RegisterCounts, RegisterReport, RegistersReport, Settled, Tombstone, Vote, VoteCount, Voted,
    Voting,
};
use dkvs_proto::message::repair::Compare;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::run::RunNames;
use dkvs_proto::message::{Answer, Refusal, Request};
use dkvs_proto::register::Accepted;

use super::{BALLOT as ROUND, Golden, HASH, answer, replica_request, request, ring, servers};

const BALLOT: Ballot = Ballot { round: ROUND, step: 7 };
const OP: OpId = OpId { client: 0x0102_0304_0506_0708, sequence: 70_000 };
const OWNER: ServerIndex = ServerIndex::new(300);
const COUNT: VoteCount = VoteCount { disk: DiskId::from_bits(251), count: 5 };
const WALL_MS: u64 = 0x0000_019b_0000_0000;

/// Commands and replies, as `dkvs-commands` encodes them.
const FETCH: Bytes = Bytes::from_static(&[0]);
const ADD: Bytes = Bytes::from_static(&[2, 2, 0]);
const SUM: Bytes = Bytes::from_static(&[2, 84]);
const WHOLE: Bytes = Bytes::from_static(b"\x04\x01\x01\x0242\x00");

fn name() -> Bytes {
    name_of(1, b"key")
}

/// A counter that expires. Its second change has met a conflict.
fn value() -> Accepted {
    let change = |op, acknowledged, time, reply: &[u8]| Change {
        op,
        acknowledged,
        time,
        answer: state::Answer { version: 5, reply: reply.into() },
    };
    let changes = [change(OP, 69_999, 5, &SUM), change(OpId { client: 8, sequence: 1 }, 0, 6, &[])].into();
    let value = Some(Value { expires: Some(WALL_MS), ..Value::string("42") });
    Accepted::new(BALLOT, &State { value, version: 5, time: 6, timekeeper: 4, changes, forgotten: 3 })
}

fn tombstone() -> Bytes {
    Accepted::new(BALLOT, &State { version: 5, time: 6, ..State::default() }).bytes().clone()
}

fn propose(actions: impl IntoIterator<Item = Action>) -> ClientRequest {
    let orders = actions.into_iter().map(|action| Order { name: name(), action }).collect();
    let passed_over = servers(&[2]);
    ClientRequest::Propose(Propose { ring: ring(), owner: OWNER, passed_over, timeout_ms: 1_000, orders })
}

pub(super) fn layouts() -> Vec<Golden> {
    vec![
        Golden::Bytes("register/value", value().bytes().to_vec()),
        Golden::Bytes("register/tombstone", tombstone().to_vec()),
        Golden::Bytes("register/damaged", Accepted::damaged(BALLOT).bytes().to_vec()),
    ]
}

pub(super) fn messages() -> Vec<Golden> {
    [of_clients(), of_operators(), of_servers()].into_iter().flatten().collect()
}

fn of_clients() -> Vec<Golden> {
    let asks = |name, message| request(name, Request::Client(message));
    let answers = |name, message| answer(name, Answer::Client(message));
    let stamp = Stamp { op: OP, acknowledged: 69_999, sent_ms: WALL_MS, is_repeated: true };
    let change = |condition| Action::Change { command: ADD, condition, stamp };
    let change_above = Action::ChangeAbove { command: ADD, condition: Condition::Absent, stamp, above: 5 };
    let commit = Action::Commit { command: ADD, version: 5, stamp, has_your_time: true, effect: None };
    let commit_for = |effect| Action::Commit {
        command: ADD,
        version: 5,
        stamp,
        has_your_time: true,
        effect: Some(effect),
    };
    let effects = [Effect::Removal, Effect::Job, Effect::Lock, Effect::Put];
    let conditions = [Condition::Always, Condition::Absent, Condition::Present, Condition::Unchanged(5)];
    let actions = [Action::Read(FETCH), Action::Release(OP), Action::Settle];
    let read =
        ReadRegisters { ring: ring(), owner: OWNER, command: FETCH, names: vec![name(), name_of(0, b"")] };
    let (from, last) = (Partition::new(7), Partition::new(65_535));
    let list = List { ring: ring(), owner: OWNER, from, after: name(), last, records_max: 1_000 };
    let held = vec![
        Some(Held { ballot: Some(BALLOT), version: 5, reply: WHOLE }),
        Some(Held { ballot: None, version: 0, reply: Bytes::new() }),
        None,
    ];
    let outcomes = vec![
        Outcome::Reserved { version: 5, reply: WHOLE, now: WALL_MS },
        Outcome::Settled(Settled { ballot: BALLOT, holders: servers(&[0, 300]), deleted: Some(6), len: 76 }),
        Outcome::Elsewhere(OWNER),
        Outcome::Late,
        Outcome::Refused(Refusal::Overloaded),
        Outcome::NoQuorum {
            was_proposed: true,
            voters: servers(&[0]),
            refusals: vec![(OWNER, Refusal::NoVote)],
        },
        Outcome::Interrupted,
        Outcome::Forgotten,
    ];
    vec![
        asks("client_request/read_registers", ClientRequest::ReadRegisters(read)),
        asks("client_request/propose_change", propose([change(Condition::Version(5))])),
        asks("client_request/propose_conditions", propose(conditions.map(change))),
        asks("client_request/propose_change_above", propose([change_above])),
        asks("client_request/propose_others", propose(actions)),
        asks("client_request/propose_commit", propose([commit])),
        asks("client_request/propose_commit_for", propose(effects.map(commit_for))),
        asks("client_request/list_registers", ClientRequest::List(list, RunNames::Registers(1))),
        answers("client_answer/held", ClientAnswer::Held(held)),
        answers(
            "client_answer/proposed_done",
            ClientAnswer::Proposed(vec![Outcome::Done { version: 5, reply: SUM }]),
        ),
        answers("client_answer/proposed_others", ClientAnswer::Proposed(outcomes)),
    ]
}

fn of_operators() -> Vec<Golden> {
    let asks = |name, message| request(name, Request::Admin(message));
    let answers = |name, message| answer(name, Answer::Admin(message));
    let explained =
        |voting, accepted| AdminAnswer::Register(RegisterReport::new(voting, ROUND, Some(&accepted)));
    let report = RegistersReport {
        voting: Voting::Checking,
        registers: 251,
        tombstones: 2,
        bytes: 65_536,
        done: 4,
        not_done: 5,
        unknown: 6,
        conflicts: 7,
        refused_rounds: 8,
        reserved: None,
        refused_commands: vec![RefusedCommand { name: "incr".into(), count: 9 }],
    };
    vec![
        asks("admin_request/registers", AdminRequest::Registers),
        asks("admin_request/explain_register", AdminRequest::ExplainRegister { ring: ring(), name: name() }),
        asks("admin_request/recover_registers", AdminRequest::RecoverRegisters { epoch: 8 }),
        asks("admin_request/register_counts", AdminRequest::RegisterCounts),
        answers(
            "admin_answer/register_counts",
            AdminAnswer::RegisterCounts(RegisterCounts { partitions: 65_536, databases: vec![0, 251] }),
        ),
        answers("admin_answer/registers", AdminAnswer::Registers(report)),
        answers("admin_answer/register", explained(Voting::Yes, value())),
        answers("admin_answer/register_damaged", explained(Voting::No, Accepted::damaged(BALLOT))),
    ]
}

fn of_servers() -> Vec<Golden> {
    let asks = |name, ask| replica_request(name, Ask::Register(ask));
    let phases = [
        Phase::Prepare { round: ROUND, known: Some(BALLOT) },
        Phase::Accept { state: tombstone(), purpose: None, delta: None },
    ];
    let votes = phases.map(|phase| Vote { name: name(), phase }).into();
    let for_read = vec![Vote {
        name: name(),
        phase: Phase::Accept { state: tombstone(), purpose: Some(Purpose::Read), delta: None },
    }];
    let vote_for = |purpose| Vote {
        name: name(),
        phase: Phase::Accept { state: Bytes::new(), purpose: Some(purpose), delta: None },
    };
    let for_workers = [Purpose::Job, Purpose::Lock].map(vote_for).into();
    let voted = vec![
        Voted::Promised { ballot: Some(BALLOT), state: tombstone(), floor: 6 },
        Voted::Accepted,
        Voted::TooLate(ROUND),
        Voted::Refused(Refusal::NoVote),
    ];
    let compare = Compare::Hashes { level: 4, nodes: vec![(0xdbdb, HASH)] };
    let forgotten = vec![Tombstone { name: name(), ballot: BALLOT }];
    vec![
        asks("replica_request/register_votes", RegisterAsk::Votes { count: COUNT, votes }),
        asks("replica_request/register_vote_for", RegisterAsk::Votes { count: COUNT, votes: for_read }),
        asks(
            "replica_request/register_vote_workers",
            RegisterAsk::Votes { count: COUNT, votes: for_workers },
        ),
        asks("replica_request/register_compare", RegisterAsk::Compare(compare)),
        asks("replica_request/register_count", RegisterAsk::Count(COUNT)),
        asks("replica_request/register_count_of", RegisterAsk::CountOf(COUNT.disk)),
        asks("replica_request/register_inherit", RegisterAsk::Inherit { promise: ROUND, floor: 6 }),
        asks("replica_request/register_erase", RegisterAsk::Erase(vec![name()])),
        asks("replica_request/register_forget", RegisterAsk::Forget(forgotten)),
        answer("replica_answer/voted", Answer::Replica(ReplicaAnswer::Voted { count: COUNT, votes: voted })),
    ]
}
