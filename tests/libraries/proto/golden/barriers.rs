//! The messages of read barriers that have test vectors.

use dkvs_core::ring::{RingId, ServerIndex};
use dkvs_proto::frame::Kind;
use dkvs_proto::message::barrier::{Barrier, CachedGets, ChangeCursor, ChangesSince, KeyHash};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::{Answer, Request};

use super::Golden;

pub(super) fn messages() -> Vec<Golden> {
    let since = Some(ChangeCursor { log: 7, count: 1 });
    let barrier = Barrier {
        ring: RingId::from_bits(5),
        owner: ServerIndex::new(2),
        since,
        stands_for: CachedGets { reads: 3, checks: 4 },
    };
    let changes = |changed, register_time| {
        let cursor = ChangeCursor { log: 7, count: 3 };
        Answer::Client(ClientAnswer::Changes(ChangesSince {
            cursor,
            changed,
            quorum_time: 100,
            register_time,
        }))
    };
    let hashes = vec![KeyHash::of_quorum_key(b"k"), KeyHash::of_register(b"\x01k")];
    vec![
        Golden::Request("client_request/barrier", Request::Client(ClientRequest::Barrier(barrier))),
        Golden::Answer("client_answer/changes", changes(Some(hashes), Some(101))),
        Golden::Answer("client_answer/changes_everything", changes(None, None)),
    ]
}

#[test]
fn a_part_of_a_hash_is_malformed() {
    for len in 0..=16 {
        let body = [&[16, 7, 3, 1, len][..], &vec![0; len.into()], &[100, 0]].concat();
        assert_eq!(Answer::decode(Kind::ClientAnswer, &body).unwrap().is_ok(), len % 8 == 0, "{len} bytes");
    }
}
