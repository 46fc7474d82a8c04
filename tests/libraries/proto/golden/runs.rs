//! The messages about sorted runs that have test vectors.

use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::OpId;
use dkvs_core::membership::view::DiskId;
use dkvs_core::merkle::EntryHash;
use dkvs_core::register::Kind;
use dkvs_core::ring::RingId;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::client::{
    ClientAnswer, ClientRequest, Found, List, Listed, ListedKey, PutBody, Token,
};
use dkvs_proto::message::register::{CopiedState, Phase, RegisterAsk, Vote, VoteCount};
use dkvs_proto::message::replica::{Ask, Cause, DigestedEntry, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::run::{
    NewValue, OwnRun, ReadRun, RunContent, RunNames, RunOutcome, RunPart, RunWrite, WriteRun,
};
use dkvs_proto::message::{Answer, Durability, Request};

use super::{Golden, answer, request};

pub(super) fn messages(ring: RingId) -> Vec<Golden> {
    let owner = ServerIndex::new(1);
    let digest = EntryHash::from_bytes([7; 16]);
    let list = List {
        ring,
        owner,
        from: Partition::new(2),
        after: "a".into(),
        last: Partition::new(3),
        records_max: 4,
    };
    let read = |name, names, wanted| {
        request(name, Request::Client(ClientRequest::ReadRun(ReadRun { list: list.clone(), names, wanted })))
    };
    let ask = |name, ask| {
        request(name, Request::Replica(ReplicaRequest { ring, from: ServerIndex::new(2), to: owner, ask }))
    };
    let found = Found { body: PutBody::Value("v".into()), written: Hlc::from_bits(5), expires: None };
    let register =
        RunContent::Register { kind: Kind::STRING, value: "v".into(), version: 6, expires: Some(7) };
    let keys = ["a", "b", "c"].map(|key| ListedKey { key: key.into(), fingerprint: digest }).into();
    let run = OwnRun {
        listed: Listed { keys, reached: Some(Token("c".into())) },
        contents: vec![Some(RunContent::Siblings(vec![found])), Some(register), None],
        records: 3,
    };
    let entry = DigestedEntry { key: "k".into(), record: "r".into(), digest: Some(digest) };
    let holds = RegisterAsk::Holds { after: "a".into(), until: Partition::new(3), digests: vec![digest] };
    let copy = RegisterAsk::Copy(vec![CopiedState { name: "n".into(), state: "s".into() }]);
    let op = OpId { client: 1, sequence: 2 };
    let value = NewValue {
        kind: Kind::STRING,
        bytes: "v".into(),
        expires: Some(7),
        written: Some(Hlc::from_bits(5)),
        above: 6,
    };
    let writes = vec![
        RunWrite { key: "a".into(), op, value: Some(value) },
        RunWrite { key: "b".into(), op, value: None },
    ];
    let durability = Durability::Fsync;
    let write_run = WriteRun { ring, owner, are_registers: true, durability, writes };
    let outcomes = vec![RunOutcome::Written, RunOutcome::Untouched, RunOutcome::Unknown];
    let replicate = Ask::ReplicateRun { entries: vec![entry.clone()], durability, cause: Cause::Background };
    let vote_run = RegisterAsk::VoteRun {
        count: VoteCount { disk: DiskId::from_bits(3), count: 4 },
        votes: vec![Vote {
            name: "n".into(),
            phase: Phase::Accept { state: "s".into(), purpose: None, delta: None },
        }],
        removes: true,
    };
    vec![
        request("client_request/write_run", Request::Client(ClientRequest::WriteRun(write_run))),
        answer("client_answer/run_written", Answer::Client(ClientAnswer::RunWritten(outcomes))),
        ask("replica_request/digest_run", Ask::DigestRun { keys: vec!["k".into()], removes: true }),
        ask("replica_request/replicate_run", replicate),
        ask("replica_request/register_vote_run", Ask::Register(vote_run)),
        read("client_request/read_run", RunNames::Keys, RunPart::Values),
        read("client_request/sum_run_of_items", RunNames::Items, RunPart::Sum(None)),
        read(
            "client_request/sum_run_of_registers",
            RunNames::Registers(1),
            RunPart::Sum(Some(Token("c".into()))),
        ),
        answer("client_answer/run", Answer::Client(ClientAnswer::Run(run))),
        answer("client_answer/run_sum", Answer::Client(ClientAnswer::RunSum(Some(digest)))),
        ask("replica_request/merge_run", Ask::MergeRun(vec![entry])),
        ask("replica_request/register_holds", Ask::Register(holds)),
        ask("replica_request/register_copy", Ask::Register(copy)),
        answer("replica_answer/lacks", Answer::Replica(ReplicaAnswer::Lacks(vec![0, 2]))),
    ]
}
