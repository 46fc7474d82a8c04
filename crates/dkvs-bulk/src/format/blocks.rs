//! Reads a file of lines, compressed or not, in blocks of whole lines.
//!
//! A thread reads the file, because stdin may block indefinitely. It reads ahead by two blocks, but a [long
//! line](super::long_line) only once the caller has asked for it. So a caller that is busy with a long value
//! holds no second one.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use dkvs::Bytes;
use dkvs_core::text::{self, BOM, GZIP_MAGIC, START_LEN};
use flate2::read::MultiGzDecoder;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::long_line::LongLine;
use crate::error::Error;
use crate::terminal::check_path;

/// The approximate size of a block.
const BLOCK_LEN: usize = 1 << 20;

/// A line is *long* if it goes on for more than this many bytes after the end of a block.
const LINE_REST_LEN_MAX: u64 = 3 << 20;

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
    /// Set if the block is the outline of one [`LongLine`].
    pub(crate) values: Option<Bytes>,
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
    let runtime = Handle::current();
    std::thread::spawn(move || {
        if let Err(error) = send_blocks(reader, &sender, &runtime) {
            let _caller_may_have_left = sender.blocking_send(Err(error));
        }
    });
    blocks
}

/// Ends early once the receiver is dropped.
fn send_blocks(
    reader: impl Read,
    sender: &mpsc::Sender<io::Result<Block>>,
    runtime: &Handle,
) -> io::Result<()> {
    let read = Cell::new(0);
    let mut reader = BufReader::with_capacity(BLOCK_LEN, text_of(Counted { reader, read: &read })?);
    let mut first = 1;
    let mut send = |lines: Vec<u8>, values: Option<Bytes>| {
        let block = Block { lines, values, first, read: read.get() };
        first += block.count();
        sender.blocking_send(Ok(block)).is_ok()
    };
    loop {
        let (lines, long_start) = read_lines(&mut reader)?;
        let is_last = lines.is_empty() && long_start.is_empty();
        if !send(lines, None) || is_last {
            return Ok(());
        }
        // The channel has room again once the caller has taken that block, which may be empty.
        if !long_start.is_empty() && runtime.block_on(sender.reserve()).is_ok() {
            let LongLine { mut outline, values } = LongLine::read(long_start.chain(&mut reader))?;
            outline.push(b'\n');
            send(outline, Some(values));
        }
    }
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

/// Reads the buffered bytes, and the rest of their last line. If that line is long, its start is returned separately.
fn read_lines(reader: &mut impl BufRead) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let mut lines = reader.fill_buf()?.to_vec();
    reader.consume(lines.len());
    let mut whole_len = lines.len();
    if !lines.ends_with(b"\n") {
        let last_start = lines.iter().rposition(|&byte| byte == b'\n').map_or(0, |newline| newline + 1);
        let mut rest = reader.take(LINE_REST_LEN_MAX);
        rest.read_until(b'\n', &mut lines)?;
        whole_len = if rest.limit() == 0 && !lines.ends_with(b"\n") { last_start } else { lines.len() };
    }
    let long_start = lines.split_off(whole_len);
    Ok((lines, long_start))
}

impl Block {
    fn count(&self) -> u64 {
        self.lines.iter().filter(|&&byte| byte == b'\n').count() as u64
    }
}
