//! Encoded messages read back, and only if they are whole.

use bytes::Bytes;
use dkvs_proto::context::{self, ContextKeys};
use dkvs_proto::datagram::read_contents;
use dkvs_proto::frame::{FRAME_HEADER_LEN, Frame, FrameHeader, Kind, end_frame, write_head};
use dkvs_proto::message::{Answer, Request};
use dkvs_proto::register::{Accepted, Head};
use dkvs_proto::{codec, record as layout};
use proptest::prelude::*;

use super::common::{answer, record, request, vector};
use super::register_messages::{ballot, state};

const KINDS: [Kind; 12] = [
    Kind::ClientRequest,
    Kind::LinkedRequest,
    Kind::ReplicaRequest,
    Kind::AdminRequest,
    Kind::ClientAnswer,
    Kind::ReplicaAnswer,
    Kind::AdminAnswer,
    Kind::Expired,
    Kind::Working,
    Kind::UseStream,
    Kind::Overloaded,
    Kind::Busy,
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn a_message_is_encoded_within_its_length_and_no_less(request in request(), answer in answer()) {
        let mut bytes = vec![7];
        prop_assert!(!request.encode_within(&mut bytes, request.encoded_len() - 1));
        prop_assert!(request.encode_within(&mut bytes, request.encoded_len()));
        prop_assert!(!answer.encode_within(&mut bytes, answer.encoded_len() - 1));
        prop_assert!(answer.encode_within(&mut bytes, answer.encoded_len()));
        prop_assert_eq!(bytes, [vec![7], request.encode().1, answer.encode().1].concat());
    }

    #[test]
    fn the_parts_of_a_request_add_up_to_its_body(request in request(), parts in 1..8_usize) {
        let body = request.encode().1;
        let part_len = body.len().div_ceil(parts);
        for (index, expected) in body.chunks(part_len).enumerate() {
            let mut part = Vec::new();
            request.encode_part(index * part_len..(index + 1) * part_len, &mut part);
            prop_assert_eq!(part, expected);
        }
    }

    #[test]
    fn a_request_reads_back(request in request()) {
        let (kind, body) = request.encode();
        prop_assert!(kind.is_request());
        prop_assert_eq!(Request::decode(kind, &body), Some(Ok(request)));
        prop_assert_eq!(Answer::decode(kind, &body), None);
    }

    #[test]
    fn an_answer_reads_back(answer in answer()) {
        let (kind, body) = answer.encode();
        prop_assert!(!kind.is_request());
        prop_assert_eq!(Answer::decode(kind, &body), Some(Ok(answer)));
        prop_assert_eq!(Request::decode(kind, &body), None);
    }

    #[test]
    fn a_record_reads_back_and_equal_records_are_equal_bytes(record in record()) {
        let bytes = Bytes::from(layout::to_vec(&record));
        let read = layout::decode(&bytes);
        prop_assert_eq!(read.as_ref(), Ok(&record));
        prop_assert_eq!(layout::to_vec(&read.unwrap()), bytes.to_vec());
        prop_assert!(record.fits());
        prop_assert!(bytes.len() <= layout::encoded_len(&record));
    }

    #[test]
    fn a_register_state_reads_back_and_only_if_it_is_whole(ballot in ballot(), state in state()) {
        let bytes = Accepted::new(ballot, &state).bytes().clone();
        let read = Accepted::read(bytes.clone()).unwrap();
        prop_assert_eq!((read.head().ballot, read.head().is_damaged), (ballot, false));
        prop_assert_eq!(Head::read(&bytes), Ok(read.head()));
        prop_assert_eq!(read.state(), state);
        for len in 0..bytes.len() {
            prop_assert!(Accepted::read(bytes.slice(..len)).is_err(), "{len} of {} bytes", bytes.len());
        }
        prop_assert!(Accepted::read([&bytes[..], &[0]].concat().into()).is_err());
    }

    #[test]
    fn a_context_reads_back_with_its_own_key_only(vv in vector(), key in any::<Vec<u8>>(), other in any::<Vec<u8>>()) {
        let contexts = ContextKeys::open();
        let token = contexts.encode(&key, &vv);
        prop_assert_eq!(context::read(&token), Some(vv.clone()));
        prop_assert_eq!(contexts.decode(&key, &token), Ok(vv));
        // An empty token covers nothing, of any key.
        if key != other && !token.is_empty() {
            prop_assert!(contexts.decode(&other, &token).is_err());
        }
    }

    #[test]
    fn a_body_cut_short_or_with_anything_behind_it_is_refused(
        request in request(), answer in answer(), surplus in 1..4_usize,
    ) {
        let (kind, mut body) = request.encode();
        for len in 0..body.len() {
            prop_assert!(Request::decode(kind, &body[..len]).unwrap().is_err(), "{len} of {} bytes", body.len());
        }
        body.extend(vec![0; surplus]);
        prop_assert_eq!(Request::decode(kind, &body), Some(Err(codec::CodecError::Trailing(surplus))));
        let (kind, mut body) = answer.encode();
        for len in 0..body.len() {
            prop_assert!(Answer::decode(kind, &body[..len]).unwrap().is_err(), "{len} of {} bytes", body.len());
        }
        body.extend(vec![0; surplus]);
        prop_assert_eq!(Answer::decode(kind, &body), Some(Err(codec::CodecError::Trailing(surplus))));
    }

    #[test]
    fn a_record_or_a_context_cut_short_or_with_anything_behind_it_is_refused(record in record()) {
        let bytes = Bytes::from(layout::to_vec(&record));
        let token = ContextKeys::open().encode(b"k", record.vv());
        for len in 0..bytes.len() {
            prop_assert!(layout::decode(&bytes.slice(..len)).is_err());
        }
        for len in 1..token.len() {
            prop_assert!(ContextKeys::open().decode(b"k", &token[..len]).is_err());
        }
        prop_assert!(layout::decode(&[&bytes[..], &[0]].concat().into()).is_err());
        prop_assert!(ContextKeys::open().decode(b"k", &[&token[..], &[0]].concat()).is_err());
    }

    #[test]
    fn frames_come_out_of_a_datagram_as_they_went_in(
        oldest in any::<u64>(), padding in 0..40_usize,
        frames in prop::collection::vec((0..KINDS.len(), any::<u64>(), any::<u64>(), any::<Vec<u8>>()), 0..5),
    ) {
        let mut contents = oldest.to_be_bytes().to_vec();
        let frames: Vec<Frame<'_>> =
            frames.iter().map(|(kind, id, expires, body)| frame(KINDS[*kind], *id, *expires, body)).collect();
        frames.iter().for_each(|frame| frame.write(&mut contents));
        contents.resize(contents.len() + padding, Kind::PADDING);
        prop_assert_eq!(read_contents(&contents), Ok((oldest, frames)));
    }

    #[test]
    fn a_frame_header_reads_back(
        kind in 0..KINDS.len(), id in any::<u64>(), expires in any::<u64>(), body in any::<Vec<u8>>(),
    ) {
        let frame = frame(KINDS[kind], id, expires, &body);
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        prop_assert_eq!(bytes.len(), frame.len());
        let head: [u8; FRAME_HEADER_LEN] = bytes[..FRAME_HEADER_LEN].try_into().unwrap();
        let expected = FrameHeader { kind: frame.kind, id, body_len: body.len() };
        prop_assert_eq!(FrameHeader::parse(&head), Some(expected));
    }
}

/// The transport writes an answer straight into a datagram, and learns its length afterwards.
#[test]
fn an_answer_written_before_its_length_is_known_has_the_same_bytes() {
    for body_len in [0, 1, 300] {
        let body = vec![7; body_len];
        let (mut at_once, mut piece_by_piece) = (Vec::new(), Vec::new());
        Frame::answer(Kind::ClientAnswer, 9, &body).write(&mut at_once);
        write_head(Kind::ClientAnswer, 9, &mut piece_by_piece);
        piece_by_piece.extend_from_slice(&body);
        end_frame(&mut piece_by_piece);
        assert_eq!(piece_by_piece, at_once);
    }
}

/// Only requests expire.
fn frame(kind: Kind, id: u64, expires: u64, body: &[u8]) -> Frame<'_> {
    Frame { kind, id, expires: if kind.is_request() { expires } else { 0 }, body }
}

#[test]
fn notices_are_neither_requests_nor_answers() {
    for kind in [Kind::Expired, Kind::Working, Kind::UseStream, Kind::Overloaded, Kind::Busy] {
        assert_eq!(Request::decode(kind, &[]), None, "{kind:?}");
        assert_eq!(Answer::decode(kind, &[]), None, "{kind:?}");
        assert!(!kind.is_request(), "{kind:?}");
    }
}
