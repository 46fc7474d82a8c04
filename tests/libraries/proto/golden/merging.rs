//! Edits, and a record with parts, that have test vectors.

use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::merging::{Editor, Member, MergedValue};
use dkvs_core::register::Kind;
use dkvs_core::ring::RingId;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, PutBody};
use dkvs_proto::message::edit::{Edit, EditDone};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::{Answer, Durability, Request};
use dkvs_proto::{codec, record};

use super::{Golden, replica_request};

/// Edits a record as a new actor.
fn edit(record: &mut Record, incarnation: u64, change: impl FnOnce(&mut Editor<'_>)) {
    let mut counter = 0;
    let mut next_dot = |_: &VersionVector| {
        counter += 1;
        Dot { actor: Actor { incarnation, epoch: 1 }, counter }
    };
    change(&mut Editor::new(record, 0, Hlc::from_bits(7), &mut next_dot));
}

fn hash() -> Record {
    let mut record = Record::new();
    edit(&mut record, 10, |editor| {
        editor.insert(Kind::HASH, vec![Member { name: "a".into(), value: "x".into() }]);
        editor.add(Kind::HASH, b"b", -2);
        editor.expire(Kind::HASH, Some(255));
    });
    record
}

pub(super) fn messages() -> Vec<Golden> {
    let edit = Edit {
        ring: RingId::from_bits(5),
        key: "k".into(),
        commands: vec!["c".into()],
        stops_at_error: true,
        n: 3,
        r: 1,
        w: 2,
        scoped: None,
        durability: Durability::Memory,
        timeout_ms: 100,
    };
    let done = EditDone { replies: vec!["r".into()], acked: 2 };
    vec![
        Golden::Request("client_request/edit", Request::Client(ClientRequest::Edit(edit))),
        Golden::Answer("client_answer/edited", Answer::Client(ClientAnswer::Edited(Ok(done)))),
        replica_request("replica_request/digests", Ask::Digests(vec!["k".into()])),
        Golden::Answer("replica_answer/digests", Answer::Replica(ReplicaAnswer::Digests(vec![None]))),
    ]
}

pub(super) fn layouts() -> Vec<Golden> {
    vec![
        Golden::Bytes("record/parts", record::to_vec(&hash())),
        Golden::Bytes("body/merged", codec::to_vec(&PutBody::Merged(Kind::SET, "s".into()))),
    ]
}

#[test]
fn parts_with_a_wrong_byte_and_a_new_checksum_have_one_encoding_and_cause_no_panic() {
    let whole = record::to_vec(&hash());
    assert_eq!(record::decode(&whole.clone().into()), Ok(hash()));
    let body_len = whole.len() - 4;
    for (at, change) in (0..body_len).flat_map(|at| [(at, 1), (at, 2), (at, 0xff)]) {
        let mut bytes = whole[..body_len].to_vec();
        bytes[at] ^= change;
        bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
        if let Ok(mut read) = record::decode(&bytes.clone().into()) {
            assert_eq!(record::to_vec(&read), bytes);
            edit(&mut read, 99, |editor| editor.add(Kind::HASH, b"b", 1));
        }
    }
}

#[test]
fn a_counter_grows_by_77_bytes_for_each_crash_of_its_coordinator() {
    let mut counter = Record::new();
    for incarnation in 1..=1_000 {
        edit(&mut counter, incarnation, |editor| editor.add(Kind::STRING, b"", 1));
    }
    assert!(counter.fits());
    assert_eq!(MergedValue::of(&counter, 0).unwrap().members()[0].value, "1000");
    assert_eq!(record::to_vec(&counter).len() / 1_000, 77);
}
