//! A datagram: what anybody may send, and what the holder of a credential may seal.
//!
//! A tag would stop all that a fuzzer makes, so each input is also read as contents that were opened.

use dkvs_net::Keys;
use dkvs_net::scripted::Scripted;
use dkvs_proto::datagram::read_contents;
use dkvs_proto::message::{Answer, Request};

fn read(contents: &[u8]) {
    let Ok((_, frames)) = read_contents(contents) else { return };
    for frame in frames {
        if let Some(Ok(request)) = Request::decode(frame.kind, frame.body) {
            let (kind, body) = request.encode();
            assert_eq!(
                Request::decode(kind, &body),
                Some(Ok(request)),
                "what was read can be written and read again"
            );
        }
        if let Some(Ok(answer)) = Answer::decode(frame.kind, frame.body) {
            let (kind, body) = answer.encode();
            assert_eq!(
                Answer::decode(kind, &body),
                Some(Ok(answer)),
                "what was read can be written and read again"
            );
        }
    }
}

pub(super) fn check(bytes: &[u8]) {
    read(bytes);
    Scripted::new(Keys::open(), 1).hears(([127, 0, 0, 1], 1).into(), bytes);
}
