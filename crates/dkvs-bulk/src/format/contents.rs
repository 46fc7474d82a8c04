//! Reads the keys of a backup or an export, and fails unless the file is whole.
//!
//! A restore deletes what the file lacks. So the end of the keys is reported only after the last line and all checksums
//! have been verified.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkvs::Bytes;
use tokio::sync::mpsc;

use super::blocks::{Block, Input, read_blocks, trimmed};
use super::checksum::Checked;
use super::header::Header;
use super::line::{Holds, Line};
use super::parts::Joiner;
use super::section::{Cursor, Section};
use crate::error::{Error, InputError};
use crate::large::Keep;
use crate::terminal::one_line;

const OTHER_COPY: &str = "Use another copy, or an older backup";

/// The name of a quorum key, an item or a register. Names sort in the order of exports and listings.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    cursor: Cursor,
    pub(crate) key: Bytes,
}

/// A file that is being read.
pub(crate) struct Contents {
    file: String,
    blocks: mpsc::Receiver<io::Result<Block>>,
    block: Block,
    /// Where the next line begins in `block`.
    offset: usize,
    /// The number of the last line that was read.
    pub(crate) line_number: u64,
    joiner: Joiner,
    header: Option<Header>,
    has_ended: bool,
    /// The first error in a line. The rest of the file is still read, because a wrong checksum would explain it better.
    mistake: Option<String>,
    has_checksum: Arc<AtomicBool>,
}

impl Name {
    pub(crate) fn new(section: Section, key: Bytes) -> Self {
        Self { cursor: Cursor { section, partition: section.partition_of(&key) }, key }
    }

    pub(crate) fn section(&self) -> Section {
        self.cursor.section
    }

    /// Whether this name may follow `other` in a file. The keys of a bundle may have any order.
    pub(crate) fn may_follow(&self, other: &Self) -> bool {
        self > other || (self.section().is_bundle() && self.section() == other.section())
    }

    pub(crate) fn db(&self) -> Option<u8> {
        self.section().db()
    }
}

impl Contents {
    pub(crate) fn new(input: Input, keep: Keep) -> Self {
        let has_checksum = Arc::new(AtomicBool::new(false));
        Self {
            file: input.name.clone(),
            blocks: read_blocks(Checked::new(input.into_reader(), has_checksum.clone())),
            block: Block { lines: Vec::new(), values: None, first: 1, read: 0 },
            offset: 0,
            line_number: 0,
            joiner: Joiner::new(keep),
            header: None,
            has_ended: false,
            mistake: None,
            has_checksum,
        }
    }

    /// The next key, or `None` at the end of a whole file. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<(Name, Holds)>, Error> {
        loop {
            while self.offset < self.block.lines.len() && self.mistake.is_none() {
                match self.read_line() {
                    Ok(None) => {}
                    Ok(key) => return Ok(key),
                    Err(error) => self.reject(error)?,
                }
            }
            // The next block is usually ready. Without a yield, requests would stall and Ctrl-C would go unnoticed.
            tokio::task::yield_now().await;
            match self.blocks.recv().await {
                Some(Ok(block)) => {
                    self.block = block;
                    self.offset = 0;
                }
                Some(Err(error)) => return Err(self.unreadable(&error)),
                None => return self.check_end().map(|()| None),
            }
        }
    }

    /// Records an error in the line last read. If the line is invalid, the next read fails.
    pub(crate) fn reject(&mut self, error: InputError) -> Result<(), Error> {
        match error {
            InputError::Invalid(reason) => {
                self.mistake = Some(format!("line {}: {}", self.line_number, one_line(&reason)));
            }
            InputError::Spool(error) => return Err(Error::Spool(error)),
        }
        Ok(())
    }

    /// The first line, once a key or the end has been read.
    pub(crate) fn header(&self) -> Header {
        self.header.clone().unwrap_or_default()
    }

    /// Bytes of the file that were read so far.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.block.read
    }

    /// Whether the file has ended with the right trailer.
    pub(crate) fn has_checksum(&self) -> bool {
        self.has_checksum.load(Ordering::Acquire)
    }

    pub(crate) fn bad(&self, reason: &str) -> Error {
        Error::BadFile(format!("{}: {reason}", self.file))
    }

    fn read_line(&mut self) -> Result<Option<(Name, Holds)>, InputError> {
        let rest = &self.block.lines[self.offset..];
        let line = rest.split_inclusive(|&byte| byte == b'\n').next().unwrap_or(rest);
        self.offset += line.len();
        self.line_number += 1;
        let line = trimmed(line);
        if line.is_empty() {
            return Ok(None);
        }
        // `None` means a line of a long collection other than its last, or a line that announces a newer format. Both
        // are valid only between the first and the last line.
        let line = self.joiner.read(line, self.block.values.take())?;
        match (line, self.header.is_some(), self.has_ended) {
            (Some(Line::Start(header)), false, _) => self.header = Some(header),
            (Some(Line::End), true, false) => self.has_ended = true,
            (None, true, false) => {}
            (Some(Line::Key { key, holds }), true, false) => {
                return Ok(Some((Name::new(holds.section(&key), key), holds)));
            }
            (Some(Line::Key { .. } | Line::End) | None, false, _) => {
                return Err(InputError::Invalid(
                    "the first line of a backup or an export is missing, so nothing tells that the file is \
                            whole. 'import' takes such files"
                        .into(),
                ));
            }
            (Some(Line::Start(_)), true, _) | (Some(Line::Key { .. } | Line::End) | None, true, true) => {
                return Err(InputError::Invalid(
                    "the file has more than one export. Split it before this line".into(),
                ));
            }
        }
        Ok(None)
    }

    fn check_end(&self) -> Result<(), Error> {
        Err(self.bad(&match (&self.mistake, &self.header, self.has_ended) {
            (None, Some(_), true) => return Ok(()),
            (Some(mistake), ..) => mistake.clone(),
            (None, None, _) => "it is empty: the command that wrote it may have failed".into(),
            (None, Some(_), false) => format!("it is cut off after line {}. {OTHER_COPY}", self.line_number),
        }))
    }

    fn unreadable(&self, error: &io::Error) -> Error {
        if error.raw_os_error().is_some() && self.line_number == 0 {
            return Error::Usage(format!("cannot read {}: {error}", self.file));
        }
        self.bad(&if error.kind() == io::ErrorKind::UnexpectedEof {
            format!("it is cut off, or its end is corrupt. {OTHER_COPY}")
        } else if error.kind() == io::ErrorKind::InvalidInput {
            format!("it is corrupt: some bytes have changed since it was written. {OTHER_COPY}")
        } else {
            error.to_string()
        })
    }
}
