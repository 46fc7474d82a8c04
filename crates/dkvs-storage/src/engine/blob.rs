//! Blob files keep long values out of the trees, so that compactions do not rewrite them (*WiscKey*, Lu et al.).
//!
//! ```text
//!   PART           FIELDS
//!   blobs/N.blob   value value value ... | directory | u64 checksum of the directory | u64 offset of the directory
//!   directory      for each value: u8 tree | u64 offset | u16 key length | key
//! ```
//! A file is written once. A value's checksum is in its [`Pointer`]. Only [garbage collection](super::blob_gc) reads
//! the directory, which has each value's key. Looking that key up in its tree shows whether the value is still live.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::manifest::BlobFile;
use super::value::Pointer;
use crate::StoreError;
use crate::file_system::{Access, File};
use crate::files::{self, Dir};

/// A file receives no more values beyond this length. Garbage collection works on whole files, so this bounds what it
/// copies at a time.
const FILE_LEN_MAX: u64 = 32 << 20;

/// Longer values bypass the buffer.
const BUFFER_LEN: usize = 64 << 10;

/// The most files that stay open. Opening a file costs as much as reading a page, and pages are mostly read in the
/// order of their files.
const OPEN_FILES_MAX: usize = 4;

const ENDING: &str = ".blob";

/// The bytes that a value takes in its file, including its directory entry.
pub(crate) fn stored_len(key: &[u8], pointer: Pointer) -> u64 {
    u64::from(pointer.len) + (1 + 8 + 2 + key.len()) as u64
}

/// An entry of a file's directory.
pub(crate) struct ListedBlob {
    pub(crate) tree: usize,
    pub(crate) offset: u64,
    pub(crate) key: Bytes,
}

/// The files of the latest reads, each with its number. The newest is last.
type OpenFiles = VecDeque<(u64, Arc<BlobReader>)>;

/// The blob files of a store.
pub(crate) struct Blobs {
    dir: Dir,
    open_files: Mutex<OpenFiles>,
    next_id: AtomicU64,
}

impl Blobs {
    /// Checks that all `listed` files are there, and have their lengths.
    pub(crate) fn open(dir: Dir, listed: &BTreeMap<u64, BlobFile>) -> Result<Self, StoreError> {
        let next_id = listed.last_key_value().map_or(1, |(id, _)| id + 1);
        let blobs = Self { dir, open_files: Mutex::default(), next_id: next_id.into() };
        listed
            .iter()
            .try_for_each(|(&id, file)| files::check_len(&*blobs.dir.fs, &blobs.path(id), file.len))?;
        Ok(blobs)
    }

    /// Removes the files that an interrupted flush or collection has left.
    pub(crate) fn remove_unlisted(&self, listed: &BTreeMap<u64, BlobFile>) -> Result<(), StoreError> {
        // Some copying tools leave out empty directories.
        self.dir.create()?;
        let found = self.dir.numbered(ENDING)?;
        found.into_iter().filter(|(id, _)| !listed.contains_key(id)).try_for_each(|(id, _)| self.remove(id))
    }

    pub(crate) fn remove(&self, id: u64) -> Result<(), StoreError> {
        self.close(id);
        let path = self.path(id);
        self.dir.fs.remove_file(&path).map_err(|e| StoreError::io("delete", path, e))
    }

    /// Reads a whole value: its `head`, the first bytes, which the tree holds, followed by the rest from a blob file.
    pub(crate) fn read(&self, head: &[u8], pointer: Pointer) -> Result<Bytes, StoreError> {
        let mut value = vec![0; head.len() + pointer.len as usize];
        let (start, rest) = value.split_at_mut(head.len());
        start.copy_from_slice(head);
        self.kept_open(pointer.file)?.read_value(pointer, rest).inspect_err(|_| self.close(pointer.file))?;
        Ok(value.into())
    }

    fn kept_open(&self, id: u64) -> Result<Arc<BlobReader>, StoreError> {
        if let Some((_, file)) = self.open_files.lock().iter().find(|(other, _)| *other == id) {
            return Ok(file.clone());
        }
        let file = Arc::new(self.open_file(id)?);
        let mut open_files = self.open_files.lock();
        if open_files.len() == OPEN_FILES_MAX {
            open_files.pop_front();
        }
        open_files.push_back((id, file.clone()));
        Ok(file)
    }

    fn close(&self, id: u64) {
        self.open_files.lock().retain(|(other, _)| *other != id);
    }

    pub(crate) fn open_file(&self, id: u64) -> Result<BlobReader, StoreError> {
        let path = self.path(id);
        let file = self.dir.fs.open(&path, Access::Read).map_err(|e| StoreError::of_read(&path, e))?;
        Ok(BlobReader { file, path })
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(&format!("{id}{ENDING}"))
    }
}

/// Verified reads of one blob file.
pub(crate) struct BlobReader {
    file: Box<dyn File>,
    path: PathBuf,
}

impl BlobReader {
    /// Reads the part of a value that its tree does not hold. `into` must have the length in `pointer`.
    pub(crate) fn read_value(&self, pointer: Pointer, into: &mut [u8]) -> Result<(), StoreError> {
        self.read_at(pointer.offset, into)?;
        if xxh3_64(into) != pointer.checksum {
            self.file.uncache(pointer.offset, into.len());
            let detail = format!("the value at byte {} has a wrong checksum", pointer.offset);
            return Err(StoreError::corrupt("reading", &self.path, detail));
        }
        Ok(())
    }

    /// Reads the file's directory. `len` is the length of the file.
    pub(crate) fn list(&self, len: u64) -> Result<Vec<ListedBlob>, StoreError> {
        let corrupt = || StoreError::corrupt("reading", &self.path, "its directory is not what was written");
        let mut start = [0; 8];
        let end = len.checked_sub(8).ok_or_else(corrupt)?;
        self.read_at(end, &mut start)?;
        let start = u64::from_le_bytes(start);
        let len = end.checked_sub(start).and_then(|len| usize::try_from(len).ok()).ok_or_else(corrupt)?;
        let mut bytes = vec![0; len];
        self.read_at(start, &mut bytes)?;
        files::checked(&bytes).and_then(decode_directory).ok_or_else(corrupt)
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), StoreError> {
        self.file.read_exact_at(into, offset).map_err(|e| StoreError::of_read(&self.path, e))
    }
}

fn decode_directory(mut bytes: &[u8]) -> Option<Vec<ListedBlob>> {
    let mut listed = Vec::new();
    while let Ok(tree) = bytes.try_get_u8() {
        let offset = bytes.try_get_u64_le().ok()?;
        let key_len = bytes.try_get_u16_le().ok()?;
        let key = Bytes::copy_from_slice(bytes.split_off(..usize::from(key_len))?);
        listed.push(ListedBlob { tree: tree.into(), offset, key });
    }
    Some(listed)
}

/// Writes new blob files. If it is dropped before [`BlobWriter::finish`] has succeeded, they are removed.
pub(crate) struct BlobWriter<'a> {
    blobs: &'a Blobs,
    files: BTreeMap<u64, BlobFile>,
    open: Option<OpenFile>,
}

struct OpenFile {
    id: u64,
    file: BufWriter<Box<dyn File>>,
    directory: Vec<u8>,
}

impl<'a> BlobWriter<'a> {
    pub(crate) fn new(blobs: &'a Blobs) -> Self {
        Self { blobs, files: BTreeMap::new(), open: None }
    }

    /// Appends `rest`, the part of a value that its tree does not hold. `checksum` is the checksum of `rest`.
    pub(crate) fn append(
        &mut self,
        tree: usize,
        key: &[u8],
        rest: &[u8],
        checksum: u64,
    ) -> Result<Pointer, StoreError> {
        let mut append = || -> io::Result<Pointer> {
            let mut open = self.open.take().map_or_else(|| self.begin_file(), Ok)?;
            let file = self.files.entry(open.id).or_default();
            let len = u32::try_from(rest.len()).map_err(io::Error::other)?;
            let pointer = Pointer { file: open.id, offset: file.len, len, checksum };
            open.file.write_all(rest)?;
            open.directory.put_u8(u8::try_from(tree).map_err(io::Error::other)?);
            open.directory.put_u64_le(pointer.offset);
            open.directory.put_u16_le(u16::try_from(key.len()).map_err(io::Error::other)?);
            open.directory.put_slice(key);
            file.len += u64::from(len);
            file.live += stored_len(key, pointer);
            if file.live < FILE_LEN_MAX {
                self.open = Some(open);
            } else {
                self.end_file(open)?;
            }
            Ok(pointer)
        };
        append().map_err(write_error(&self.blobs.dir))
    }

    /// Makes the files durable, and returns them by their numbers.
    pub(crate) fn finish(mut self) -> Result<BTreeMap<u64, BlobFile>, StoreError> {
        let dir = &self.blobs.dir;
        self.open.take().map_or(Ok(()), |open| self.end_file(open)).map_err(write_error(dir))?;
        if !self.files.is_empty() {
            dir.sync().map_err(write_error(dir))?;
        }
        Ok(std::mem::take(&mut self.files))
    }

    fn begin_file(&self) -> io::Result<OpenFile> {
        let id = self.blobs.next_id.fetch_add(1, Ordering::Relaxed);
        let file = self.blobs.dir.fs.open(&self.blobs.path(id), Access::CreateNew)?;
        Ok(OpenFile { id, file: BufWriter::with_capacity(BUFFER_LEN, file), directory: Vec::new() })
    }

    fn end_file(&mut self, OpenFile { id, mut file, directory }: OpenFile) -> io::Result<()> {
        let len = &mut self.files.entry(id).or_default().len;
        let mut end = files::with_checksum(directory);
        end.put_u64_le(*len);
        *len += end.len() as u64;
        file.write_all(&end)?;
        file.flush()?;
        file.get_ref().sync_data()
    }
}

impl Drop for BlobWriter<'_> {
    fn drop(&mut self) {
        // Errors are ignored, because the next start removes unlisted files.
        self.files.keys().for_each(|&id| drop(self.blobs.remove(id)));
    }
}

fn write_error(dir: &Dir) -> impl FnOnce(io::Error) -> StoreError {
    move |error| StoreError::io("write a file in", &dir.path, error)
}
