//! Appends *parts* to a table's file: blocks, indexes, key lists and the footer. Each ends with its checksum.

use std::io::{self, Write};

use super::file::{Extent, TableFile, checksum};
use crate::StoreError;
use crate::file_system::{Access, File};

/// The buffer is written to the file once it has this many bytes.
const WRITE_LEN: usize = 256 << 10;

/// A long table is synced each time it has grown by this much, so that no sync of the WAL queues behind all of it.
const SYNC_LEN: u64 = 1 << 20;

pub(super) struct PartWriter {
    descriptor: Box<dyn File>,
    pub(super) file: TableFile,
    /// The bytes that are not in the file yet.
    buffer: Vec<u8>,
    /// Where the open part begins in the buffer.
    part_start: usize,
    written_len: u64,
    synced_len: u64,
}

impl PartWriter {
    pub(super) fn create(file: TableFile) -> Result<Self, StoreError> {
        let created = file.fs().open(&file.path, Access::CreateNew);
        let descriptor = created.map_err(|error| StoreError::io("create", &file.path, error))?;
        Ok(Self { descriptor, file, buffer: Vec::new(), part_start: 0, written_len: 0, synced_len: 0 })
    }

    /// The bytes so far, written or not.
    pub(super) fn len(&self) -> u64 {
        self.written_len + self.buffer.len() as u64
    }

    /// Adds to the open part whatever `encode` appends.
    pub(super) fn extend_part(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        encode(&mut self.buffer);
    }

    pub(super) fn open_part(&self) -> &[u8] {
        &self.buffer[self.part_start..]
    }

    /// Ends the open part with its checksum, and returns where it lies in the file.
    pub(super) fn end_part(&mut self) -> Extent {
        let offset = self.written_len + self.part_start as u64;
        self.buffer.extend(checksum(self.file.id, offset, self.open_part()));
        let len = self.open_part().len();
        self.part_start = self.buffer.len();
        Extent { offset, len }
    }

    /// Adds a whole part. The one before must have ended.
    pub(super) fn add_part(&mut self, part: &[u8]) -> Extent {
        self.buffer.extend_from_slice(part);
        self.end_part()
    }

    /// Adds zeros between two parts. No checksum covers them.
    pub(super) fn pad(&mut self, len: u64) {
        self.buffer.extend((0..len).map(|_| 0));
        self.part_start = self.buffer.len();
    }

    /// Writes the buffer if it is full. Call this only between two parts, because a checksum needs all of its part in
    /// the buffer.
    pub(super) fn write_if_full(&mut self) -> Result<(), StoreError> {
        if self.buffer.len() < WRITE_LEN {
            return Ok(());
        }
        self.write()?;
        if self.written_len - self.synced_len > SYNC_LEN {
            self.sync()?;
        }
        Ok(())
    }

    /// Ends the file with a `trailer` that has no checksum, and syncs it.
    pub(super) fn finish(&mut self, trailer: &[u8]) -> Result<(), StoreError> {
        self.buffer.extend_from_slice(trailer);
        self.write()?;
        self.sync()
    }

    fn write(&mut self) -> Result<(), StoreError> {
        self.descriptor.write_all(&self.buffer).map_err(|error| self.write_error(error))?;
        self.written_len += self.buffer.len() as u64;
        self.buffer.clear();
        self.part_start = 0;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.descriptor.sync_data().map_err(|error| self.write_error(error))?;
        self.synced_len = self.written_len;
        Ok(())
    }

    fn write_error(&self, error: io::Error) -> StoreError {
        StoreError::io("write", &self.file.path, error)
    }
}
