//! Control of the page cache: reads that fail rather than wait for the disk, and reads that must reach it. Both need
//! Linux, and the first kind needs a file system with `RWF_NOWAIT`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Opens a file for reading. If permitted, it turns off access times, whose update can wait for the file system's
/// journal.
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

#[cfg(target_os = "linux")]
pub(super) fn forget(file: &File, offset: u64, len: usize) {
    // The kernel drops only whole folios, which may be this long.
    const FOLIO_LEN_MAX: u64 = 2 << 20;

    let start = offset - offset % FOLIO_LEN_MAX;
    let len = (offset - start + len as u64).next_multiple_of(FOLIO_LEN_MAX);
    let _ = rustix::fs::fadvise(file, start, std::num::NonZeroU64::new(len), rustix::fs::Advice::DontNeed);
}

#[cfg(not(target_os = "linux"))]
pub(super) fn forget(_: &File, _: u64, _: usize) {}
