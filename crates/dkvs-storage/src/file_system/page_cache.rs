//! Reads that fail rather than wait for the disk. They need Linux, and a file system with `RWF_NOWAIT`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Opens a file for reading. If it may, it turns off access times, whose update can wait for the file system's journal.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::NOATIME);
    Ok(file)
}

#[cfg(target_os = "linux")]
pub(super) fn read_exact_at(file: &File, into: &mut [u8], offset: u64) -> io::Result<()> {
    use rustix::io::{ReadWriteFlags, preadv2};

    let len = preadv2(file, &mut [io::IoSliceMut::new(into)], offset, ReadWriteFlags::NOWAIT)?;
    if len == into.len() { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn read_exact_at(_: &File, _: &mut [u8], _: u64) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}
