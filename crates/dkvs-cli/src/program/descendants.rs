//! Finds the children of this process, their children, and so on.
//!
//! On Linux this process adopts their orphans, so none escapes. Elsewhere a process is lost from sight when its parent
//! ends.

use std::collections::BTreeMap;

use nix::unistd::{self, getsid};
use rustix::process::{Pid, getpid};

/// A process that has not ended.
pub(super) struct Descendant {
    pub(super) pid: Pid,
    /// Whether it has left the session of this process.
    pub(super) is_daemon: bool,
}

pub(super) fn adopt_orphans() {
    // If this call fails, only descendants whose parents are alive are found.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
}

pub(super) fn list() -> Vec<Descendant> {
    let mut children = BTreeMap::<i32, Vec<i32>>::new();
    for (pid, parent) in process_table().iter().filter_map(|row| running(row)) {
        children.entry(parent).or_default().push(pid);
    }
    let mut found = Vec::<i32>::new();
    let mut parents = vec![getpid().as_raw_nonzero().get()];
    while let Some(parent) = parents.pop() {
        let own = children.remove(&parent).unwrap_or_default();
        found.extend(&own);
        parents.extend(own);
    }
    found.into_iter().filter_map(describe).collect()
}

/// `None` if the process has ended meanwhile.
fn describe(pid: i32) -> Option<Descendant> {
    let session = getsid(Some(unistd::Pid::from_raw(pid))).ok()?;
    Some(Descendant { pid: Pid::from_raw(pid)?, is_daemon: getsid(None) != Ok(session) })
}

/// The id and the parent in a row of the table. `None` for a zombie.
fn running(row: &str) -> Option<(i32, i32)> {
    let mut words = row.split_whitespace();
    let pid = words.next()?.parse().ok()?;
    words.next().filter(|state| !state.starts_with('Z'))?;
    Some((pid, words.next()?.parse().ok()?))
}

/// A row for each process, which begins with its id, its state and its parent.
#[cfg(target_os = "linux")]
fn process_table() -> Vec<String> {
    let row = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.ok()?;
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The state and the parent follow the process's name, which is in parentheses and may contain any bytes.
        Some(format!("{pid} {}", String::from_utf8_lossy(&stat).rsplit_once(") ")?.1))
    };
    std::fs::read_dir("/proc").into_iter().flatten().filter_map(row).collect()
}

#[cfg(not(target_os = "linux"))]
fn process_table() -> Vec<String> {
    let table =
        std::process::Command::new("ps").args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid="]).output();
    table.map_or(Vec::new(), |table| {
        String::from_utf8_lossy(&table.stdout).lines().map(String::from).collect()
    })
}
