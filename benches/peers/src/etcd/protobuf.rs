//! As much of the Protocol Buffers wire format as a few calls of etcd need.

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const BYTES: u64 = 2;
const FIXED_32: u64 = 5;

/// Encodes fields of the type `bytes`, each with its number.
pub(super) fn message(fields: &[(u64, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for &(number, bytes) in fields {
        put_varint(&mut message, number << 3 | BYTES);
        put_varint(&mut message, bytes.len() as u64);
        message.extend_from_slice(bytes);
    }
    message
}

/// Encodes one integer. Fields may follow each other in any order.
pub(super) fn integer_field(number: u64, value: u64) -> Vec<u8> {
    let mut field = Vec::new();
    put_varint(&mut field, number << 3 | VARINT);
    put_varint(&mut field, value);
    field
}

/// The first field with this number, if it is a string or a message.
pub(super) fn bytes(message: &[u8], number: u64) -> Option<&[u8]> {
    repeated(message, number).next()
}

/// All such fields.
pub(super) fn repeated(mut message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || find(&mut message, number << 3 | BYTES))
}

/// The first field with this number, if it is an integer. An integer of zero is not encoded, and so not found.
pub(super) fn integer(mut message: &[u8], number: u64) -> Option<u64> {
    take_varint(&mut find(&mut message, number << 3 | VARINT)?)
}

/// Takes the fields up to the first with this tag, and returns its payload.
fn find<'a>(rest: &mut &'a [u8], tag: u64) -> Option<&'a [u8]> {
    loop {
        let found = take_varint(rest)?;
        let len = match found & 7 {
            VARINT => rest.iter().position(|&byte| byte < 0x80)? + 1,
            FIXED_64 => 8,
            BYTES => usize::try_from(take_varint(rest)?).ok()?,
            FIXED_32 => 4,
            _ => return None,
        };
        let payload = rest.split_off(..len)?;
        if found == tag {
            return Some(payload);
        }
    }
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.push(value.to_le_bytes()[0]);
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_its_tag_its_length_and_its_bytes() {
        assert_eq!(message(&[(1, b"k"), (2, b"vw")]), b"\x0a\x01k\x12\x02vw");
        assert_eq!(message(&[(1, &[0; 300])])[..3], [0x0a, 0xac, 0x02]);
    }

    #[test]
    fn a_field_is_found_behind_fields_of_all_types() {
        let mut encoded = b"\x09........\x15....\x1a\x02ab\x20".to_vec();
        put_varint(&mut encoded, u64::MAX);
        encoded.extend(message(&[(5, b"value")]));
        assert_eq!(integer(&encoded, 4), Some(u64::MAX));
        assert_eq!(bytes(&encoded, 5), Some(&b"value"[..]));
        assert_eq!((bytes(&encoded, 4), bytes(&encoded, 6)), (None, None));
    }

    #[test]
    fn a_broken_message_has_no_fields() {
        let encoded = message(&[(1, &[7; 200])]);
        assert!((0..encoded.len()).all(|len| bytes(&encoded[..len], 1).is_none()));
        assert_eq!(integer(&[0xff; 20], 1), None);
    }
}
