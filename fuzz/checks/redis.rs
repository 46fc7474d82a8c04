//! Requests of Redis clients. They must mean the same in whatever pieces they arrive.

use bytes::{Bytes, BytesMut};
use dkvs_resp::Decoder;
use tokio_util::codec::Decoder as _;

/// Reads bytes that arrive in pieces of this length. Returns the requests, and the error that ends them.
fn read(bytes: &[u8], piece: usize) -> (Vec<Vec<Bytes>>, Option<String>) {
    let (mut decoder, mut input, mut requests) = (Decoder::default(), BytesMut::new(), Vec::new());
    for piece in bytes.chunks(piece) {
        input.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut input) {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                Err(error) => return (requests, Some(error.to_string())),
            }
        }
    }
    (requests, None)
}

pub(super) fn check(bytes: &[u8]) {
    let at_once = read(bytes, bytes.len().max(1));
    assert!(at_once.0.iter().all(|request| !request.is_empty()), "a request without a command");
    for piece in [1, 7] {
        assert_eq!(read(bytes, piece), at_once);
    }
}
