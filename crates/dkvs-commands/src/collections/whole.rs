//! Values in one piece, for callers that know nothing of pages.

use dkvs_core::register::{Kind, VALUE_LEN_MAX, Value};

use super::paged::Paged;
use crate::error::CommandError;
use crate::stored_string::StoredString;
use crate::tree::Pager;

/// The value itself, or for a B-tree of pages its flat form.
pub(crate) fn whole(value: Option<&Value>, pager: Option<&Pager<'_>>) -> Result<Option<Value>, CommandError> {
    if let Some(value) = value.filter(|value| value.kind == Kind::PAGED_STRING) {
        let bytes = StoredString::of(Some(value), pager)?.map(|string| string.whole()).transpose()?;
        return Ok(bytes.map(|bytes| Value { kind: Kind::STRING, bytes, ..*value }));
    }
    match value.zip(Paged::of(value, pager)) {
        None => Ok(value.cloned()),
        Some((_, paged)) if paged.descriptor.flat_len > VALUE_LEN_MAX => Err(CommandError::TooLongToFetch),
        Some((value, paged)) => Ok(Some(Value { bytes: paged.to_flat()?, ..*value })),
    }
}
