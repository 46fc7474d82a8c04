//! Distinguishes a file from its copies, so that the data directory can detect a restored backup.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::UNIX_EPOCH;

/// Describes a file so that no copy of it, and no changed version, has the same description.
pub(crate) fn identity(metadata: &fs::Metadata) -> String {
    format!("{} {}", metadata.dev(), inode_and_ctime(metadata))
}

/// Describes a file so that no copy of it has the same description, while a new mount or owner changes nothing. Inodes
/// are reused, so on a file system without birth times this needs the ctime, and a change of owner then looks like a
/// copy.
pub(crate) fn origin(metadata: &fs::Metadata) -> String {
    let birth = metadata.created().ok().and_then(|birth| birth.duration_since(UNIX_EPOCH).ok());
    let Some(birth) = birth.filter(|birth| !birth.is_zero()) else { return inode_and_ctime(metadata) };
    let modified = format!("{}.{:09}", metadata.mtime(), metadata.mtime_nsec());
    format!("{} born {}.{:09} modified {modified}", metadata.ino(), birth.as_secs(), birth.subsec_nanos())
}

pub(crate) fn inode_and_ctime(metadata: &fs::Metadata) -> String {
    format!("{} {}.{:09}", metadata.ino(), metadata.ctime(), metadata.ctime_nsec())
}
