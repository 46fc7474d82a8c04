//! Reads a text file that a user names, and that must be small. A wrong path, such as `/dev/zero` or a backup, must not
//! fill the memory.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use dkvs_core::text;

/// The largest file that is read. The longest list of servers fits several times.
const LEN_MAX: u64 = 16 << 20;

pub(crate) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(LEN_MAX + 1).read_to_end(&mut bytes)? as u64 > LEN_MAX {
        return Err(io::Error::other(format!("it has more than {LEN_MAX} bytes: is it the right file?")));
    }
    text::decode(&bytes).map(str::to_owned).map_err(io::Error::other)
}
