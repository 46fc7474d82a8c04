//! The CRC-32 that follows the bytes it protects, big-endian.

/// The bytes of a CRC.
pub const CRC_LEN: usize = 4;

pub(crate) fn append(bytes: &mut Vec<u8>) {
    let crc = crc32fast::hash(bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
}

/// The bytes before the CRC; `None` if it is missing or wrong.
pub fn verified(bytes: &[u8]) -> Option<&[u8]> {
    let (protected, crc) = bytes.split_last_chunk::<CRC_LEN>()?;
    (*crc == crc32fast::hash(protected).to_be_bytes()).then_some(protected)
}
