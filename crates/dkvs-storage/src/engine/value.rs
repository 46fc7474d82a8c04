//! A value as a tree holds it: the value itself, or its head and a pointer to the rest.
//!
//! ```text
//!   u8 0 | value
//!   u8 1 | u64 blob file | u64 offset | u32 length | u64 checksum | the value's first HEAD_LEN bytes
//! ```

use bytes::{Buf, BufMut, Bytes};

use crate::{HEAD_LEN, Head};

/// Values of this length and more go to blob files. Of a shorter one, head and pointer would be a third.
pub(crate) const BLOB_LEN_MIN: usize = 4 * HEAD_LEN;

const INLINE: u8 = 0;
const SEPARATED: u8 = 1;

/// Where the rest of a long value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pointer {
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) len: u32,
    pub(crate) checksum: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Value {
    /// The whole value, unless there is a rest.
    pub(crate) head: Bytes,
    pub(crate) rest: Option<Pointer>,
}

impl Value {
    pub(crate) fn inline(value: Bytes) -> Self {
        Self { head: value, rest: None }
    }

    /// The length of the whole value.
    pub(crate) fn len(&self) -> usize {
        self.head.len() + self.rest.map_or(0, |rest| rest.len as usize)
    }

    /// The bytes of the value that stay in the tree.
    pub(crate) fn head_len(&self) -> usize {
        if self.len() < BLOB_LEN_MIN { self.head.len() } else { HEAD_LEN.min(self.head.len()) }
    }

    pub(crate) fn to_head(&self) -> Head {
        Head { bytes: Bytes::copy_from_slice(&self.head[..self.head_len()]), len: self.len() }
    }

    pub(crate) fn encoded_len(&self) -> usize {
        1 + self.rest.map_or(0, |_| 8 + 8 + 4 + 8) + self.head.len()
    }

    /// Replaces the contents of `bytes`.
    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.put_u8(if self.rest.is_some() { SEPARATED } else { INLINE });
        if let Some(Pointer { file, offset, len, checksum }) = self.rest {
            bytes.put_u64_le(file);
            bytes.put_u64_le(offset);
            bytes.put_u32_le(len);
            bytes.put_u64_le(checksum);
        }
        bytes.put_slice(&self.head);
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = match bytes.try_get_u8().ok()? {
            INLINE => None,
            SEPARATED => Some(Pointer {
                file: bytes.try_get_u64_le().ok()?,
                offset: bytes.try_get_u64_le().ok()?,
                len: bytes.try_get_u32_le().ok()?,
                checksum: bytes.try_get_u64_le().ok()?,
            }),
            _ => return None,
        };
        Some(Self { head: Bytes::copy_from_slice(bytes), rest })
    }
}
