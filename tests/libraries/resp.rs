//! Checks the RESP codec against an independent implementation.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

use bytes::{Bytes, BytesMut};
use dkvs_resp::{BULK_LEN_MAX, Decoder, ProtocolError, REQUEST_LEN_MAX, Reply, Version};
use proptest::collection::vec;
use proptest::prelude::*;
use redis_protocol::resp2::types::Resp2Frame;
use redis_protocol::{resp2, resp3};
use tokio_util::codec::Decoder as _;

type Request = Vec<Bytes>;

/// Reads all requests from bytes that arrive in pieces of these lengths, over and over. Also returns the error,
/// if there is one.
fn read(bytes: &[u8], pieces: &[usize]) -> (Vec<Request>, Option<String>) {
    let (mut decoder, mut input, mut requests) = (Decoder::default(), BytesMut::new(), Vec::new());
    let (mut rest, mut pieces) = (bytes, pieces.iter().cycle());
    loop {
        match decoder.decode(&mut input) {
            Ok(Some(request)) => requests.push(request),
            Err(error) => return (requests, Some(error.to_string())),
            Ok(None) if rest.is_empty() => return (requests, None),
            Ok(None) => {
                let piece = pieces.next().map_or(1, |len| *len).clamp(1, rest.len());
                input.extend_from_slice(&rest[..piece]);
                rest = &rest[piece..];
            }
        }
    }
}

fn written_by_others(request: &[Vec<u8>]) -> Vec<u8> {
    let bulks = request.iter().cloned().map(resp2::types::OwnedFrame::BulkString);
    let frame = resp2::types::OwnedFrame::Array(bulks.collect());
    let mut bytes = vec![0; frame.encode_len(false)];
    let len = resp2::encode::encode(&mut bytes, &frame, false).unwrap();
    bytes.truncate(len);
    bytes
}

fn requests() -> impl Strategy<Value = Vec<Vec<Vec<u8>>>> {
    vec(vec(vec(any::<u8>(), 0..20), 1..6), 1..6)
}

fn pieces() -> impl Strategy<Value = Vec<usize>> {
    vec(1..40_usize, 1..10)
}

/// Bytes that often look like requests.
fn nearly_requests() -> impl Strategy<Value = Vec<u8>> {
    let part = prop_oneof![
        Just(b"*".to_vec()),
        Just(b"$".to_vec()),
        Just(b"\r\n".to_vec()),
        Just(b"\n".to_vec()),
        Just(b"\"".to_vec()),
        Just(b"*1\r\n$4\r\nPING\r\n".to_vec()),
        Just(b"get a\r\n".to_vec()),
        (-2..5_i64).prop_map(|number| number.to_string().into_bytes()),
        vec(any::<u8>(), 0..5),
    ];
    vec(part, 0..20).prop_map(|parts| parts.concat())
}

proptest! {
    #[test]
    fn requests_are_read_whatever_pieces_they_arrive_in(requests in requests(), pieces in pieces()) {
        let bytes: Vec<u8> = requests.iter().flat_map(|request| written_by_others(request)).collect();
        prop_assert_eq!(read(&bytes, &pieces), (requests.into_iter().map(to_bytes).collect(), None));
    }

    #[test]
    fn any_bytes_mean_the_same_in_any_pieces(bytes in nearly_requests(), pieces in pieces()) {
        prop_assert_eq!(read(&bytes, &pieces), read(&bytes, &[usize::MAX]));
    }

    #[test]
    fn a_damaged_request_is_not_read_differently_than_by_others(
        request in vec(vec(any::<u8>(), 0..5), 1..4),
        place: prop::sample::Index,
        byte: u8,
    ) {
        let mut bytes = written_by_others(&request);
        let place = place.index(bytes.len());
        bytes[place] = byte;
        let (read, _) = read(&bytes, &[usize::MAX]);
        // The other implementation has no inline commands.
        if let (b'*', Some(first)) = (bytes[0], read.first()) {
            let (theirs, _) = resp2::decode::decode(&bytes).unwrap().unwrap();
            let resp2::types::OwnedFrame::Array(theirs) = theirs else { panic!("it is an array") };
            if theirs.is_empty() {
                // Redis skips an empty request and reads the next one.
                return Ok(());
            }
            let bulk = |frame| {
                let resp2::types::OwnedFrame::BulkString(bytes) = frame else { panic!("it is an argument") };
                Bytes::from(bytes)
            };
            prop_assert_eq!(first, &theirs.into_iter().map(bulk).collect::<Request>());
        }
    }

    #[test]
    fn replies_are_read_by_others(reply in replies()) {
        let mut bytes = BytesMut::new();
        reply.encode(Version::Two, &mut bytes);
        let (frame, len) = resp2::decode::decode(&bytes).unwrap().unwrap();
        prop_assert_eq!((frame, len), (in_resp2(&reply), bytes.len()));

        bytes.clear();
        reply.encode(Version::Three, &mut bytes);
        let (frame, len) = resp3::decode::complete::decode(&bytes).unwrap().unwrap();
        prop_assert_eq!((frame, len), (in_resp3(&reply), bytes.len()));
    }
}

fn to_bytes(request: Vec<Vec<u8>>) -> Request {
    request.into_iter().map(Bytes::from).collect()
}

fn replies() -> impl Strategy<Value = Reply> {
    let single = prop_oneof![
        "[a-zA-Z ]{0,10}".prop_map(|text| Reply::Status(text.into())),
        "ERR [a-zA-Z ]{0,10}".prop_map(|text| Reply::Error(text.into())),
        any::<i64>().prop_map(Reply::Integer),
        vec(any::<u8>(), 0..20).prop_map(|value| Reply::Bulk(value.into())),
        "\\PC{0,10}".prop_map(Reply::Verbatim),
        (-100..100).prop_map(|halves| Reply::Double(f64::from(halves) / 2.0)),
        "[1-9][0-9]{0,30}".prop_map(Reply::BigNumber),
        any::<bool>().prop_map(Reply::Boolean),
        Just(Reply::Null),
        Just(Reply::NullArray),
    ];
    single.prop_recursive(3, 20, 4, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Reply::Array),
            vec((inner.clone(), inner.clone()), 0..3).prop_map(Reply::Pairs),
            inner.clone().prop_map(|value| Reply::NestedMap(vec![(Reply::text("key"), value)])),
            // The other implementation decodes into a hash map, which merges equal keys.
            inner.prop_map(|value| Reply::Map(vec![(Reply::text("key"), value)])),
        ]
    })
}

fn in_resp2(reply: &Reply) -> resp2::types::OwnedFrame {
    use resp2::types::OwnedFrame;
    match reply {
        Reply::Packed(_) => unreachable!("only commands make packed replies"),
        Reply::Status(text) => OwnedFrame::SimpleString(text.as_bytes().to_vec()),
        Reply::Error(text) => OwnedFrame::Error(text.to_string()),
        Reply::Integer(number) => OwnedFrame::Integer(*number),
        Reply::Bulk(value) => OwnedFrame::BulkString(value.to_vec()),
        Reply::Verbatim(text) | Reply::BigNumber(text) => OwnedFrame::BulkString(text.as_bytes().to_vec()),
        Reply::Double(number) => OwnedFrame::BulkString(number.to_string().into()),
        Reply::Boolean(is_true) => OwnedFrame::Integer((*is_true).into()),
        Reply::Null | Reply::NullArray => OwnedFrame::Null,
        Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
            OwnedFrame::Array(replies.iter().map(in_resp2).collect())
        }
        Reply::NestedMap(pairs) => {
            OwnedFrame::Array(pairs.iter().map(|pair| in_resp2(&Reply::Map(vec![pair.clone()]))).collect())
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            let parts = pairs.iter().flat_map(|(key, value)| [in_resp2(key), in_resp2(value)]);
            OwnedFrame::Array(parts.collect())
        }
    }
}

fn in_resp3(reply: &Reply) -> resp3::types::OwnedFrame {
    use resp3::types::{OwnedFrame, VerbatimStringFormat};
    let attributes = None;
    match reply {
        Reply::Packed(_) => unreachable!("only commands make packed replies"),
        Reply::Status(text) => OwnedFrame::SimpleString { data: text.as_bytes().to_vec(), attributes },
        Reply::Error(text) => OwnedFrame::SimpleError { data: text.to_string(), attributes },
        Reply::Integer(number) => OwnedFrame::Number { data: *number, attributes },
        Reply::Bulk(value) => OwnedFrame::BlobString { data: value.to_vec(), attributes },
        Reply::Verbatim(text) => {
            let (data, format) = (text.as_bytes().to_vec(), VerbatimStringFormat::Text);
            OwnedFrame::VerbatimString { data, format, attributes }
        }
        Reply::Null | Reply::NullArray => OwnedFrame::Null,
        Reply::Array(replies) | Reply::Set(replies) => {
            OwnedFrame::Array { data: replies.iter().map(in_resp3).collect(), attributes }
        }
        Reply::Push(replies) => OwnedFrame::Push { data: replies.iter().map(in_resp3).collect(), attributes },
        Reply::Double(number) => OwnedFrame::Double { data: *number, attributes },
        Reply::BigNumber(digits) => OwnedFrame::BigNumber { data: digits.as_bytes().to_vec(), attributes },
        Reply::Boolean(is_true) => OwnedFrame::Boolean { data: *is_true, attributes },
        Reply::Pairs(pairs) => {
            let pair = |(first, second): &(Reply, Reply)| Reply::Array(vec![first.clone(), second.clone()]);
            in_resp3(&Reply::Array(pairs.iter().map(pair).collect()))
        }
        Reply::Map(pairs) | Reply::NestedMap(pairs) => {
            let data = pairs.iter().map(|(key, value)| (in_resp3(key), in_resp3(value))).collect();
            OwnedFrame::Map { data, attributes }
        }
    }
}

#[test]
fn hostile_requests_get_the_errors_of_redis() {
    let long = "a".repeat(70_000);
    let (too_long, too_many) = (BULK_LEN_MAX + 1, 1024 * 1024 + 1);
    let table = [
        (long.clone(), "too big inline request"),
        (format!("*{long}"), "too big mbulk count string"),
        (format!("*1\r\n${long}"), "too big bulk count string"),
        (format!("*{too_many}\r\n"), "too big request: the limit is 1,048,576 arguments"),
        ("*2147483648\r\n".into(), "invalid multibulk length"),
        ("*x\r\n".into(), "invalid multibulk length"),
        (format!("*1\r\n${too_long}\r\n"), "too big argument: the limit is 64 MiB, and less for a value"),
        ("*1\r\n$536870913\r\n".into(), "invalid bulk length"),
        ("*1\r\n$-1\r\n".into(), "invalid bulk length"),
        ("*1\r\n*1\r\n$1\r\na\r\n".into(), "expected '$', got '*'"),
        ("*1\r\n$1\r\nabc\r\n".into(), "expected CR LF"),
        ("*1\r\n$1\ra".into(), "expected CR LF"),
        ("get \"a\r\n".into(), "unbalanced quotes in request"),
    ];
    for (bytes, expected) in table {
        for pieces in [1, 1_000, usize::MAX] {
            let (requests, error) = read(bytes.as_bytes(), &[pieces]);
            let error = error.unwrap_or_else(|| panic!("{expected:?} was not refused"));
            assert_eq!((requests.len(), error), (0, format!("Protocol error: {expected}")));
        }
    }
}

#[test]
fn an_empty_request_has_no_answer() {
    let (requests, error) = read(b"\r\n*0\r\n*-5\r\n  \r\nPING\r\n", &[usize::MAX]);
    assert_eq!((requests, error), (vec![vec![Bytes::from("PING")]], None));
}

#[test]
fn a_request_may_not_grow_without_end() {
    let (mut decoder, mut input) = (Decoder::default(), BytesMut::new());
    input.extend_from_slice(b"*1000\r\n");
    let argument =
        [format!("${BULK_LEN_MAX}\r\n").into_bytes(), vec![0; BULK_LEN_MAX], b"\r\n".to_vec()].concat();
    let mut arguments = 0;
    let error = loop {
        input.extend_from_slice(&argument);
        match decoder.decode(&mut input) {
            Ok(None) => arguments += 1,
            Ok(Some(_)) => panic!("the request is not complete"),
            Err(error) => break error,
        }
        assert!(arguments * BULK_LEN_MAX <= REQUEST_LEN_MAX, "the decoder takes more than its limit");
    };
    assert!(matches!(error, ProtocolError::TooBig("request: the limit is 256 MiB")), "{error}");
}
