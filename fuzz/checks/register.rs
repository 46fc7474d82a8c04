//! A register's state, as it lies on a disk or in a message. Its accessors trust bytes that were accepted once.

use dkvs_proto::register::{Accepted, Head};

/// The head without its checksum.
const HEAD_LEN: usize = 51;

fn read(bytes: Vec<u8>) {
    let head = Head::read(&bytes);
    let Ok(read) = Accepted::read(bytes.into()) else { return };
    assert_eq!(head, Ok(read.head()));
    let written = Accepted::new(read.head().ballot, &read.state());
    let again = Accepted::read(written.bytes().clone()).expect("what was written can be read");
    assert_eq!((again.head().ballot, again.state()), (read.head().ballot, read.state()));
}

/// Once as it is, once with the two checksums that make it pass.
pub(super) fn check(bytes: &[u8]) {
    read(bytes.to_vec());
    if let Some((head, body)) = bytes.split_at_checked(HEAD_LEN) {
        read([head, body].map(|part| [part, &crc32fast::hash(part).to_be_bytes()].concat()).concat());
    }
}
