//! Sizes caches and budgets by the memory that the process may use: that of its machine, or the limit of its cgroup.
//!
//! The caches take about a third of it. The rest is for requests in flight, and for the kernel's cache of files.

use std::fs;
use std::path::{Path, PathBuf};

use dkvs_storage::DiskConfig;

use crate::config::Config;

const MIB: u64 = 1 << 20;

/// A server with less has smaller budgets than the libraries' defaults. It is assumed on a system that does not tell.
pub(crate) const USUAL_BYTES: u64 = 4 << 30;

/// What a busy server needs beside its record cache, with some margin.
const RESERVED_BYTES: u64 = 384 * MIB;

/// A server with less gets the shares of one with this much.
const SERVER_BYTES_MIN: u64 = 64 * MIB;

/// The memory of this process, and the number of servers that share it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    pub(crate) bytes: u64,
    pub(crate) servers: u64,
}

/// The settings of each server, with defaults for those that the operator has not given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryShares {
    pub(crate) table_bytes_max: usize,
    pub(crate) cache_bytes_max: u64,
    pub(crate) log_bytes_max: u64,
    pub(crate) redis_request_bytes_max: usize,
    /// For the copies that wait for a slow owner. It has no setting.
    pub(crate) background_bytes_max: usize,
    /// The Redis front end's cache of pages. It has no setting either.
    pub(crate) front_end_page_bytes: usize,
}

impl Memory {
    pub(crate) fn of_process(servers: usize) -> Self {
        let servers = servers.max(1) as u64;
        let bytes = limit(|path| fs::read_to_string(path).ok()).unwrap_or(USUAL_BYTES * servers);
        Self { bytes, servers }
    }

    /// If the memory is small, starts this program again with an allocator that keeps no spare pages. The allocator
    /// reads its options before `main`. Nothing may have read from a pipe so far.
    #[cfg(target_os = "linux")]
    pub(crate) fn restart_if_small(self) {
        use std::ffi::OsStr;
        use std::os::unix::ffi::OsStrExt;
        use std::os::unix::process::CommandExt;
        use std::process::Command;

        /// Huge pages, and freed pages that are kept for a second, take up to 200 MiB for each server.
        const SPARE_PAGES_BYTES_MIN: u64 = 900 * MIB;
        const ALLOCATOR_OPTIONS: [&str; 2] = ["MIMALLOC_ALLOW_THP", "MIMALLOC_PURGE_DELAY"];

        let unset: Vec<_> =
            ALLOCATOR_OPTIONS.into_iter().filter(|name| std::env::var_os(name).is_none()).collect();
        if self.bytes / self.servers >= SPARE_PAGES_BYTES_MIN || unset.is_empty() {
            return;
        }
        // Unlike `env::args`, these also name a dynamic loader or a symbolic link by which the program was started.
        let program = OsStr::from_bytes(rustix::param::linux_execfn().to_bytes());
        let Ok(line) = fs::read("/proc/self/cmdline") else { return };
        let line = line.strip_suffix(&[0]).unwrap_or(&line);
        let mut arguments = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
        let Some(name) = arguments.next() else { return };
        let options = unset.into_iter().map(|name| (name, "0"));
        // After an error the server still works, with less margin.
        let _ = Command::new(Path::new(".").join(program)).arg0(name).args(arguments).envs(options).exec();
    }
}

impl MemoryShares {
    pub(crate) fn new(config: &Config, Memory { bytes, servers }: Memory) -> Self {
        let server_bytes = (bytes / servers).max(SERVER_BYTES_MIN);
        let spare_bytes = server_bytes.saturating_sub(RESERVED_BYTES);
        let table_bytes = (server_bytes / 4).min(spare_bytes / 2).max(server_bytes / 16);
        let table_bytes_max = config.table_bytes_max.unwrap_or(saturated(table_bytes));
        // Whoever gives the servers small caches does not want a large one in the front end.
        let page_bytes = (table_bytes_max as u64 / 8).saturating_mul(servers).max(32 * MIB).min(bytes / 32);
        let log_bytes = DiskConfig::default().log_bytes_max.min(server_bytes / 64);
        let request_bytes =
            saturated(bytes / 3).clamp(32 << 20, dkvs_redis::Config::default().request_bytes_max);
        Self {
            table_bytes_max,
            cache_bytes_max: config.cache_bytes_max.unwrap_or(server_bytes / 16),
            log_bytes_max: config.log_bytes_max.unwrap_or(log_bytes),
            redis_request_bytes_max: config.redis_request_bytes_max.unwrap_or(request_bytes),
            background_bytes_max: saturated(server_bytes.min(USUAL_BYTES) / 16),
            front_end_page_bytes: saturated(page_bytes),
        }
    }
}

fn saturated(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The least of the machine's memory and of the limits of the process's cgroups, on Linux.
fn limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|info| total_bytes(&info));
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // A cgroup without a limit has "max" or a huge number.
    let limits = cgroups.lines().flat_map(limit_files).filter_map(|file| read(&file)?.trim().parse().ok());
    limits.chain(machine).min()
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1_024)
}

/// The files that may limit the cgroup in a line of `/proc/self/cgroup`. Its ancestors limit it too, and in a container
/// its own files are often those of the root.
fn limit_files(line: &str) -> Vec<PathBuf> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (mount, names): (_, &[_]) = match fields.next() {
        Some("") => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
        Some(controllers) if controllers.split(',').any(|controller| controller == "memory") => {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        Some(_) | None => return Vec::new(),
    };
    let cgroup = Path::new(fields.next().unwrap_or_default().trim_start_matches('/'));
    let directories = cgroup.ancestors().map(|ancestor| Path::new(mount).join(ancestor));
    directories.flat_map(|directory| names.iter().map(move |name| directory.join(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn limit_with(cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let machine =
            [("/proc/meminfo", "MemTotal:  8388608 kB\nMemFree: 1 kB\n"), ("/proc/self/cgroup", cgroups)];
        let all = [&machine, files].concat();
        limit(|path| all.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| text.to_string()))
    }

    #[test]
    fn the_limit_is_the_least_of_the_machine_and_of_all_cgroups_above_the_process() {
        let unit = "0::/system.slice/dkvs.service\n";
        let own = "/sys/fs/cgroup/system.slice/dkvs.service/memory.max";
        assert_eq!(limit_with(unit, &[(own, "max\n")]), Some(8 * GIB));
        assert_eq!(limit_with(unit, &[(own, "4096\n")]), Some(4_096));
        assert_eq!(
            limit_with(unit, &[(own, "4096\n"), ("/sys/fs/cgroup/system.slice/memory.high", "7\n")]),
            Some(7)
        );
        assert_eq!(limit_with("0::/\n", &[("/sys/fs/cgroup/memory.max", "5\n")]), Some(5));

        let docker = "5:cpu,cpuacct:/docker/ab\n4:memory:/docker/ab\n0::/\n";
        let root = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit_with(docker, &[(root, "6\n")]), Some(6));
        assert_eq!(limit_with(docker, &[(root, "9223372036854771712\n")]), Some(8 * GIB));
        assert_eq!(limit(|_| None), None);
    }

    #[test]
    fn caches_follow_the_memory_of_each_server_unless_they_are_set() {
        let mib = |config: &Config, bytes, servers| {
            let it = MemoryShares::new(config, Memory { bytes, servers });
            [it.table_bytes_max as u64, it.cache_bytes_max, it.log_bytes_max, it.front_end_page_bytes as u64]
                .map(|bytes| bytes / MIB)
        };
        let default = Config::default();
        assert_eq!(mib(&default, GIB, 1), [256, 64, 16, 32]);
        assert_eq!(mib(&default, GIB / 2, 1), [64, 32, 8, 16]);
        assert_eq!(mib(&default, 24 * GIB, 3), [2_048, 512, 16, 768]);
        assert_eq!(mib(&default, GIB / 2, 64), [4, 4, 1, 16]);

        let given = Config {
            table_bytes_max: Some(8 << 20),
            cache_bytes_max: Some(2 * MIB),
            log_bytes_max: Some(64 * MIB),
            ..default
        };
        assert_eq!(mib(&given, 24 * GIB, 3), [8, 2, 64, 32]);
    }
}
