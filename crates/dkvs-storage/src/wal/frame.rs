//! A *frame*: the encoding of one commit in the WAL. It is a head followed by a body.
//!
//! ```text
//!   PART    FIELDS
//!   head    u8 BEGIN | u32 length of the body | u64 checksum of the body | u64 checksum of all this
//!   body    for each write: u8 (2 × keyspace + has value) | u16 key length | u32 value length | key | value
//!           u8 END
//! ```
//! Integers are little-endian, and checksums are XXH3.

use std::io::{self, IoSlice};

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::{Batch, Keyspace};

const BEGIN: u8 = 0xd5;
const END: u8 = 0xe5;

/// The offset of the head's own checksum, which covers the bytes before it.
pub(crate) const HEAD_SUM: usize = 1 + 4 + 8;
pub(crate) const HEAD_LEN: usize = HEAD_SUM + 8;

/// Values of this length and more are passed to the kernel without a copy. Shorter ones are cheaper to copy.
const SHARED_LEN_MIN: usize = 2 << 10;

/// A copy of a batch this large would take much memory, so shorter values are then passed without a copy too.
const LARGE_BATCH_LEN: usize = 8 << 20;
const LARGE_BATCH_SHARED_LEN_MIN: usize = 256;

/// The kind of a write, and the lengths of its key and value.
const WRITE_HEAD_LEN: usize = 1 + 2 + 4;

/// Encodes a batch, and returns the frame's pieces. `buffer` gets all bytes but the long values.
pub(crate) fn encode<'a>(batch: &'a Batch, buffer: &'a mut Vec<u8>) -> io::Result<Vec<IoSlice<'a>>> {
    buffer.clear();
    let shared_len_min =
        if batch.byte_len() < LARGE_BATCH_LEN { SHARED_LEN_MIN } else { LARGE_BATCH_SHARED_LEN_MIN };
    // The buffer is reserved at once, because growing it incrementally would take twice the memory of a large commit.
    let shared_len: usize = batch
        .writes()
        .filter_map(|(_, _, value)| Some(value?.len()))
        .filter(|len| *len >= shared_len_min)
        .sum();
    buffer.reserve(HEAD_LEN + batch.len() * WRITE_HEAD_LEN + batch.byte_len() - shared_len + 1);
    buffer.resize(HEAD_LEN, BEGIN);
    // Each long value, and its position in the buffer.
    let mut shared = Vec::new();
    for (keyspace, key, value) in batch.writes() {
        let (kind, value) = value.map_or((0, &[][..]), |value| (1, &value[..]));
        // `Batch::check` has already checked the lengths.
        let key_len = u16::try_from(key.len()).map_err(io::Error::other)?;
        let value_len = u32::try_from(value.len()).map_err(io::Error::other)?;
        buffer.push(keyspace as u8 * 2 + kind);
        buffer.extend_from_slice(&key_len.to_le_bytes());
        buffer.extend_from_slice(&value_len.to_le_bytes());
        buffer.extend_from_slice(key);
        if value.len() < shared_len_min {
            buffer.extend_from_slice(value);
        } else {
            shared.push((buffer.len(), value));
        }
    }
    buffer.push(END);
    let body = pieces(buffer, HEAD_LEN, &shared);
    let body_len =
        u32::try_from(body.iter().map(|piece| piece.len()).sum::<usize>()).map_err(io::Error::other)?;
    let body_sum = if let [whole] = &body[..] {
        xxh3_64(whole)
    } else {
        let mut sum = Xxh3Default::new();
        for piece in &body {
            sum.update(piece);
        }
        sum.digest()
    };
    buffer[1..5].copy_from_slice(&body_len.to_le_bytes());
    buffer[5..HEAD_SUM].copy_from_slice(&body_sum.to_le_bytes());
    let head_sum = xxh3_64(&buffer[..HEAD_SUM]);
    buffer[HEAD_SUM..HEAD_LEN].copy_from_slice(&head_sum.to_le_bytes());
    Ok(pieces(buffer, 0, &shared))
}

/// The buffer from `start` on, with the long values in their places.
fn pieces<'a>(buffer: &'a [u8], mut start: usize, shared: &[(usize, &'a [u8])]) -> Vec<IoSlice<'a>> {
    let mut pieces = Vec::with_capacity(2 * shared.len() + 1);
    for &(at, value) in shared {
        pieces.extend([IoSlice::new(&buffer[start..at]), IoSlice::new(value)]);
        start = at;
    }
    pieces.push(IoSlice::new(&buffer[start..]));
    pieces
}

/// The batches from byte `at` up to the first frame that is not whole, and the end of the last one.
pub fn decode_all(bytes: &Bytes, mut at: usize) -> (Vec<Batch>, usize) {
    let mut batches = Vec::new();
    while let Some((batch, end)) = decode(bytes, at) {
        batches.push(batch);
        at = end;
    }
    (batches, at)
}

/// The batch in the frame at byte `at`, and the frame's end. `None` unless the frame is whole.
pub fn decode(bytes: &Bytes, at: usize) -> Option<(Batch, usize)> {
    let mut head = bytes.get(at..)?.get(..HEAD_LEN)?;
    if head[0] != BEGIN || xxh3_64(&head[..HEAD_SUM]).to_le_bytes() != head[HEAD_SUM..] {
        return None;
    }
    let _begin = head.get_u8();
    let body_len = head.get_u32_le();
    let body_sum = head.get_u64_le();
    let end = (at + HEAD_LEN).checked_add(usize::try_from(body_len).ok()?)?;
    let body = bytes.get(at + HEAD_LEN..end).filter(|body| xxh3_64(body) == body_sum)?;
    Some((decode_body(bytes.slice_ref(body))?, end))
}

fn decode_body(mut body: Bytes) -> Option<Batch> {
    let mut batch = Batch::new();
    while body.len() > 1 {
        let kind = body.try_get_u8().ok()?;
        let key_len = usize::from(body.try_get_u16_le().ok()?);
        let value_len = usize::try_from(body.try_get_u32_le().ok()?).ok()?;
        if body.len() < key_len.checked_add(value_len)? {
            return None;
        }
        let keyspace = *Keyspace::ALL.get(usize::from(kind / 2))?;
        let key = body.split_to(key_len);
        let value = body.split_to(value_len);
        if kind % 2 == 1 {
            batch.put(keyspace, key, value);
        } else {
            batch.delete(keyspace, key);
        }
    }
    if body[..] != [END] {
        return None;
    }
    Some(batch)
}
