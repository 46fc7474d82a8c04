//! A file system in memory that can fail any one operation, and records its changes.
//!
//! A test applies a prefix of the recorded changes to a [`Disk`], and computes what a power cut would leave of it.
//! Paths are absolute. Locks always succeed, and space never runs out by itself.

mod disk;

#[cfg(test)]
mod power_cut;

#[cfg(test)]
pub(crate) mod random;

use std::fs::TryLockError;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;

use self::disk::SECTOR_LEN;
pub(crate) use self::disk::{Change, Disk};
use super::{Access, File, FileSystem, Metadata};
use crate::files::Dir;

/// A handle to a simulated file system. Its clones share one disk.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedFileSystem(Arc<Mutex<State>>);

/// A change of the disk, and the operation that has made it.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) verb: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) change: Change,
}

#[derive(Debug)]
struct State {
    disk: Disk,
    events: Vec<Event>,
    /// The verb of each operation so far.
    operations: Vec<&'static str>,
    /// The number of the operation that is to fail, and its error.
    fault: Option<(usize, Errno)>,
    /// Describes that operation, once it has failed.
    failure: Option<String>,
    bad_reads: Option<BadReads>,
    has_free_inodes: bool,
}

/// A fault of the reads of some files. It changes no byte on the disk.
#[derive(Clone, Debug)]
pub(crate) struct BadReads {
    /// The fault affects the files whose paths contain this text.
    pub(crate) files: &'static str,
    /// The fault affects the reads that begin in this range.
    pub(crate) offsets: Range<u64>,
    /// The error that a read returns. With `None`, it returns wrong bytes instead.
    pub(crate) error: Option<Errno>,
    /// The fault ends after this many reads.
    pub(crate) count: usize,
}

/// An operation in progress.
struct Operation<'a> {
    state: MutexGuard<'a, State>,
    verb: &'static str,
    path: &'a Path,
    error: Option<Errno>,
}

#[derive(Debug)]
struct SimulatedFile {
    fs: SimulatedFileSystem,
    path: PathBuf,
    inode: usize,
    position: usize,
}

impl SimulatedFileSystem {
    pub(crate) fn new(disk: Disk) -> Self {
        let state = State {
            disk,
            events: Vec::new(),
            operations: Vec::new(),
            fault: None,
            failure: None,
            bad_reads: None,
            has_free_inodes: true,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn dir(&self, path: &str) -> Dir {
        Dir { fs: Arc::new(self.clone()), path: path.into() }
    }

    /// Makes the operation with this number fail. The first one has number 0.
    pub(crate) fn fail(&self, operation: usize, error: Errno) {
        self.lock().fault = Some((operation, error));
    }

    /// Begins or ends a fault of reads.
    pub(crate) fn spoil_reads(&self, bad_reads: Option<BadReads>) {
        self.lock().bad_reads = bad_reads;
    }

    /// Without free inodes, files can grow, but none can be created.
    pub(crate) fn set_free_inodes(&self, has_free_inodes: bool) {
        self.lock().has_free_inodes = has_free_inodes;
    }

    /// Describes the operation that was made to fail, if it has happened.
    pub(crate) fn failure(&self) -> Option<String> {
        self.lock().failure.clone()
    }

    /// The verbs of all operations so far, reads included.
    pub(crate) fn operations(&self) -> Vec<&'static str> {
        self.lock().operations.clone()
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.lock().events.clone()
    }

    pub(crate) fn event_count(&self) -> usize {
        self.lock().events.len()
    }

    pub(crate) fn disk(&self) -> Disk {
        self.lock().disk.clone()
    }

    /// Begins an operation that has no effect if it fails.
    fn begin<'a>(&'a self, verb: &'static str, path: &'a Path) -> io::Result<Operation<'a>> {
        let operation = self.begin_partial(verb, path);
        operation.result()?;
        Ok(operation)
    }

    /// Begins an operation that has an effect even if it fails.
    fn begin_partial<'a>(&'a self, verb: &'static str, path: &'a Path) -> Operation<'a> {
        let mut state = self.lock();
        let number = state.operations.len();
        state.operations.push(verb);
        let error = state.fault.filter(|(faulty, _)| *faulty == number).map(|(_, error)| error);
        if let Some(error) = error {
            state.failure = Some(format!("operation {number}, {verb} {}: {error}", path.display()));
        }
        Operation { state, verb, path, error }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Operation<'_> {
    fn result(&self) -> io::Result<()> {
        self.error.map_or(Ok(()), |error| Err(error.into()))
    }

    /// Applies the read fault, if any, to a read that has returned `bytes` from `offset`.
    fn spoil(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let path = self.path.to_string_lossy();
        let hits =
            |bad: &&mut BadReads| bad.count > 0 && path.contains(bad.files) && bad.offsets.contains(&offset);
        let Some(bad) = self.state.bad_reads.as_mut().filter(hits) else { return Ok(()) };
        bad.count -= 1;
        bytes.fill(0xBA);
        bad.error.map_or(Ok(()), |error| Err(error.into()))
    }

    fn apply(&mut self, change: Change) {
        self.state.disk.apply(change.clone());
        self.state.events.push(Event { verb: self.verb, path: self.path.into(), change });
    }

    fn find(&self) -> io::Result<usize> {
        self.state.disk.find(self.path)
    }

    fn create(&mut self, is_dir: bool) -> io::Result<()> {
        if !self.state.has_free_inodes {
            return Err(Errno::NOSPC.into());
        }
        let (dir, name) = self.state.disk.locate(self.path)?;
        self.apply(Change::Create { dir, name, is_dir });
        Ok(())
    }

    fn metadata(&self, number: usize) -> Metadata {
        let inode = &self.state.disk.inodes[number];
        Metadata { len: inode.len() as u64, is_dir: inode.is_dir, identity: (0, number as u64) }
    }
}

impl FileSystem for SimulatedFileSystem {
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        let mut operation = self.begin("open", path)?;
        match access {
            Access::Read | Access::ReadCached | Access::ReadWrite => {}
            Access::CreateNew if operation.find().is_ok() => return Err(ErrorKind::AlreadyExists.into()),
            Access::CreateNew | Access::Overwrite => operation.create(false)?,
        }
        let inode = operation.find()?;
        Ok(Box::new(SimulatedFile { fs: self.clone(), path: path.into(), inode, position: 0 }))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let operation = self.begin("read", path)?;
        let inode = &operation.state.disk.inodes[operation.find()?];
        let mut bytes = vec![0; inode.len()];
        inode.read(&mut bytes, 0);
        Ok(bytes)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let operation = self.begin("stat", path)?;
        Ok(operation.metadata(operation.find()?))
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        let operation = self.begin("list", dir)?;
        Ok(operation.state.disk.inodes[operation.find()?].names.keys().cloned().collect())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut operation = self.begin("mkdir", path)?;
        if operation.find().is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        operation.create(true)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        assert_eq!(from.parent(), to.parent(), "a rename stays in its directory");
        let mut operation = self.begin("rename", from)?;
        operation.find()?;
        let (dir, from) = operation.state.disk.locate(from)?;
        let (_, to) = operation.state.disk.locate(to)?;
        operation.apply(Change::Rename { dir, from, to });
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut operation = self.begin("remove", path)?;
        operation.find()?;
        let (dir, name) = operation.state.disk.locate(path)?;
        operation.apply(Change::Remove { dir, name });
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.begin("statvfs", dir).map(|_| 1 << 40)
    }
}

impl File for SimulatedFile {
    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        let mut operation = self.fs.begin("read", &self.path)?;
        let inode = &operation.state.disk.inodes[self.inode];
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        if start.saturating_add(into.len()) > inode.len() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        inode.read(into, start);
        operation.spoil(offset, into)
    }

    fn read_cached_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(into, offset)
    }

    fn uncache(&self, _: u64, _: usize) {}

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut operation = self.fs.begin_partial("write", &self.path);
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let mut end = offset + bytes.len();
        if operation.error.is_some() {
            // A failed write gets as far as the last sector boundary in its first half.
            end = offset.midpoint(end) / SECTOR_LEN * SECTOR_LEN;
        }
        if end > offset {
            let bytes = Bytes::copy_from_slice(&bytes[..end - offset]);
            operation.apply(Change::Write { file: self.inode, offset, bytes });
        }
        operation.result()
    }

    fn write_pieces_at(&self, pieces: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let pieces: Vec<&[u8]> = pieces.iter().map(|piece| &**piece).collect();
        self.write_all_at(&pieces.concat(), offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut operation = self.fs.begin_partial("sync", &self.path);
        match operation.error {
            None => operation.apply(Change::Sync(self.inode)),
            Some(_) => operation.apply(Change::FailedSync(self.inode)),
        }
        operation.result()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn metadata(&self) -> io::Result<Metadata> {
        Ok(self.fs.begin("stat", &self.path)?.metadata(self.inode))
    }

    fn try_lock(&self) -> Result<(), TryLockError> {
        self.fs.begin("lock", &self.path).map(drop).map_err(TryLockError::Error)
    }

    fn unlock(&self) -> io::Result<()> {
        self.fs.begin("unlock", &self.path).map(drop)
    }
}

impl Write for SimulatedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all_at(bytes, self.position as u64)?;
        self.position += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
