//! The messages for items that have test vectors.

use dkvs_core::item::Direction;
use dkvs_core::ring::ServerIndex;
use dkvs_core::ring::position::Partition;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, List, OwnCopy, PutBody, Token};
use dkvs_proto::message::range::{OwnItem, OwnRange, ReadRange};
use dkvs_proto::message::repair::{Compare, RepairAnswer};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::run::RunNames;
use dkvs_proto::message::{Answer, Request};

use super::{Golden, HASH, found, replica_request, ring};

pub(super) fn messages() -> Vec<Golden> {
    let asks = |name, request| Golden::Request(name, Request::Client(request));
    let owner = ServerIndex::new(1);
    let range = ReadRange {
        ring: ring(),
        owner,
        partition_key: "key".into(),
        start: "a".into(),
        end: Some(Token("c".into())),
        direction: Direction::Reverse,
        items_max: 50,
        with_values: true,
    };
    let (from, last) = (Partition::new(7), Partition::new(9));
    let list = List { ring: ring(), owner, from, after: "".into(), last, records_max: 100 };
    let tombstone = OwnCopy { fingerprint: HASH, has_dropped: false, values: Vec::new(), context: None };
    let value = OwnCopy {
        values: vec![found(PutBody::Value("v".into()), None)],
        context: Some(Token(vec![0xaa, 0xbb, 0xcc].into())),
        ..tombstone.clone()
    };
    let items = [("b", value), ("a", tombstone)].map(|(key, copy)| OwnItem { sort_key: key.into(), copy });
    let answer = ClientAnswer::Range(OwnRange { items: items.into(), has_more: true });
    let sum = Compare::Sum { after: "a".into(), last: "key".into(), sum: HASH };
    vec![
        asks("client_request/read_range", ClientRequest::ReadRange(range)),
        asks("client_request/list_items", ClientRequest::List(list, RunNames::Items)),
        Golden::Answer("client_answer/range", Answer::Client(answer)),
        replica_request("replica_request/repair_sum", Ask::Repair(sum)),
        Golden::Answer(
            "replica_answer/repair_same",
            Answer::Replica(ReplicaAnswer::Repair(RepairAnswer::Same(true))),
        ),
    ]
}
