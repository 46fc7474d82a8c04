//! Reads a file of lines, compressed or not, in blocks of whole lines.
//!
//! A thread reads the file, because stdin may block indefinitely.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use dkvs_core::text::{self, BOM, GZIP_MAGIC, START_LEN};
use flate2::read::MultiGzDecoder;
use tokio::sync::mpsc;

use crate::error::Error;
use crate::terminal::check_path;

/// The approximate size of a block. A single line may be longer.
const BLOCK_LEN: usize = 1 << 20;

/// Longest line. The values of a key have up to 64 MiB, and JSON makes text at most twice as long.
const LINE_LEN_MAX: usize = 256 << 20;

/// The minimum growth of a block that needs room for the rest of its last line.
const LINE_REST_LEN: usize = 4 << 10;

/// A backup or an export, opened for reading.
pub struct Input {
    /// The name for messages.
    pub(crate) name: String,
    /// The size in bytes. Only a regular file has one.
    pub(crate) size: Option<u64>,
    /// `None` for stdin.
    pub(crate) file: Option<File>,
}

/// Whole lines of the file.
pub(crate) struct Block {
    pub(crate) lines: Vec<u8>,
    /// The number of the first line, from 1.
    pub(crate) first: u64,
    /// Bytes of the file read so far, before decompression.
    pub(crate) read: u64,
}

impl Input {
    pub fn stdin() -> Self {
        Self { name: "stdin".into(), size: None, file: None }
    }

    pub fn open(path: &Path) -> Result<Self, Error> {
        check_path(path).map_err(Error::Usage)?;
        let name = path.display().to_string();
        let unreadable = |error: io::Error| Error::Usage(format!("cannot read {name}: {error}"));
        let file = File::open(path).map_err(unreadable)?;
        let metadata = file.metadata().map_err(unreadable)?;
        Ok(Self { name, size: metadata.is_file().then_some(metadata.len()), file: Some(file) })
    }

    pub(crate) fn into_reader(self) -> Box<dyn Read + Send> {
        match self.file {
            Some(file) => Box::new(file),
            None => Box::new(io::stdin()),
        }
    }
}

/// A line without its byte order mark and the white space around it.
pub(crate) fn trimmed(line: &[u8]) -> &[u8] {
    line.strip_prefix(BOM.as_bytes()).unwrap_or(line).trim_ascii()
}

/// Reads the file in a thread of its own.
pub(crate) fn read_blocks(reader: impl Read + Send + 'static) -> mpsc::Receiver<io::Result<Block>> {
    let (sender, blocks) = mpsc::channel(1);
    std::thread::spawn(move || {
        let read = Cell::new(0);
        let (mut reader, mut first) = match text_of(Counted { reader, read: &read }) {
            Ok(reader) => (BufReader::with_capacity(BLOCK_LEN, reader), 1),
            Err(error) => return drop(sender.blocking_send(Err(error))),
        };
        loop {
            let block = read_lines(&mut reader).map(|lines| Block { lines, first, read: read.get() });
            let is_last = block.as_ref().map_or(true, |block| block.lines.is_empty());
            first += block.as_ref().map_or(0, Block::count);
            if sender.blocking_send(block).is_err() || is_last {
                return;
            }
        }
    });
    blocks
}

/// Decompresses gzip, and refuses what is not UTF-8. The first bytes decide, because stdin has no file name.
fn text_of<'a>(reader: impl Read + 'a) -> io::Result<impl Read + 'a> {
    let (start, reader) = peek(reader)?;
    let reader: Box<dyn Read + 'a> =
        if start.starts_with(GZIP_MAGIC) { Box::new(MultiGzDecoder::new(reader)) } else { Box::new(reader) };
    let (start, reader) = peek(reader)?;
    text::check_start(&start).map_err(io::Error::other)?;
    Ok(reader)
}

/// The first bytes, and a reader of all bytes.
fn peek(mut reader: impl Read) -> io::Result<(Vec<u8>, impl Read)> {
    let mut start = Vec::new();
    reader.by_ref().take(START_LEN as u64).read_to_end(&mut start)?;
    Ok((start.clone(), io::Cursor::new(start).chain(reader)))
}

/// Counts the bytes that are read, for the progress bar.
struct Counted<'a, R> {
    reader: R,
    read: &'a Cell<u64>,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.reader.read(into).inspect(|&len| self.read.set(self.read.get() + len as u64))
    }
}

/// Reads the buffered bytes, and the rest of their last line.
fn read_lines(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut lines = reader.fill_buf()?.to_vec();
    reader.consume(lines.len());
    if !lines.ends_with(b"\n") {
        // The vector grows by bounded increments, because doubling would allocate twice the limit.
        let mut is_within_line = true;
        while is_within_line && lines.len() <= LINE_LEN_MAX {
            let more = (lines.len() / 2).clamp(LINE_REST_LEN, LINE_LEN_MAX / 8);
            lines.reserve_exact(more);
            is_within_line =
                reader.take(more as u64).read_until(b'\n', &mut lines)? > 0 && !lines.ends_with(b"\n");
        }
        if lines.len() > LINE_LEN_MAX {
            return Err(io::Error::other(format!("a line has more than {LINE_LEN_MAX} bytes")));
        }
    }
    Ok(lines)
}

impl Block {
    fn count(&self) -> u64 {
        self.lines.iter().filter(|&&byte| byte == b'\n').count() as u64
    }
}
