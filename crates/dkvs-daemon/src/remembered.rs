//! Records the ring under which a directory's data was written.
//!
//! On a different ring, reads would ask servers that do not hold the keys. So each data directory keeps a copy of its
//! ring, and the server checks it at the next start.
//!
//! ```text
//!   RING   the servers, in the form of a servers.txt
//! ```
//!
//! A server refuses to start on a mismatch. Moving data to new owners takes a membership change.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use anyhow::{Context, anyhow};
use dkvs_core::ring::servers::{ServerEntry, ServerList, Zone, parse};
use dkvs_storage::sync_dir;

pub(crate) const FILE: &str = "RING";
/// The copy is written under this name and then renamed.
pub(crate) const TEMPORARY: &str = "RING.tmp";

/// Longest list of servers in a message.
const LISTED_MAX: usize = 8;

const HEADER: &str = "# The ring this data was written on, kept by dkvs-server.\n";

/// Reads the ring from `directory`. Returns `None` if there is no copy.
pub(crate) fn recall(directory: &Path) -> anyhow::Result<Option<ServerList>> {
    let path = directory.join(FILE);
    let shown = path.display();
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8(bytes).map_err(|_| anyhow!("{shown}: it is not text")),
        // If `directory` is a file, the attempt to create it gives a better message.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        Err(error) => return Err(error).with_context(|| format!("cannot read {shown}")),
    };
    let servers = text.and_then(|text| Ok(parse(&text, &shown.to_string())?));
    servers.map(Some).map_err(|error| {
        anyhow!(
            "{error:#}; dkvs-server wrote this file, and it is corrupt: if the list of servers has not changed \
             since, remove the file"
        )
    })
}

/// Atomically writes the ring to `directory`, which must exist. The copy is durable on return, because later starts
/// recognise the directory by it.
pub(crate) fn remember(directory: &Path, servers: &ServerList) -> anyhow::Result<()> {
    if recall(directory)?.as_ref() == Some(servers) {
        return Ok(());
    }
    let write = || -> io::Result<()> {
        let mut file = File::create(directory.join(TEMPORARY))?;
        write!(file, "{HEADER}{servers}")?;
        file.sync_all()?;
        fs::rename(directory.join(TEMPORARY), directory.join(FILE))?;
        sync_dir(directory)
    };
    write().with_context(|| format!("cannot write {}", directory.join(FILE).display()))
}

/// Describes how `now` differs from `before`. `None` if every key keeps its owners.
pub(crate) fn difference(before: &ServerList, now: &ServerList) -> Option<String> {
    let missing_in = |list: &ServerList, other: &ServerList| {
        let missing = list.iter().filter(|entry| other.position(&entry.name).is_none());
        listed(missing.map(|entry| entry.name.to_string()))
    };
    let changed = now.iter().filter_map(|entry| {
        let ServerEntry { name, nodes, zone } = entry;
        let ServerEntry { nodes: nodes_before, zone: zone_before, .. } = &before[before.position(name)?];
        if nodes != nodes_before {
            return Some(format!("the COUNT of {name} is {nodes} and was {nodes_before}"));
        }
        if zone == zone_before {
            return None;
        }
        let or_none = |zone: &Option<Zone>| zone.as_ref().map_or("none".to_owned(), Zone::to_string);
        let is = or_none(zone);
        let was = or_none(zone_before);
        Some(format!("the ZONE of {name} is {is} and was {was}"))
    });
    let added = missing_in(now, before);
    let removed = missing_in(before, now);
    let is_alone = before.len() == 1 && now.len() == 1;
    // One server owns all keys, whatever its COUNT and ZONE are.
    let changed = if is_alone { None } else { listed(changed) };
    let parts =
        [added.map(|names| format!("added {names}")), removed.map(|names| format!("removed {names}"))];
    let mut parts: Vec<String> = parts.into_iter().chain([changed]).flatten().collect();
    if before.own_copies() != now.own_copies() {
        parts.push("the line of copies differs".to_owned());
    }
    if parts.is_empty() { None } else { Some(parts.join("; ")) }
}

/// Joins the first items and counts the rest. Returns `None` if there are no items.
pub(crate) fn listed(items: impl Iterator<Item = String>) -> Option<String> {
    let mut items: Vec<String> = items.collect();
    if items.len() > LISTED_MAX {
        let more = items.len() - LISTED_MAX;
        items.truncate(LISTED_MAX);
        items.push(format!("and {more} more"));
    }
    if items.is_empty() { None } else { Some(items.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_remembered_is_recalled() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(recall(directory.path()).unwrap(), None);
        for text in ["127.0.0.1 1 2\n", "127.0.0.1 1 2\n::1 7 9\n"] {
            let servers = parse(text, "test").unwrap();
            remember(directory.path(), &servers).unwrap();
            assert_eq!(recall(directory.path()).unwrap(), Some(servers));
        }
    }

    #[test]
    fn a_damaged_note_is_told_by_its_file_and_with_what_to_do() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        for corrupt in [&b"127.0.0.1 x 2\n"[..], b"127.0.0.1 1 \xFF\n", b"\n"] {
            fs::write(&path, corrupt).unwrap();
            let message = recall(directory.path()).unwrap_err().to_string();
            assert!(message.starts_with(&path.display().to_string()), "{message}");
            assert!(message.ends_with("remove the file"), "{message}");
        }
    }
}
