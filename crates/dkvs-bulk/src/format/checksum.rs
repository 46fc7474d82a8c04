//! The bytes of a backup: an export in gzip, and a checksum of the compressed bytes.
//!
//! ```text
//!   gzip member   comment "dkvs backup"            the lines of the export
//!   gzip member   comment "dkvs crc32 1a2b3c4d"    empty: the trailer, with the CRC of all bytes before it
//! ```
//!
//! The checksum of gzip covers neither its header nor its padding bits. The trailer covers those too, and every reader
//! of gzip skips it. A file counts as a backup if it has either comment, so one changed byte cannot make it pass for a
//! compressed export, which has no trailer.

use std::io::{self, BufWriter, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::write::GzEncoder;
use flate2::{Compression, Crc, GzBuilder};

/// The comment of the first member.
const MARK: &[u8] = b"dkvs backup";

/// The bytes of a gzip header before its comment.
const HEADER_LEN: usize = 10;

/// The trailer before its checksum: a header that announces a comment, and the start of that comment.
const TRAILER_START: &[u8] = b"\x1f\x8b\x08\x10\0\0\0\0\0\xffdkvs crc32 ";

/// The trailer after its checksum: the end of the comment, an empty block, and the CRC and length of no data.
const TRAILER_END: &[u8] = b"\0\x03\0\0\0\0\0\0\0\0\0";

const TRAILER_LEN: usize = TRAILER_START.len() + 8 + TRAILER_END.len();

/// Lines are compressed in pieces of this size, because each call of the encoder has a fixed cost.
const PIECE_LEN: usize = 64 << 10;

const IN_MEMORY: &str = "a Vec takes any bytes";

/// Turns lines into the bytes of a backup.
pub(crate) struct BackupWriter {
    encoder: BufWriter<GzEncoder<Vec<u8>>>,
    crc: Crc,
}

/// Passes a file's bytes on. At the end of a backup it fails unless the trailer fits.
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
        let encoder = GzBuilder::new().comment(MARK).write(Vec::new(), Compression::fast());
        Self { encoder: BufWriter::with_capacity(PIECE_LEN, encoder), crc: Crc::new() }
    }

    /// Takes a line, and returns the next bytes of the file. Mostly there are none.
    pub(crate) fn pack(&mut self, line: &[u8]) -> Vec<u8> {
        self.encoder.write_all(line).expect(IN_MEMORY);
        let packed = std::mem::take(self.encoder.get_mut().get_mut());
        self.crc.update(&packed);
        packed
    }

    /// The last bytes of the file.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        let encoder = self.encoder.into_inner().map_err(io::Error::from);
        let mut packed = encoder.and_then(GzEncoder::finish).expect(IN_MEMORY);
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
