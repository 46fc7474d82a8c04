//! The limits of a key in a request.

use dkvs_core::limits::KEY_LEN_MAX;
use dkvs_proto::message::Refusal;

pub(crate) fn check_key(key: &[u8]) -> Result<(), Refusal> {
    if key.is_empty() {
        return Err(Refusal::Invalid("the key is empty; it must have at least 1 byte".into()));
    }
    if key.len() > KEY_LEN_MAX {
        let len = key.len() as u64;
        let len_max = KEY_LEN_MAX as u64;
        return Err(Refusal::TooLong { what: "key".into(), len, len_max });
    }
    Ok(())
}
