//! The bytes of a backup: an export in gzip, and a checksum of the compressed bytes.
//!
//! ```text
//!   gzip member   comment "dkvs backup"            the lines of the export
//!   gzip member   comment "dkvs crc32 1a2b3c4d"    empty: the trailer, with the CRC of all bytes before it
//! ```
//!
//! The checksum of gzip covers neither its header nor its padding bits. The trailer covers those too, and every gzip
//! reader skips it. A file is treated as a backup if it has either comment, so one changed byte cannot make it pass for
//! a compressed export, which has no trailer.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::Crc;

use super::deflate::Deflater;

/// The comment of the first member.
const MARK: &[u8] = b"dkvs backup";

/// A gzip header that announces a comment.
const HEADER: &[u8] = b"\x1f\x8b\x08\x10\0\0\0\0\x04\xff";
const HEADER_LEN: usize = HEADER.len();

/// The trailer before its checksum: a header that announces a comment, and the start of that comment.
const TRAILER_START: &[u8] = b"\x1f\x8b\x08\x10\0\0\0\0\0\xffdkvs crc32 ";

/// The trailer after its checksum: the end of the comment, an empty block, and the CRC and length of no data.
const TRAILER_END: &[u8] = b"\0\x03\0\0\0\0\0\0\0\0\0";

const TRAILER_LEN: usize = TRAILER_START.len() + 8 + TRAILER_END.len();

/// Turns lines into the bytes of a backup.
pub(crate) struct BackupWriter {
    /// The header of the first member, until it has been returned.
    header: Vec<u8>,
    deflater: Deflater,
    crc: Crc,
}

/// A reader that verifies the checksum. At the end of a backup it fails unless the trailer matches.
pub(super) struct Checked<R> {
    reader: R,
    head: Vec<u8>,
    /// The last bytes, which may be the trailer. `crc` covers all before them.
    tail: Vec<u8>,
    crc: Crc,
    has_checksum: Arc<AtomicBool>,
}

impl BackupWriter {
    pub(crate) fn new() -> Self {
        Self { header: [HEADER, MARK, b"\0"].concat(), deflater: Deflater::new(), crc: Crc::new() }
    }

    /// Compresses lines, and returns the next bytes of the file. Most calls return none.
    pub(crate) fn pack(&mut self, lines: &[u8]) -> Vec<u8> {
        let mut packed = std::mem::take(&mut self.header);
        packed.append(&mut self.deflater.push(lines));
        self.crc.update(&packed);
        packed
    }

    /// The last bytes of the file.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        let mut packed = self.header;
        packed.append(&mut self.deflater.finish());
        self.crc.update(&packed);
        packed.extend(trailer(&self.crc));
        packed
    }
}

impl<R> Checked<R> {
    /// Sets `has_checksum` once the file has ended with the right trailer.
    pub(super) fn new(reader: R, has_checksum: Arc<AtomicBool>) -> Self {
        Self { reader, head: Vec::new(), tail: Vec::new(), crc: Crc::new(), has_checksum }
    }

    /// Fails if the trailer has the wrong checksum, or if the file begins like a backup and has no trailer. A file with
    /// neither comment is an export, and passes.
    fn check(&self) -> io::Result<()> {
        if self.tail == trailer(&self.crc) {
            self.has_checksum.store(true, Ordering::Release);
        } else if self.tail.starts_with(TRAILER_START) {
            return Err(io::ErrorKind::InvalidInput.into());
        } else if self.head.get(HEADER_LEN..) == Some(MARK) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}

/// The errors have the kinds that the gzip decoder gives to corrupt and to truncated data.
impl<R: Read> Read for Checked<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.reader.read(into)?;
        if len == 0 && !into.is_empty() {
            self.check()?;
        }
        let missing = HEADER_LEN + MARK.len() - self.head.len();
        self.head.extend(&into[..len.min(missing)]);
        self.tail.extend(&into[..len]);
        let covered = self.tail.len().saturating_sub(TRAILER_LEN);
        self.crc.update(&self.tail[..covered]);
        self.tail.drain(..covered);
        Ok(len)
    }
}

fn trailer(crc: &Crc) -> Vec<u8> {
    [TRAILER_START, format!("{:08x}", crc.sum()).as_bytes(), TRAILER_END].concat()
}

#[cfg(test)]
mod tests {
    use flate2::read::MultiGzDecoder;

    use super::*;

    const TEXT: &[u8] = b"a line, a line, and the same line\n";

    fn backup() -> Vec<u8> {
        let mut packer = BackupWriter::new();
        [packer.pack(TEXT), packer.finish()].concat()
    }

    fn check(file: &[u8]) -> io::Result<bool> {
        let has_checksum = Arc::new(AtomicBool::new(false));
        io::copy(&mut Checked::new(file, has_checksum.clone()), &mut io::sink())?;
        Ok(has_checksum.load(Ordering::Acquire))
    }

    #[test]
    fn a_backup_is_gzip() {
        let mut text = Vec::new();
        MultiGzDecoder::new(&backup()[..]).read_to_end(&mut text).unwrap();
        assert_eq!(text, TEXT);
        assert!(check(&backup()).unwrap());
        assert!(!check(TEXT).unwrap(), "an export has no trailer");
    }

    #[test]
    fn the_pieces_of_a_long_backup_are_one_member_in_their_order() {
        let lines =
            Vec::from_iter((0..400_000).map(|number| format!("line {number} of many, to fill pieces\n")));
        let mut packer = BackupWriter::new();
        let mut file = Vec::from_iter(lines.iter().flat_map(|line| packer.pack(line.as_bytes())));
        file.extend(packer.finish());
        let mut text = String::new();
        flate2::read::GzDecoder::new(&file[..]).read_to_string(&mut text).unwrap();
        assert!(text == lines.concat() && check(&file).unwrap());
    }

    #[test]
    fn every_changed_bit_and_every_cut_is_found() {
        let whole = backup();
        for bit in 0..whole.len() * 8 {
            let mut file = whole.clone();
            file[bit / 8] ^= 1 << (bit % 8);
            assert!(check(&file).is_err(), "bit {bit}");
        }
        // The decoder refuses a shorter file, which ends within its header.
        for len in HEADER_LEN + MARK.len()..whole.len() {
            assert!(check(&whole[..len]).is_err(), "{len} bytes");
        }
    }
}
