//! The record format. It is the same on disk and on the wire, and equal records have equal bytes.
//!
//! ```text
//!   u8   layout version: 1, or 2 if the record has parts
//!   u16  entries of the version vector
//!   u16  siblings
//!   per entry, by actor:    u64 incarnation  u32 epoch  u64 counter
//!   per sibling, by dot:    u64 incarnation  u32 epoch  u64 counter
//!                           u64 client  u64 sequence  u64 hlc
//!                           u8  flags: 1 tombstone, 2 expires
//!                           u64 expiry in ms since 1970      only with flag 2
//!                           u32 length, then the value       only without flag 1
//!   u16  parts, then each part by dot                         only in layout 2; see `part.rs`
//!   u32  CRC-32 of everything before it
//! ```
//! *Parts* hold a counter, set or hash that merges. Integers are big-endian. There is exactly one encoding of a record:
//! a decoder refuses any other order.

use bytes::Bytes;
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::record::{Body, OpId, Record, Sibling, Write};
use dkvs_core::causal::version::VersionVector;
use dkvs_core::limits::{SIBLINGS_LEN_MAX, VERSION_VECTOR_LEN_MAX};

use crate::dot::read_dot;
pub use crate::dot::{DOT_LEN, first_dot, write_dot};
use crate::part;
use crate::read::Reader;

const PLAIN_LAYOUT: u8 = 1;
const PARTS_LAYOUT: u8 = 2;
const FLAG_TOMBSTONE: u8 = 1;
const FLAG_EXPIRES: u8 = 2;

/// The bytes of a checksum: a CRC-32, big-endian, which follows the bytes that it protects.
pub const CRC_LEN: usize = 4;

/// Why a record could not be decoded. On disk this means corruption, to be repaired from another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The bytes are not those that were written.
    #[error("record checksum mismatch")]
    Checksum,
    /// Written by a later release.
    #[error("record layout version {0} is unknown, this release knows up to {PARTS_LAYOUT}")]
    Version(u8),
    /// The checksum holds, but the structure does not.
    #[error("malformed record")]
    Malformed,
}

/// Appends the record's bytes.
///
/// # Panics
/// When the record exceeds the limits of the format; see [`Record::fits`].
pub fn encode(record: &Record, into: &mut Vec<u8>) {
    let start = into.len();
    let count = |len: usize| u16::try_from(len).expect("a record within its limits").to_be_bytes();
    into.push(if record.parts().is_empty() { PLAIN_LAYOUT } else { PARTS_LAYOUT });
    into.extend_from_slice(&count(record.vv().len()));
    into.extend_from_slice(&count(record.siblings().len()));
    for dot in record.vv().iter() {
        write_dot(dot, into);
    }
    for sibling in record.siblings() {
        write_sibling(sibling, into);
    }
    if !record.parts().is_empty() {
        into.extend_from_slice(&count(record.parts().len()));
        for one in record.parts() {
            part::write(one, into);
        }
    }
    seal(into, start);
}

/// The record's bytes.
#[must_use]
pub fn to_vec(record: &Record) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(encoded_len(record));
    encode(record, &mut bytes);
    bytes
}

/// An upper bound on the bytes that [`encode`] appends.
#[must_use]
pub fn encoded_len(record: &Record) -> usize {
    const HEAD_AND_CRC: usize = 9;
    const SIBLING_HEAD_MAX: usize = 57;
    HEAD_AND_CRC
        + record.vv().len() * DOT_LEN
        + record.siblings().len() * SIBLING_HEAD_MAX
        + record.parts().len() * part::OVERHEAD_MAX
        + record.value_len()
}

/// Whether any sibling has an expiry, without a full decode. Always true for a record with parts, which may have one.
/// `bytes` must be a valid record.
#[must_use]
pub fn has_expiry(bytes: &[u8]) -> bool {
    let mut reader = Reader(bytes);
    // The closure returns `None` as soon as it meets parts or an expiry.
    let mut skip_siblings = || {
        reader.u8().filter(|layout| *layout == PLAIN_LAYOUT)?;
        let entries = reader.u16()?;
        let siblings = reader.u16()?;
        reader.bytes(usize::from(entries) * DOT_LEN)?;
        for _ in 0..siblings {
            reader.bytes(DOT_LEN + 3 * size_of::<u64>())?;
            let flags = reader.u8()?;
            if flags & FLAG_EXPIRES != 0 {
                return None;
            }
            if flags & FLAG_TOMBSTONE == 0 {
                let len = reader.u32()?;
                reader.bytes(usize::try_from(len).ok()?)?;
            }
        }
        Some(())
    };
    skip_siblings().is_none()
}

/// Encodes the same record with an empty value, given only a prefix of its bytes. `None` unless the record has exactly
/// one sibling, and `start` reaches its value. `start` is not checked for corruption.
#[must_use]
pub fn without_value(start: &[u8]) -> Option<Vec<u8>> {
    let mut reader = Reader(start);
    let (PLAIN_LAYOUT, entries, 1) = (reader.u8()?, reader.u16()?, reader.u16()?) else { return None };
    reader.bytes(usize::from(entries) * DOT_LEN + DOT_LEN + 3 * size_of::<u64>())?;
    match reader.u8()? {
        0 => {}
        FLAG_EXPIRES => _ = reader.u64()?,
        _ => return None,
    }
    let mut bytes = [&start[..start.len() - reader.0.len()], &0_u32.to_be_bytes()].concat();
    seal(&mut bytes, 0);
    Some(bytes)
}

fn write_sibling(sibling: &Sibling, into: &mut Vec<u8>) {
    let write = &sibling.write;
    write_dot(sibling.dot, into);
    for field in [write.op.client, write.op.sequence, write.hlc.bits()] {
        into.extend_from_slice(&field.to_be_bytes());
    }
    let tombstone = if write.body == Body::Tombstone { FLAG_TOMBSTONE } else { 0 };
    into.push(tombstone | if write.expires.is_some() { FLAG_EXPIRES } else { 0 });
    if let Some(expires) = write.expires {
        into.extend_from_slice(&expires.to_be_bytes());
    }
    if let Some(value) = write.body.value() {
        let len = u32::try_from(value.len()).expect("a value within its limit");
        into.extend_from_slice(&len.to_be_bytes());
        into.extend_from_slice(value);
    }
}

/// Reads a record that takes up all of `bytes`. Its values share `bytes`.
///
/// # Errors
/// [`RecordError`] for anything that [`encode`] does not write.
pub fn decode(bytes: &Bytes) -> Result<Record, RecordError> {
    checked(bytes)?;
    decode_trusted(bytes)
}

/// Like [`decode`], but without the checksum, for bytes that have stayed in memory since they were verified or encoded.
///
/// # Errors
/// The errors of [`decode`], except for a wrong checksum.
pub fn decode_trusted(bytes: &Bytes) -> Result<Record, RecordError> {
    let (body, _) = bytes.split_last_chunk::<CRC_LEN>().ok_or(RecordError::Malformed)?;
    let mut reader = Reader(body);
    match reader.u8().ok_or(RecordError::Malformed)? {
        layout @ (PLAIN_LAYOUT | PARTS_LAYOUT) => {
            read_record(&mut reader, layout, bytes).ok_or(RecordError::Malformed)
        }
        other => Err(RecordError::Version(other)),
    }
}

/// Appends the checksum of the bytes from `start` on.
pub fn seal(bytes: &mut Vec<u8>, start: usize) {
    let crc = crc32fast::hash(&bytes[start..]);
    bytes.extend_from_slice(&crc.to_be_bytes());
}

/// Verifies the checksum at the end of `bytes`, and returns the bytes before it.
///
/// # Errors
/// When the checksum is missing or wrong.
pub fn checked(bytes: &[u8]) -> Result<&[u8], RecordError> {
    let (bytes, crc) = bytes.split_last_chunk().ok_or(RecordError::Malformed)?;
    if *crc == crc32fast::hash(bytes).to_be_bytes() { Ok(bytes) } else { Err(RecordError::Checksum) }
}

fn read_record(reader: &mut Reader<'_>, layout: u8, owner: &Bytes) -> Option<Record> {
    let entries = usize::from(reader.u16()?);
    let siblings = usize::from(reader.u16()?);
    if entries > VERSION_VECTOR_LEN_MAX || siblings > SIBLINGS_LEN_MAX {
        return None;
    }
    let mut record = Record::knowing(read_vector(reader, entries)?);
    for _ in 0..siblings {
        if !record.push(read_sibling(reader, owner)?) {
            return None;
        }
    }
    if layout == PARTS_LAYOUT {
        part::read_all(reader, owner, &mut record)?;
    }
    if !reader.0.is_empty() {
        return None;
    }
    Some(record)
}

/// Reads `entries` dots in ascending order of their actors.
pub(crate) fn read_vector(reader: &mut Reader<'_>, entries: usize) -> Option<VersionVector> {
    let mut vv = VersionVector::new();
    let mut before = None;
    for _ in 0..entries {
        let dot = read_dot(reader)?;
        if before >= Some(dot.actor) {
            return None;
        }
        before = Some(dot.actor);
        vv.add(dot);
    }
    if vv.len() != entries {
        return None;
    }
    Some(vv)
}

fn read_sibling(reader: &mut Reader<'_>, owner: &Bytes) -> Option<Sibling> {
    let dot = read_dot(reader)?;
    let op = OpId { client: reader.u64()?, sequence: reader.u64()? };
    let hlc = Hlc::from_bits(reader.u64()?);
    let flags = reader.u8()?;
    if flags & !(FLAG_TOMBSTONE | FLAG_EXPIRES) != 0 {
        return None;
    }
    let expires = if flags & FLAG_EXPIRES == 0 { None } else { Some(reader.u64()?) };
    let body = if flags & FLAG_TOMBSTONE == 0 {
        let len = usize::try_from(reader.u32()?).ok()?;
        Body::Value(owner.slice_ref(reader.bytes(len)?))
    } else {
        Body::Tombstone
    };
    Some(Sibling { dot, write: Write { op, hlc, expires, body } })
}
