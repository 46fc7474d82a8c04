//! Hostile bytes: every decoder returns an error or a value, and does nothing else.
//!
//! # Claimed lengths
//! A body of ten bytes may claim a list of 2^64 - 1 elements, and a decoder must not allocate for the claim. Measuring
//! memory would need a custom allocator, and so unsafe code. Instead the claims are so large that allocating for one
//! panics or aborts. A clean error thus proves that nothing was reserved.

use bytes::Bytes;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::Record;
use dkvs_core::causal::version::{Actor, Dot, VersionVector};
use dkvs_core::limits::{SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};
use dkvs_proto::context::{self, ContextKeys};
use dkvs_proto::datagram::{Header, read_contents};
use dkvs_proto::frame::{FRAME_HEADER_LEN, Frame, FrameHeader, Kind};
use dkvs_proto::limits::{BODY_LEN_MAX, LIST_LEN_MAX};
use dkvs_proto::message::client::{ClientAnswer, Found, GetDone, PutBody};
use dkvs_proto::message::{Answer, Request};
use dkvs_proto::record as layout;
use dkvs_proto::record::RecordError;
use dkvs_proto::register::{Accepted, Head};
use proptest::prelude::*;
use proptest::sample::Index;
use siphasher::sip::SipHasher24;

use super::common::{answer, record, request};
use super::register_messages::accepted;

/// The head of a register's state, without its checksum.
const HEAD_LEN: usize = 51;

const REQUESTS: [Kind; 3] = [Kind::ClientRequest, Kind::ReplicaRequest, Kind::AdminRequest];
const ANSWERS: [Kind; 3] = [Kind::ClientAnswer, Kind::ReplicaAnswer, Kind::AdminAnswer];

/// Gives the bytes to every decoder there is.
fn decode_everything(bytes: &[u8]) {
    for kind in REQUESTS {
        assert!(Request::decode(kind, bytes).is_some(), "an error is an answer, too");
    }
    for kind in ANSWERS {
        assert!(Answer::decode(kind, bytes).is_some(), "an error is an answer, too");
    }
    let _ = Header::parse(bytes);
    let _ = read_contents(bytes);
    let _ = (ContextKeys::open().decode(b"k", bytes), context::read(bytes));
    let _ = layout::decode(&Bytes::copy_from_slice(bytes));
    let _ = (Head::read(bytes), Accepted::read(Bytes::copy_from_slice(bytes)));
    if let Some((head, _)) = bytes.split_first_chunk::<FRAME_HEADER_LEN>() {
        let _ = FrameHeader::parse(head);
    }
}

#[derive(Clone, Debug)]
enum Corruption {
    Set(Index, u8),
    Cut(Index, Index),
    Repeat(Index, Index),
}

fn corruption() -> impl Strategy<Value = Vec<Corruption>> {
    let at = any::<Index>;
    let interesting =
        prop_oneof![Just(0xfb), Just(0xfc), Just(0xfd), Just(0xfe), Just(0xff), Just(0), any::<u8>()];
    let one = prop_oneof![
        3 => (at(), interesting).prop_map(|(at, byte)| Corruption::Set(at, byte)),
        1 => (at(), at()).prop_map(|(from, to)| Corruption::Cut(from, to)),
        1 => (at(), at()).prop_map(|(from, to)| Corruption::Repeat(from, to)),
    ];
    prop::collection::vec(one, 1..4)
}

fn corrupted(mut bytes: Vec<u8>, corruption: &[Corruption]) -> Vec<u8> {
    for corruption in corruption {
        let place = |index: &Index| index.index(bytes.len() + 1);
        match corruption {
            Corruption::Set(at, byte) if !bytes.is_empty() => {
                let at = at.index(bytes.len());
                bytes[at] = *byte;
            }
            Corruption::Set(..) => {}
            Corruption::Cut(a, b) => {
                let (from, to) = (place(a).min(place(b)), place(a).max(place(b)));
                bytes.drain(from..to);
            }
            Corruption::Repeat(a, b) => {
                let (from, to) = (place(a).min(place(b)), place(a).max(place(b)));
                let piece = bytes[from..to].to_vec();
                bytes.extend(piece);
            }
        }
    }
    bytes
}

/// The same bytes with a valid checksum, so that they reach the parser.
fn with_crc(mut body: Vec<u8>) -> Vec<u8> {
    let crc = crc32fast::hash(&body);
    body.extend_from_slice(&crc.to_be_bytes());
    body
}

/// A register's state with the checksums that make it pass.
fn state_of(head: Vec<u8>, body: Vec<u8>) -> Result<Accepted, RecordError> {
    Accepted::read([with_crc(head), with_crc(body)].concat().into())
}

/// A context of the key `k` with the checksum that makes it pass.
fn with_checksum(body: &[u8]) -> Vec<u8> {
    let hasher = SipHasher24::new_with_key(&[0; 16]);
    let checksum = hasher.hash(&[&1_u64.to_be_bytes(), &b"k"[..], body].concat());
    [body, &checksum.to_be_bytes()].concat()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn any_bytes_are_survived(bytes in any::<Vec<u8>>()) {
        decode_everything(&bytes);
    }

    #[test]
    fn any_bytes_behind_a_valid_checksum_are_survived(bytes in any::<Vec<u8>>(), version in 0..3_u8) {
        let bytes = [&[version][..], &bytes].concat();
        decode_everything(&with_crc(bytes.clone()));
        let _ = ContextKeys::open().decode(b"k", &with_checksum(&bytes));
    }

    #[test]
    fn corrupted_messages_are_survived(request in request(), answer in answer(), edits in corruption()) {
        let (request, answer) = (request.encode(), answer.encode());
        decode_everything(&corrupted(request.1, &edits));
        decode_everything(&corrupted(answer.1.clone(), &edits));
        let mut contents = vec![0; 8];
        Frame::answer(answer.0, 4, &answer.1).write(&mut contents);
        decode_everything(&corrupted(contents, &edits));
    }

    /// If the checksum is right, only the structure protects the reader. If the bytes are accepted, they must
    /// be the one encoding of the record that was read.
    #[test]
    fn a_corrupted_record_is_refused_or_is_exactly_what_was_read(record in record(), edits in corruption()) {
        let mut body = layout::to_vec(&record);
        body.truncate(body.len() - 4);
        let bytes = Bytes::from(with_crc(corrupted(body, &edits)));
        if let Ok(read) = layout::decode(&bytes) {
            prop_assert!(read.siblings().iter().all(|sibling| read.vv().covers(sibling.dot)));
            prop_assert_eq!(layout::to_vec(&read), bytes.to_vec());
        }
    }

    #[test]
    fn a_corrupted_context_is_refused_or_is_exactly_what_was_read(record in record(), edits in corruption()) {
        let token = ContextKeys::open().encode(b"k", record.vv());
        let body = corrupted(token[..token.len().saturating_sub(8)].to_vec(), &edits);
        // These versions are the contexts of puts, which `encode` does not make.
        prop_assume!(!matches!(body.first(), Some(3 | 4)));
        let bytes = with_checksum(&body);
        if let Ok(read) = ContextKeys::open().decode(b"k", &bytes) {
            prop_assert_eq!(ContextKeys::open().encode(b"k", &read).to_vec(), bytes);
        }
    }

    /// The accessors of a state trust bytes that were accepted once, so they must work on all of those.
    #[test]
    fn a_corrupted_register_state_is_refused_or_is_usable(
        accepted in accepted(), edits in corruption(), is_in_head in any::<bool>(), bit in any::<Index>(),
    ) {
        let bytes = accepted.bytes();
        let mut parts = [bytes[HEAD_LEN + 4..bytes.len() - 4].to_vec(), bytes[..HEAD_LEN].to_vec()];
        let part = &mut parts[usize::from(is_in_head)];
        *part = corrupted(part.clone(), &edits);
        let [body, head] = parts;
        if let Ok(read) = state_of(head, body) {
            prop_assert_eq!(Accepted::new(read.head().ballot, &read.state()).state(), read.state());
        }
        let (mut flipped, bit) = (bytes.to_vec(), bit.index(bytes.len() * 8));
        flipped[bit / 8] ^= 1 << (bit % 8);
        prop_assert_eq!(Accepted::read(flipped.into()), Err(RecordError::Checksum));
    }

    /// A checksum finds every single flipped bit.
    #[test]
    fn a_flipped_bit_in_a_record_or_context_is_noticed(record in record(), bit in any::<Index>()) {
        let flip = |mut bytes: Vec<u8>| {
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        };
        prop_assert_eq!(layout::decode(&flip(layout::to_vec(&record)).into()), Err(RecordError::Checksum));
        let token = ContextKeys::open().encode(b"k", record.vv());
        prop_assert!(token.is_empty() || ContextKeys::open().decode(b"k", &flip(token.to_vec())).is_err());
    }
}

/// A variable-length integer as the bodies have it, in its longest form.
fn claim(len: u64) -> Vec<u8> {
    [&[253][..], &len.to_le_bytes()].concat()
}

#[test]
fn a_claimed_length_reserves_nothing_and_is_refused() {
    // Everything up to a length, for each message that has one.
    #[rustfmt::skip]
    let requests: [(Kind, &str, &[u8]); 32] = [
        (Kind::ClientRequest, "put: key", &[0, 1]),
        (Kind::ClientRequest, "put: value", &[0, 1, 0, 0]),
        (Kind::ClientRequest, "put: context", &[0, 1, 0, 1, 1]),
        (Kind::ClientRequest, "get: key", &[1, 1]),
        (Kind::ClientRequest, "read: key", &[2, 1, 0]),
        (Kind::ClientRequest, "list: after", &[3, 1, 0, 7]),
        (Kind::ReplicaRequest, "merge: key", &[1, 0, 1, 0]),
        (Kind::ReplicaRequest, "merge: record", &[1, 0, 1, 0, 0]),
        (Kind::ReplicaRequest, "fetch: key", &[1, 0, 1, 1]),
        (Kind::ReplicaRequest, "fetch hints: key", &[1, 0, 1, 4]),
        (Kind::ReplicaRequest, "compare: nodes", &[1, 0, 1, 5, 0, 4]),
        (Kind::ReplicaRequest, "compare: entries", &[1, 0, 1, 5, 1, 7, 0, 0]),
        (Kind::ReplicaRequest, "reap: keys", &[1, 0, 1, 6, 0, 0]),
        (Kind::ReplicaRequest, "merge many: entries", &[1, 0, 1, 7]),
        (Kind::ReplicaRequest, "fetch many: keys", &[1, 0, 1, 8]),
        (Kind::ReplicaRequest, "view: name", &[1, 0, 1, 9, 8]),
        (Kind::ReplicaRequest, "join: servers", &[1, 0, 1, 10, 8, 3]),
        (Kind::AdminRequest, "scan: after", &[2, 1]),
        (Kind::AdminRequest, "explain: key", &[3, 1]),
        (Kind::ClientRequest, "read registers: command", &[5, 1, 0]),
        (Kind::ClientRequest, "read registers: names", &[5, 1, 0, 0]),
        (Kind::ClientRequest, "propose: passed over", &[6, 1, 0]),
        (Kind::ClientRequest, "propose: orders", &[6, 1, 0, 0, 9]),
        (Kind::ClientRequest, "propose: name", &[6, 1, 0, 0, 9, 1]),
        (Kind::ClientRequest, "propose: read", &[6, 1, 0, 0, 9, 1, 0, 0]),
        (Kind::ClientRequest, "propose: change", &[6, 1, 0, 0, 9, 1, 0, 1]),
        (Kind::ReplicaRequest, "votes", &[1, 0, 1, 16, 0, 7, 7]),
        (Kind::ReplicaRequest, "votes: name", &[1, 0, 1, 16, 0, 7, 7, 1]),
        (Kind::ReplicaRequest, "votes: state", &[1, 0, 1, 16, 0, 7, 7, 1, 0, 1]),
        (Kind::ReplicaRequest, "erase: names", &[1, 0, 1, 16, 5]),
        (Kind::ReplicaRequest, "forget: tombstones", &[1, 0, 1, 16, 6]),
        (Kind::AdminRequest, "explain register: name", &[8, 1]),
    ];
    #[rustfmt::skip]
    let answers: [(Kind, &str, &[u8]); 32] = [
        (Kind::ClientAnswer, "put: acked", &[0]),
        (Kind::ClientAnswer, "put: context", &[0, 0]),
        (Kind::ClientAnswer, "get: values", &[1]),
        (Kind::ClientAnswer, "get: answered", &[1, 0, 0, 0]),
        (Kind::ClientAnswer, "failed: too long", &[2, 0, 4]),
        (Kind::ClientAnswer, "failed: invalid", &[2, 0, 5]),
        (Kind::ClientAnswer, "failed: owners", &[2, 1, 2]),
        (Kind::ClientAnswer, "copy: values", &[3, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 0]),
        (Kind::ClientAnswer, "list: keys", &[4]),
        (Kind::ClientAnswer, "list: reached", &[4, 0, 1]),
        (Kind::ReplicaAnswer, "merged: missed", &[0]),
        (Kind::ReplicaAnswer, "record", &[2]),
        (Kind::ReplicaAnswer, "many: entries", &[8]),
        (Kind::AdminAnswer, "ring: servers", &[0, 8, 3]),
        (Kind::AdminAnswer, "ring: host", &[0, 8, 3, 1]),
        (Kind::AdminAnswer, "status: version", &[1]),
        (Kind::AdminAnswer, "page: entries", &[2]),
        (Kind::AdminAnswer, "page: next", &[2, 0, 1]),
        (Kind::AdminAnswer, "key: vv", &[4, 1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 1]),
        (Kind::AdminAnswer, "key: siblings", &[4, 1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 1, 0]),
        (Kind::AdminAnswer, "key: hints", &[4, 1, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 1, 0, 0]),
        (Kind::ClientAnswer, "held", &[6]),
        (Kind::ClientAnswer, "held: reply", &[6, 1, 1, 0, 7]),
        (Kind::ClientAnswer, "proposed", &[7]),
        (Kind::ClientAnswer, "proposed: reply", &[7, 1, 0, 7]),
        (Kind::ClientAnswer, "proposed: holders", &[7, 1, 2, 7, 7, 7]),
        (Kind::ClientAnswer, "proposed: voters", &[7, 1, 6, 0]),
        (Kind::ClientAnswer, "proposed: refusals", &[7, 1, 6, 0, 0]),
        (Kind::ReplicaAnswer, "voted", &[12, 7, 7]),
        (Kind::ReplicaAnswer, "voted: state", &[12, 7, 7, 1, 0, 0]),
        (Kind::AdminAnswer, "registers: refused commands", &[9, 0, 1, 2, 3, 4, 5, 6, 7, 8, 0]),
        (Kind::AdminAnswer, "registers: a command's name", &[9, 0, 1, 2, 3, 4, 5, 6, 7, 8, 0, 1]),
    ];
    for len in [1 << 20, 1 << 32, 1 << 45, 1 << 60, i64::MAX as u64, u64::MAX] {
        for followed_by in [0, 1, 64] {
            let body = |head: &[u8]| [head, &claim(len), &vec![0; followed_by]].concat();
            for (kind, what, head) in requests {
                assert!(Request::decode(kind, &body(head)).unwrap().is_err(), "{what} of {len}");
            }
            for (kind, what, head) in answers {
                assert!(Answer::decode(kind, &body(head)).unwrap().is_err(), "{what} of {len}");
            }
        }
    }
}

/// An element of one byte becomes one of dozens in memory. So a list is bounded in itself.
#[test]
fn a_list_longer_than_any_honest_one_is_refused() {
    let values = |len: usize| {
        let done = GetDone {
            values: vec![Found { body: PutBody::Tombstone, written: Hlc::default(), expires: None }; len],
            context: None,
            answered: Vec::new(),
            stand_ins: Vec::new(),
        };
        Answer::Client(ClientAnswer::Get(done)).encode()
    };
    let (kind, body) = values(LIST_LEN_MAX);
    assert!(Answer::decode(kind, &body).unwrap().is_ok());
    let (kind, body) = values(LIST_LEN_MAX + 1);
    assert!(Answer::decode(kind, &body).unwrap().is_err());
}

#[test]
fn a_claimed_body_longer_than_any_message_is_refused_before_it_is_awaited() {
    let header = |len: u32| {
        let mut head = [0; FRAME_HEADER_LEN];
        head[0] = Kind::ClientRequest as u8;
        head[9..].copy_from_slice(&len.to_be_bytes());
        FrameHeader::parse(&head)
    };
    let len_max = u32::try_from(BODY_LEN_MAX).unwrap();
    assert_eq!(header(len_max).unwrap().body_len, BODY_LEN_MAX);
    assert_eq!(header(len_max + 1), None);
    assert_eq!(header(u32::MAX), None);
}

#[test]
fn a_record_that_claims_more_than_the_limits_is_refused() {
    let claims = |entries: u16, siblings: u16| {
        let body = [&[1][..], &entries.to_be_bytes(), &siblings.to_be_bytes()].concat();
        layout::decode(&with_crc(body).into())
    };
    assert_eq!(claims(u16::MAX, 0), Err(RecordError::Malformed));
    assert_eq!(claims(0, u16::MAX), Err(RecordError::Malformed));
    assert_eq!(claims(0, 0), Ok(Record::new()));

    let vector = |len: usize| -> VersionVector {
        (1..=len as u64)
            .map(|incarnation| Dot { actor: Actor { incarnation, epoch: 1 }, counter: 1 })
            .collect()
    };
    let longest = Record::from_siblings(vector(VERSION_VECTOR_LEN_MAX), Vec::new()).unwrap();
    assert!(longest.fits());
    assert_eq!(layout::decode(&layout::to_vec(&longest).into()).as_ref(), Ok(&longest));
    let longer = Record::from_siblings(vector(VERSION_VECTOR_LEN_MAX + 1), Vec::new()).unwrap();
    assert!(!longer.fits());
    assert_eq!(layout::decode(&layout::to_vec(&longer).into()), Err(RecordError::Malformed));
    assert!(ContextKeys::open().decode(b"k", &ContextKeys::open().encode(b"k", longer.vv())).is_err());
    assert!(SIBLINGS_LEN_MAX <= usize::from(u16::MAX));
}

#[test]
fn a_record_of_another_layout_is_named() {
    let record = with_crc(vec![3, 0, 0, 0, 0]);
    assert_eq!(layout::decode(&record.into()), Err(RecordError::Version(3)));
}

#[test]
fn a_register_state_that_no_encoder_makes_is_refused() {
    let state = |[layout, flags]: [u8; 2], changes: u8, rest: &[u8]| {
        let head = [&[layout, flags, 1][..], &[0; HEAD_LEN - 3]].concat();
        state_of(head, [&[0; 16][..], &[changes], rest].concat()).map(drop)
    };
    let changes = |count: usize| vec![0; 41 * count];
    assert_eq!(state([1, 3], 0, b"value"), Ok(()));
    assert_eq!(state([1, 0], 64, &changes(64)), Ok(()));
    assert_eq!(state([2, 1], 0, b"value"), Err(RecordError::Version(2)));
    for (what, read) in [
        ("too many changes", state([1, 0], 65, &changes(65))),
        ("a missing change", state([1, 1], 2, &changes(1))),
        ("a reply beyond the end", state([1, 1], 1, &[9; 41])),
        ("a tombstone with a value", state([1, 0], 0, b"value")),
        ("a tombstone that expires", state([1, 2], 0, b"")),
        ("a value in the mark of a damaged state", state([1, 5], 0, b"value")),
        ("an unknown flag", state([1, 9], 0, b"value")),
    ] {
        assert_eq!(read, Err(RecordError::Malformed), "{what}");
    }
}

/// Dots out of order, twice, with counter 0, or unknown to the vector: bytes that no encoder makes.
#[test]
fn a_record_that_is_not_in_its_one_order_is_refused() {
    let dot = |incarnation: u64, counter: u64| {
        [&incarnation.to_be_bytes()[..], &1_u32.to_be_bytes(), &counter.to_be_bytes()].concat()
    };
    let tombstone = |dot: Vec<u8>, flags: u8| [&dot[..], &[0; 24], &[flags]].concat();
    let record = |entries: &[Vec<u8>], siblings: &[Vec<u8>]| {
        let count = |list: &[Vec<u8>]| u16::try_from(list.len()).unwrap().to_be_bytes();
        let body =
            [&[1][..], &count(entries), &count(siblings), &entries.concat(), &siblings.concat()].concat();
        layout::decode(&with_crc(body).into()).map(drop)
    };
    let (one, two) = (|| dot(1, 1), || dot(2, 1));
    assert_eq!(record(&[one(), two()], &[tombstone(one(), 1), tombstone(two(), 1)]), Ok(()));
    let refused = [
        record(&[two(), one()], &[]),
        record(&[one(), one()], &[]),
        record(&[dot(1, 0)], &[]),
        record(&[one()], &[tombstone(two(), 1)]),
        record(&[one()], &[tombstone(dot(1, 2), 1)]),
        record(&[one()], &[tombstone(one(), 1), tombstone(one(), 1)]),
        record(&[one(), two()], &[tombstone(two(), 1), tombstone(one(), 1)]),
        record(&[one()], &[tombstone(one(), 5)]),
        record(&[one()], &[tombstone(one(), 2)]),
    ];
    assert_eq!(refused, [Err(RecordError::Malformed); 9]);
}

/// A vector with any put covers every initial value and so never names one: there is one encoding of a
/// vector.
#[test]
fn a_vector_that_names_initial_values_beside_puts_is_refused() {
    let initial = Dot { actor: Actor::initial(b"k", b"v"), counter: 1 };
    let mut body = vec![2, 0, 2];
    layout::write_dot(Dot { actor: Actor { incarnation: 0, epoch: 1 }, counter: 1 }, &mut body);
    layout::write_dot(initial, &mut body);
    assert!(ContextKeys::open().decode(b"k", &with_checksum(&body)).is_err());
}
