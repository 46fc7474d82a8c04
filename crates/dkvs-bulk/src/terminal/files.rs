//! Reads short files that the user names. An error is the text of a usage error.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use bytes::Bytes;

/// Refuses a path with syntax that no shell has expanded, such as `~` at the prompt or in `@~/FILE`.
pub fn check_path(path: &Path) -> Result<(), String> {
    match dkvs_core::text::unexpanded(path) {
        Some(error) if !Path::new(&error.start).exists() => Err(format!("{}: {error}", path.display())),
        Some(_) | None => Ok(()),
    }
}

pub fn read_file(path: &Path, len_max: usize) -> Result<Bytes, String> {
    check_path(path)?;
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| format!("cannot read {name}: {error}"))?;
    read_limited(file, &name, len_max)
}

/// Stops one byte after the limit, so that `/dev/zero` does not fill the memory.
pub fn read_limited(from: impl Read, name: &str, len_max: usize) -> Result<Bytes, String> {
    let mut bytes = Vec::new();
    let limit = u64::try_from(len_max).unwrap_or(u64::MAX).saturating_add(1);
    from.take(limit).read_to_end(&mut bytes).map_err(|error| format!("cannot read {name}: {error}"))?;
    if bytes.len() > len_max {
        return Err(format!("{name} is too long for a value; at most {len_max} bytes are allowed"));
    }
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_stops_one_byte_past_the_limit() {
        let mut from = std::io::repeat(7).take(100);
        let refused = read_limited(&mut from, "big.bin", 10);
        assert_eq!(refused, Err("big.bin is too long for a value; at most 10 bytes are allowed".into()));
        assert_eq!(from.limit(), 89);
        assert_eq!(read_limited(&[7; 10][..], "fits", 10).unwrap().len(), 10);
    }
}
