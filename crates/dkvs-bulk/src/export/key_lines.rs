//! The lines of keys that an export has read, with the counts for its report.

use std::io::{self, Write};

use dkvs::Got;
use dkvs::register::Versioned;

use crate::cluster::values_len;
use crate::error::Error;
use crate::format::line::{self, Unwritten};

/// If a key's values exceed this length, its line is cut into pieces of this length, so that the line is never in
/// memory as a whole.
const PIECE_LEN: usize = 256 << 10;

/// The lines of one or more keys, or one line of a large collection, or a piece of a long line.
#[derive(Default)]
pub(super) struct KeyLines {
    pub(super) bytes: Vec<u8>,
    /// The number of keys that these lines complete. Only the last part of a collection completes its key.
    pub(super) keys: u64,
    pub(super) with_siblings: u64,
}

/// The only line of a key, before it is written.
pub(super) struct KeyLine<'a> {
    line: Unwritten<'a>,
    values_len: usize,
    has_siblings: bool,
}

/// Cuts a line into pieces. `piece` keeps the last one.
struct Cutter<'a> {
    piece: Vec<u8>,
    take: &'a mut dyn FnMut(Vec<u8>) -> Result<(), Error>,
    /// The result of the last call of `take`. It is kept here because `write` can return only an `io::Error`.
    taken: Result<(), Error>,
}

impl KeyLines {
    /// The only line of a key with one value.
    pub(super) fn single(bytes: Vec<u8>) -> Self {
        Self { bytes, keys: 1, with_siblings: 0 }
    }

    pub(super) fn append(&mut self, next: &Self) {
        self.bytes.extend_from_slice(&next.bytes);
        self.keys += next.keys;
        self.with_siblings += next.with_siblings;
    }
}

impl<'a> KeyLine<'a> {
    /// `None` if the key has no value.
    pub(super) fn of_key(key: &'a [u8], got: &'a Got) -> Option<Self> {
        let has_siblings = got.siblings().len() > 1;
        Some(Self { line: line::of_key(key, got)?, values_len: values_len(got), has_siblings })
    }

    pub(super) fn of_register(db: u8, key: &'a [u8], got: &'a Versioned) -> Result<Self, Error> {
        let line = line::of_register(db, key, got)?;
        Ok(Self { line, values_len: got.value.len(), has_siblings: false })
    }

    pub(super) fn whole(self) -> KeyLines {
        self.ending_with(self.line.to_vec())
    }

    /// Passes the line to `take`, in pieces if it is long.
    pub(super) fn pass_to(self, mut take: impl FnMut(KeyLines) -> Result<(), Error>) -> Result<(), Error> {
        if self.values_len <= PIECE_LEN {
            return take(self.whole());
        }
        let mut take_piece = |bytes| take(KeyLines { bytes, ..KeyLines::default() });
        let mut cutter = Cutter { piece: Vec::new(), take: &mut take_piece, taken: Ok(()) };
        let _fails_only_with_take = self.line.write_to(&mut cutter);
        let Cutter { piece, taken, .. } = cutter;
        taken?;
        take(self.ending_with(piece))
    }

    fn ending_with(&self, bytes: Vec<u8>) -> KeyLines {
        KeyLines { bytes, keys: 1, with_siblings: self.has_siblings.into() }
    }
}

impl Write for Cutter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() == PIECE_LEN {
            self.taken = (self.take)(std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE_LEN)));
        }
        if self.taken.is_err() {
            return Err(io::ErrorKind::Other.into());
        }
        let len = bytes.len().min(PIECE_LEN - self.piece.len());
        self.piece.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
