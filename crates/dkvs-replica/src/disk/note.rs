//! The encoding of a *note*: a named item of server metadata.
//!
//! ```text
//!   meta/  a name  ->  u8 layout version, 1 | the wire encoding | u32 CRC-32 of all before
//! ```

use bytes::Bytes;
use dkvs_proto::{codec, record};
use dkvs_storage::{Contents, Keyspace, StoreError};
use serde::Serialize;
use serde::de::DeserializeOwned;

const LAYOUT_VERSION: u8 = 1;

pub(crate) fn encode(note: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![LAYOUT_VERSION];
    codec::encode(note, &mut bytes);
    record::seal(&mut bytes, 0);
    bytes
}

/// Reads a note and validates it with `check`. Fails if the note is corrupt or `check` returns `None`.
pub(crate) fn read_note<N: DeserializeOwned, A>(
    contents: &dyn Contents,
    name: &[u8],
    check: impl FnOnce(N) -> Option<A>,
) -> Result<Option<A>, StoreError> {
    let decode = |bytes: &Bytes| {
        let (&[LAYOUT_VERSION], note) = record::checked(bytes).ok()?.split_first_chunk()? else {
            return None;
        };
        codec::decode(note).ok()
    };
    let Some(bytes) = contents.get(Keyspace::Meta, name)? else { return Ok(None) };
    let detail = || format!("the note {:?} is corrupt", String::from_utf8_lossy(name));
    decode(&bytes).and_then(check).map(Some).ok_or_else(|| StoreError::corrupt("reading", "", detail()))
}
