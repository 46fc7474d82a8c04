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
    for (pid, parent) in running() {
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

/// The id and the parent of each process that is no zombie.
#[cfg(target_os = "linux")]
fn running() -> Vec<(i32, i32)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    // The links `self` and `thread-self` lead to this process again.
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let stats = directories.filter_map(|entry| dkvs_metrics::process::stat_in(&entry.path()));
    stats.filter(|stat| stat.state != 'Z').map(|stat| (stat.pid, stat.ppid)).collect()
}

#[cfg(not(target_os = "linux"))]
fn running() -> Vec<(i32, i32)> {
    let table =
        std::process::Command::new("ps").args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid="]).output();
    let parse = |row: &str| {
        let mut words = row.split_whitespace();
        let pid = words.next()?.parse().ok()?;
        words.next().filter(|state| !state.starts_with('Z'))?;
        Some((pid, words.next()?.parse().ok()?))
    };
    table.map_or(Vec::new(), |table| {
        String::from_utf8_lossy(&table.stdout).lines().filter_map(parse).collect()
    })
}
