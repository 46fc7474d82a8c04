//! What Linux tells of a process in `/proc/PID/stat`. Other systems tell nothing here.

use std::path::Path;

use procfs_core::FromRead;
pub use procfs_core::process::Stat;

use crate::to_f64;

/// `USER_HZ`: the unit of times in `/proc`, whatever the kernel's own tick rate.
const TICKS_PER_S: f64 = 100.0;

/// The state of the process with this directory in `/proc`.
#[must_use]
pub fn stat_in(directory: &Path) -> Option<Stat> {
    Stat::from_file(directory.join("stat")).ok()
}

/// The state of this process.
#[must_use]
pub fn own_stat() -> Option<Stat> {
    stat_in(Path::new("/proc/self"))
}

/// A time of a [`Stat`], in seconds.
#[must_use]
pub fn seconds(ticks: u64) -> f64 {
    to_f64(ticks) / TICKS_PER_S
}
