//! A `servers.txt`: refused with a message, or read into a list whose text reads back as the same list.

use dkvs_core::ring::servers::parse;

pub(super) fn check(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    match parse(&text, "servers.txt") {
        Ok(list) => assert_eq!(parse(&list.to_string(), "again").as_ref(), Ok(&list)),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
