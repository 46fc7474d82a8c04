//! Verifies the files of an LSM tree that the library trusts without checking.
//!
//! `lsm-tree` checks each block of a table when it reads it. But it treats a tree without `current` as a new one. And
//! one flipped bit in these places is enough to lose acknowledged writes silently, to bring back replaced ones, or to
//! allocate so much memory that the process ends:
//!
//! ```text
//!   FILE        HOLDS, AND WHAT THE LIBRARY TRUSTS
//!   current     the number and the checksum of the current version. The checksum is not compared
//!   vN          the version: a list of tables. A table that is not listed any more is deleted
//!   tables/T    a table. Its end says where its parts are, and is used before it is checked
//! ```
//! So this file compares the checksum of the version, and those at the ends of its tables.
//!
//! This file does not check the blocks of tables, or whole files that were replaced by older ones.
//! [`DataDir`](dkvs_storage::DataDir) notices the latter.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::path::Path;

use bytes::Buf;
use dkvs_storage::StoreError;
use dkvs_storage::raw::unreadable;
use xxhash_rust::xxh3::xxh3_128;

/// The end of a table or version has a magic number, a version and a kind of checksum, then checksum,
/// position and length of its list of parts.
const TRAILER_LEN: u64 = 4 + 1 + 1 + 16 + 8 + 8;
const TRAILER_HEAD: &[u8] = b"SFA!\x01\x00";
const LIST_MAGIC: &[u8] = b"TOC!";

/// Checks the tree in `dir`.
pub(crate) fn check_tree(dir: &Path) -> Result<(), StoreError> {
    let path = dir.join("current");
    let current = fs::read(&path).map_err(unreadable(&path))?;
    let mut bytes = &current[..];
    let (Ok(id), Ok(checksum)) = (bytes.try_get_u64_le(), bytes.try_get_u128_le()) else {
        return Err(corrupt(&path, "it is cut short"));
    };
    if bytes != [0] {
        return Err(corrupt(&path, "it does not end as it must"));
    }
    let version = dir.join(format!("v{id}"));
    let text = match fs::read(&version) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Err(corrupt(&path, &format!("it names version {id}, which is not there")));
        }
        text => text.map_err(unreadable(&version))?,
    };
    if xxh3_128(&text) != checksum {
        let detail = format!("its checksum is not the one in {}, or that one is corrupt", path.display());
        return Err(corrupt(&version, &detail));
    }
    let tables = listed_tables(&text).ok_or_else(|| corrupt(&version, "it lists no tables"))?;
    tables.into_iter().try_for_each(|table| check_table(&dir.join("tables").join(table.to_string())))
}

fn corrupt(path: &Path, detail: &str) -> StoreError {
    StoreError::corrupt("opening", path, detail)
}

/// The tables of a version whose checksum is right.
fn listed_tables(version: &[u8]) -> Option<Vec<u64>> {
    let at = |start: u64| version.get(usize::try_from(start).ok()?..);
    let mut trailer = at((version.len() as u64).checked_sub(TRAILER_LEN)?)?.get(22..)?;
    let mut list = at(trailer.try_get_u64_le().ok()?)?.strip_prefix(LIST_MAGIC)?;
    for _ in 0..list.try_get_u32_le().ok()? {
        let start = list.try_get_u64_le().ok()?;
        let _len = list.try_get_u64_le().ok()?;
        let name_len = usize::from(list.try_get_u16_le().ok()?);
        if list.split_off(..name_len)? != b"tables" {
            continue;
        }
        let mut section = at(start)?;
        let mut tables = Vec::new();
        for _level in 0..section.try_get_u8().ok()? {
            for _run in 0..section.try_get_u8().ok()? {
                for _table in 0..section.try_get_u32_le().ok()? {
                    tables.push(section.try_get_u64_le().ok()?);
                    // Skip the checksum, its kind, and an offset for sequence numbers.
                    section.split_off(..1 + 16 + 8)?;
                }
            }
        }
        return Some(tables);
    }
    None
}

/// Verifies a table's trailer, and the list of parts that it points to.
fn check_table(path: &Path) -> Result<(), StoreError> {
    let is_damaged = |detail| Err(corrupt(path, detail));
    let mut file = File::open(path).map_err(unreadable(path))?;
    let len = file.metadata().map_err(unreadable(path))?.len();
    let Some(trailer_start) = len.checked_sub(TRAILER_LEN) else { return is_damaged("it is cut short") };
    let mut trailer = Vec::new();
    file.seek(SeekFrom::Start(trailer_start)).map_err(unreadable(path))?;
    file.read_to_end(&mut trailer).map_err(unreadable(path))?;
    let Some(mut end) = trailer.strip_prefix(TRAILER_HEAD) else { return is_damaged("its end is not one") };
    let (Ok(checksum), Ok(list_start), Ok(list_len)) =
        (end.try_get_u128_le(), end.try_get_u64_le(), end.try_get_u64_le())
    else {
        return is_damaged("it is cut short");
    };
    if list_start.checked_add(list_len) != Some(trailer_start) {
        return is_damaged("the list of its parts is not where its end says");
    }
    let mut list = Vec::new();
    file.seek(SeekFrom::Start(list_start)).map_err(unreadable(path))?;
    file.take(list_len).read_to_end(&mut list).map_err(unreadable(path))?;
    if xxh3_128(&list) != checksum {
        return is_damaged("the checksum of the list of its parts is wrong");
    }
    Ok(())
}

/// Converts an error of the library. All errors but those of the kernel mean corruption.
pub(crate) fn read_error(dir: &Path, error: lsm_tree::Error) -> StoreError {
    if let lsm_tree::Error::Io(error) = error {
        return StoreError::of_read(dir, error);
    }
    StoreError::corrupt("reading", dir, error)
}
