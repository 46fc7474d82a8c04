//! A value as a tree holds it. A short value is *inline*. A long one is *separated*: the tree has its *head*, the first
//! bytes, and a pointer to the rest in a blob file.
//!
//! ```text
//!   VALUE       FIELDS
//!   separated   u64 blob file | u64 offset | u32 length | u64 checksum | the value's first HEAD_LEN bytes
//! ```

use std::borrow::Cow;
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};

use crate::table::block::{BlockEntry, EntryKind};
use crate::{HEAD_LEN, Head, StoreError, VALUE_LEN_MAX};

/// Values of this length and more go to blob files. For a shorter value, the head and the pointer that stay in the tree
/// would be about a third of it or more.
pub(crate) const BLOB_LEN_MIN: usize = 4 * HEAD_LEN;

const POINTER_LEN: usize = 8 + 8 + 4 + 8;

/// Where the rest of a long value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pointer {
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) len: u32,
    pub(crate) checksum: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Inline(Bytes),
    Separated {
        head: Bytes,
        rest: Pointer,
    },
    /// The value was in a corrupt block of a table. Only its key is known, and reading it fails.
    Lost,
}

impl Value {
    /// The error for a read of a lost value.
    pub(crate) fn lost_in(path: &Path) -> StoreError {
        StoreError::corrupt("reading", path, "the value was in a block that could not be read")
    }

    /// The length of the whole value. A lost value counts as one byte, so that callers do not mistake its empty head
    /// for a complete, empty value.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Inline(value) => value.len(),
            Self::Separated { head, rest } => head.len() + rest.len as usize,
            Self::Lost => 1,
        }
    }

    /// The bytes of the value that stay in the tree.
    pub(crate) fn head(&self) -> &[u8] {
        match self {
            Self::Inline(value) if value.len() >= BLOB_LEN_MIN => &value[..HEAD_LEN],
            Self::Inline(head) | Self::Separated { head, .. } => head,
            Self::Lost => &[],
        }
    }

    pub(crate) fn to_head(&self) -> Head {
        Head { bytes: Bytes::copy_from_slice(self.head()), len: self.len() }
    }

    /// Like [`Value::to_head`], but without a copy.
    pub(crate) fn into_head(self) -> Head {
        let len = self.len();
        let bytes = match self {
            Self::Inline(bytes) | Self::Separated { head: bytes, .. } => bytes,
            Self::Lost => Bytes::new(),
        };
        Head { bytes, len }
    }

    /// The [weight](BlockEntry::weight) of the value's entry: about its bytes in a table.
    pub(crate) fn weight(&self, key: &[u8]) -> u64 {
        let pointer_len = if matches!(self, Self::Separated { .. }) { POINTER_LEN } else { 0 };
        BlockEntry::weight(key.len(), pointer_len + self.head().len())
    }

    pub(crate) fn encode(&self) -> (EntryKind, Cow<'_, [u8]>) {
        match self {
            Self::Inline(value) => (EntryKind::Inline, value[..].into()),
            Self::Separated { head, rest } => {
                let mut bytes = Vec::with_capacity(POINTER_LEN + head.len());
                bytes.put_u64_le(rest.file);
                bytes.put_u64_le(rest.offset);
                bytes.put_u32_le(rest.len);
                bytes.put_u64_le(rest.checksum);
                bytes.put_slice(head);
                (EntryKind::Separated, bytes.into())
            }
            Self::Lost => (EntryKind::Lost, Cow::default()),
        }
    }

    /// Decodes a table entry's value. `None` for a removal.
    pub(crate) fn decode(kind: EntryKind, mut bytes: Bytes) -> Option<Self> {
        match kind {
            EntryKind::Inline => Some(Self::Inline(bytes)),
            EntryKind::Separated if bytes.len() >= POINTER_LEN => {
                let rest = Pointer {
                    file: bytes.get_u64_le(),
                    offset: bytes.get_u64_le(),
                    len: bytes.get_u32_le(),
                    checksum: bytes.get_u64_le(),
                };
                // A read would allocate the claimed length, so an impossible one counts as corruption.
                let is_possible = bytes.len().saturating_add(rest.len as usize) <= VALUE_LEN_MAX;
                Some(if is_possible { Self::Separated { head: bytes, rest } } else { Self::Lost })
            }
            EntryKind::Separated | EntryKind::Lost => Some(Self::Lost),
            EntryKind::Removal => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pointer_to_more_than_the_longest_value_is_lost() {
        let decode = |len: usize| {
            let rest = Pointer { file: 1, offset: 0, len: u32::try_from(len).unwrap(), checksum: 0 };
            let value = Value::Separated { head: vec![0; HEAD_LEN].into(), rest };
            Value::decode(EntryKind::Separated, value.encode().1.to_vec().into())
        };
        assert_eq!(decode(VALUE_LEN_MAX - HEAD_LEN).unwrap().len(), VALUE_LEN_MAX);
        assert!(matches!(decode(VALUE_LEN_MAX - HEAD_LEN + 1), Some(Value::Lost)));
    }
}
