//! The encoding of a record's [parts](dkvs_core::causal::part), which hold a CRDT. Each part begins with its dot and a
//! tag. A *head* has the type and the expiry, and is *marked* once it has long expired. An *element* is a member, a
//! field, or a counter's start value. A *share* is the sum of one actor's increments to an element.
//!
//! ```text
//!   TAG           PART      FIELDS
//!   tag 0, 1, 2   head      u8 kind  u64 created  u64 written  u64 expiry set
//!                           u64 expiry in ms since 1970               only with tag 1, or 2 if it is marked
//!   tag 3, 4      element   u8 kind  u64 created, of its head  u64 written  u64 position  u32 length, then the name
//!                           u32 length, then the value                only with tag 4
//!   tag 5         share     the dot of its element  i128 total
//! ```

use bytes::{BufMut, Bytes};
use dkvs_core::causal::hlc::Hlc;
use dkvs_core::causal::part::{CrdtHeader, Element, HeadId, Part, PartBody, Share};
use dkvs_core::causal::record::Record;
use dkvs_core::register::Kind;

use crate::dot::{read_dot, write_dot};
use crate::read::Reader;

/// The most bytes that a part takes beside its name and value, including the count that precedes the first part.
pub(crate) const OVERHEAD_MAX: usize = 59;

const LASTING_HEAD: u8 = 0;
const EXPIRING_HEAD: u8 = 1;
const MARKED_HEAD: u8 = 2;
/// An element without a value: an increment has created it, so it starts at zero.
const ZERO_ELEMENT: u8 = 3;
const ELEMENT: u8 = 4;
const SHARE: u8 = 5;

pub(crate) fn write(part: &Part, into: &mut Vec<u8>) {
    write_dot(part.dot, into);
    match &part.body {
        PartBody::Head(head) => {
            into.push(match head.expires {
                None => LASTING_HEAD,
                Some(_) if head.is_marked => MARKED_HEAD,
                Some(_) => EXPIRING_HEAD,
            });
            write_id(head.id, into);
            into.put_u64(head.written.bits());
            into.put_u64(head.expiry_set.bits());
            if let Some(expires) = head.expires {
                into.put_u64(expires);
            }
        }
        PartBody::Element(element) => {
            into.push(if element.value.is_some() { ELEMENT } else { ZERO_ELEMENT });
            write_id(element.head, into);
            into.put_u64(element.written.bits());
            into.put_u64(element.position);
            write_bytes(&element.name, into);
            if let Some(value) = &element.value {
                write_bytes(value, into);
            }
        }
        PartBody::Share(share) => {
            into.push(SHARE);
            write_dot(share.element, into);
            into.put_i128(share.total);
        }
    }
}

/// Reads a count, and adds that many parts to the record. Their names and values are slices of `owner`.
pub(crate) fn read_all(reader: &mut Reader<'_>, owner: &Bytes, record: &mut Record) -> Option<()> {
    let count = reader.u16().filter(|count| *count > 0)?;
    for _ in 0..count {
        if !record.push_part(read(reader, owner)?) {
            return None;
        }
    }
    Some(())
}

fn read(reader: &mut Reader<'_>, owner: &Bytes) -> Option<Part> {
    let dot = read_dot(reader).filter(|dot| !dot.actor.is_initial())?;
    let body = match reader.u8()? {
        tag @ (LASTING_HEAD | EXPIRING_HEAD | MARKED_HEAD) => PartBody::Head(CrdtHeader {
            id: read_id(reader)?,
            written: Hlc::from_bits(reader.u64()?),
            expiry_set: Hlc::from_bits(reader.u64()?),
            expires: if tag == LASTING_HEAD { None } else { Some(reader.u64()?) },
            is_marked: tag == MARKED_HEAD,
        }),
        tag @ (ZERO_ELEMENT | ELEMENT) => PartBody::Element(Element {
            head: read_id(reader)?,
            written: Hlc::from_bits(reader.u64()?),
            position: reader.u64()?,
            name: read_bytes(reader, owner)?,
            value: if tag == ELEMENT { Some(read_bytes(reader, owner)?) } else { None },
        }),
        SHARE => {
            PartBody::Share(Share { element: read_dot(reader)?, total: i128::from_be_bytes(reader.array()?) })
        }
        _ => return None,
    };
    Some(Part { dot, body })
}

fn write_id(id: HeadId, into: &mut Vec<u8>) {
    into.push(id.kind.0);
    into.put_u64(id.created.bits());
}

fn read_id(reader: &mut Reader<'_>) -> Option<HeadId> {
    let id = HeadId { kind: Kind(reader.u8()?), created: Hlc::from_bits(reader.u64()?) };
    if !matches!(id.kind, Kind::STRING | Kind::HASH | Kind::SET | Kind::SORTED_SET) {
        return None; // No other type merges.
    }
    Some(id)
}

fn write_bytes(bytes: &[u8], into: &mut Vec<u8>) {
    into.put_u32(u32::try_from(bytes.len()).expect("an element within its limit"));
    into.extend_from_slice(bytes);
}

fn read_bytes(reader: &mut Reader<'_>, owner: &Bytes) -> Option<Bytes> {
    let len = usize::try_from(reader.u32()?).ok()?;
    Some(owner.slice_ref(reader.bytes(len)?))
}
