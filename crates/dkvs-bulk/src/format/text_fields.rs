//! Bytes in a [line](super::line): text in the field `NAME`, or base64 in the field `NAME_base64`.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use dkvs_commands::plain_text;

pub(super) fn bytes(
    text: Option<Cow<'_, str>>,
    base64: Option<String>,
    name: &str,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(Some(text.into_owned().into())),
        (None, Some(base64)) => {
            let bytes = BASE64_STANDARD.decode(base64);
            bytes.map(|bytes| Some(bytes.into())).map_err(|error| format!("\"{name}_base64\": {error}"))
        }
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(format!("it has both \"{name}\" and \"{name}_base64\"")),
    }
}

pub(super) fn text_or_base64(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    match plain_text(bytes) {
        Some(text) => (Some(text.into()), None),
        None => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}
