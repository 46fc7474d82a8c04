//! A context that a client hands back. What can be read is written the same.

use bytes::Buf;
use dkvs_core::causal::version::{Actor, Dot};
use dkvs_proto::context::{self, ContextKeys};
use siphasher::sip::SipHasher24;

const KEY: &[u8] = b"k";
const DOT_AND_CHECKSUM_LEN: usize = 28;

fn read(token: &[u8]) {
    let contexts = ContextKeys::open();
    let Ok(vv) = contexts.decode(KEY, token) else { return };
    let known = context::known(token).expect("a client can read what a server can");
    match put_of(token) {
        None => assert_eq!(contexts.encode(KEY, &vv), token),
        // Servers leave out a put that adds nothing.
        Some(put) if vv.covers(put) && !known.is_hinted => assert_eq!(known.events, vv),
        Some(put) => {
            assert!(known.events.covers(put));
            assert_eq!(contexts.encode_put(KEY, &vv, put, known.is_hinted), token);
        }
    }
}

/// The dot that versions 3 and 4 have before the checksum.
fn put_of(token: &[u8]) -> Option<Dot> {
    let [3 | 4, rest @ ..] = token else { return None };
    let mut tail = &rest.last_chunk::<DOT_AND_CHECKSUM_LEN>()?[..];
    Some(Dot { actor: Actor { incarnation: tail.get_u64(), epoch: tail.get_u32() }, counter: tail.get_u64() })
}

/// Once as it is, once with the checksum that makes it pass.
pub(super) fn check(bytes: &[u8]) {
    read(bytes);
    let checked = [&(KEY.len() as u64).to_be_bytes(), KEY, bytes].concat();
    let checksum = SipHasher24::new_with_key(&[0; 16]).hash(&checked);
    read(&[bytes, &checksum.to_be_bytes()].concat());
}
