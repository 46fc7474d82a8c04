//! The files and directories of a simulated file system, and which of their changes are synced.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use bytes::Bytes;

/// A disk writes this much atomically.
pub(super) const SECTOR_LEN: usize = 512;

pub(super) const ROOT: usize = 0;

/// A disk together with its page cache. The same changes always give the same disk.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    pub(super) inodes: Vec<Inode>,
}

/// A file or a directory. A file uses only `writes`, and a directory only the names.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub(super) is_dir: bool,
    /// The writes, oldest first. Bytes that none of them covers are zeros.
    pub(super) writes: Vec<Written>,
    pub(super) names: Names,
    pub(super) synced_names: Names,
    /// The changes that lead from `synced_names` to `names`.
    pub(super) unsynced_links: Vec<Link>,
}

pub(super) type Names = BTreeMap<String, usize>;

#[derive(Clone, Debug)]
pub(super) struct Written {
    pub(super) offset: usize,
    pub(super) bytes: Bytes,
    pub(super) state: WriteState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteState {
    Dirty,
    Synced,
    /// The write's sync has failed. As in Linux, it can still be read, and later syncs skip it.
    Abandoned,
}

/// An atomic change of a directory: a creation, a removal, or both for a rename.
#[derive(Clone, Debug)]
pub(super) struct Link {
    removed: Option<String>,
    added: Option<(String, usize)>,
}

/// One change of the disk. `dir`, `file` and the unnamed numbers identify inodes.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Create { dir: usize, name: String, is_dir: bool },
    Rename { dir: usize, from: String, to: String },
    Remove { dir: usize, name: String },
    Write { file: usize, offset: usize, bytes: Bytes },
    Sync(usize),
    FailedSync(usize),
}

impl Disk {
    pub(crate) fn empty() -> Self {
        Self { inodes: vec![Inode { is_dir: true, ..Inode::default() }] }
    }

    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Create { dir, name, is_dir } => {
                let added = Some((name, self.inodes.len()));
                self.inodes.push(Inode { is_dir, ..Inode::default() });
                self.inodes[dir].link(Link { removed: None, added });
            }
            Change::Rename { dir, from, to } => {
                let added = Some((to, self.inodes[dir].names[&from]));
                self.inodes[dir].link(Link { removed: Some(from), added });
            }
            Change::Remove { dir, name } => self.inodes[dir].link(Link { removed: Some(name), added: None }),
            Change::Write { file, offset, bytes } => {
                self.inodes[file].writes.push(Written { offset, bytes, state: WriteState::Dirty });
            }
            Change::Sync(inode) => self.inodes[inode].sync(),
            Change::FailedSync(inode) => self.inodes[inode].mark_dirty_as(WriteState::Abandoned),
        }
    }

    /// The inode at an absolute path.
    pub(super) fn find(&self, path: &Path) -> io::Result<usize> {
        let mut inode = ROOT;
        for name in path.iter().skip(1) {
            inode = *self.inodes[inode].names.get(&*name.to_string_lossy()).ok_or(ErrorKind::NotFound)?;
        }
        Ok(inode)
    }

    /// The directory of a path, and the path's name in it.
    pub(super) fn locate(&self, path: &Path) -> io::Result<(usize, String)> {
        let (parent, name) = path.parent().zip(path.file_name()).ok_or(ErrorKind::InvalidInput)?;
        Ok((self.find(parent)?, name.to_string_lossy().into()))
    }
}

impl Inode {
    pub(super) fn len(&self) -> usize {
        self.writes.iter().map(Written::end).max().unwrap_or(0)
    }

    pub(super) fn read(&self, into: &mut [u8], offset: usize) {
        into.fill(0);
        for written in &self.writes {
            let start = offset.max(written.offset);
            let end = (offset + into.len()).min(written.end());
            if start < end {
                let bytes = &written.bytes[start - written.offset..end - written.offset];
                into[start - offset..end - offset].copy_from_slice(bytes);
            }
        }
    }

    fn link(&mut self, link: Link) {
        link.apply(&mut self.names);
        self.unsynced_links.push(link);
    }

    fn sync(&mut self) {
        self.mark_dirty_as(WriteState::Synced);
        for link in self.unsynced_links.drain(..) {
            link.apply(&mut self.synced_names);
        }
    }

    fn mark_dirty_as(&mut self, state: WriteState) {
        let dirty = self.writes.iter_mut().filter(|written| written.state == WriteState::Dirty);
        for written in dirty {
            written.state = state;
        }
    }
}

impl Written {
    pub(super) fn end(&self) -> usize {
        self.offset + self.bytes.len()
    }
}

impl Link {
    pub(super) fn apply(&self, names: &mut Names) {
        if let Some(name) = &self.removed {
            names.remove(name);
        }
        names.extend(self.added.clone());
    }
}
