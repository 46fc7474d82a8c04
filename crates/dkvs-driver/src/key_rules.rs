//! Which keys a client may send.

use dkvs_core::item::{ItemError, has_mark};
use dkvs_core::limits::KEY_LEN_MAX;

use crate::error::Error;

/// Checks a quorum key. Every operation does so before it sends anything; call this to validate several keys up front.
///
/// # Errors
/// [`Error::Usage`] if the key is empty or too long, or begins like the name of an item.
pub fn check_key(key: &[u8]) -> Result<(), Error> {
    match key.len() {
        0 => Err(Error::Usage("the key is empty; it must have at least 1 byte".into())),
        _ if has_mark(key) => Err(ItemError::Mark.into()),
        1..=KEY_LEN_MAX => Ok(()),
        len => Err(Error::Usage(format!("the key has {len} bytes; at most {KEY_LEN_MAX} are allowed"))),
    }
}
