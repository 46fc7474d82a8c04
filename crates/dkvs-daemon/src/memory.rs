//! Finds the memory that the process may use, and derives from it the defaults of the memory settings that the operator
//! has left out.
//!
//! [`dkvs_metrics::memory`] defines each setting's share.

use std::fmt::{self, Display};
use std::fs;
use std::path::Path;

use dkvs::MemorySource;
use dkvs_metrics::memory::{self, Memory, Share, kibibytes};
use dkvs_net::config::stream_bytes_within;

use crate::cgroup::{self, CgroupLimit};
use crate::config::Config;

const MIB: u64 = 1 << 20;

/// The memory assumed for each server on a system that does not report its memory.
const USUAL_BYTES: u64 = 4 << 30;

/// The memory assumed for each server in a container that shows no limit, and so may have a hidden one.
const MODEST_BYTES: u64 = 1 << 30;

/// The memory limit of this process, and its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    pub(crate) memory: Memory,
    pub(crate) source: MemorySource,
}

/// The memory settings of each server, with defaults for those that the operator has not given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryShares {
    pub(crate) table_bytes_max: usize,
    pub(crate) cache_bytes_max: u64,
    pub(crate) log_bytes_max: u64,
    pub(crate) stream_bytes_max: usize,
    pub(crate) redis_request_bytes_max: usize,
    pub(crate) redis_connections_max: usize,
    /// The fields from here on have no setting.
    pub(crate) change_bytes_max: usize,
    pub(crate) background_bytes_max: usize,
    pub(crate) redis_reply_bytes_max: usize,
    pub(crate) front_end_page_bytes: usize,
    /// The read caches of all threads of both front ends together.
    pub(crate) read_cache_bytes: usize,
}

impl MemoryLimit {
    /// Finds the limit for a process with this many `servers`, and this many `sites`, which are sets of front ends.
    pub(crate) fn find(config: &Config, servers: usize, sites: usize) -> Self {
        let read = |path: &Path| fs::read_to_string(path).ok();
        let machine = read(Path::new("/proc/meminfo")).and_then(|info| kibibytes(&info, "MemTotal:"));
        let servers = servers.max(1) as u64;
        let (bytes, source) = choose(machine, cgroup::limit(read), config, servers);
        Self { memory: Memory { bytes, servers, sites: sites as u64 }, source }
    }

    /// If memory is scarce, re-executes this program with options that make the allocator keep no spare pages. That is
    /// necessary because the allocator reads its options before `main`. Call this before anything reads from a pipe.
    #[cfg(target_os = "linux")]
    pub(crate) fn restart_if_small(self) {
        use std::ffi::OsStr;
        use std::os::unix::ffi::OsStrExt;
        use std::os::unix::process::CommandExt;
        use std::process::Command;

        /// The least memory per server with which the allocator may keep spare pages. Huge pages, and freed pages that
        /// are kept for a second, take up to 200 MiB for each server.
        const SPARE_PAGES_BYTES_MIN: u64 = 900 * MIB;
        const ALLOCATOR_OPTIONS: [&str; 2] = ["MIMALLOC_ALLOW_THP", "MIMALLOC_PURGE_DELAY"];

        let unset: Vec<_> =
            ALLOCATOR_OPTIONS.into_iter().filter(|name| std::env::var_os(name).is_none()).collect();
        if self.memory.bytes / self.memory.servers >= SPARE_PAGES_BYTES_MIN || unset.is_empty() {
            return;
        }
        // Unlike `env::args`, these sources also name the dynamic loader or symbolic link through which the program was
        // started.
        let program = OsStr::from_bytes(rustix::param::linux_execfn().to_bytes());
        let Ok(line) = fs::read("/proc/self/cmdline") else { return };
        let line = line.strip_suffix(&[0]).unwrap_or(&line);
        let mut arguments = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
        let Some(name) = arguments.next() else { return };
        let options = unset.into_iter().map(|name| (name, "0"));
        // If `exec` fails, the server still works, with less spare memory.
        let _ = Command::new(Path::new(".").join(program)).arg0(name).args(arguments).envs(options).exec();
    }
}

/// The line of the banner.
impl Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Memory { bytes, servers, .. } = self.memory;
        write!(f, "{} MiB", bytes / MIB)?;
        if servers > 1 {
            write!(f, " for {servers} servers")?;
        }
        if self.source == MemorySource::Assumed {
            f.write_str(", assumed because no limit is visible; in a container, set one")?;
        } else {
            write!(f, ", the limit of the {}", self.source.name())?;
        }
        let used = memory::report().and_then(|report| report.used);
        used.map_or(Ok(()), |used| write!(f, "  ({} MiB in use)", used / MIB))
    }
}

impl MemoryShares {
    pub(crate) fn new(config: &Config, memory: Memory) -> Self {
        let share = |share| memory.share(share);
        let table_bytes_max = config.table_bytes_max.unwrap_or(share(Share::Records));
        // An operator who gives the servers small caches does not want a large page cache in the front end either.
        let servers = usize::try_from(memory.servers).unwrap_or(1);
        let page_bytes = (table_bytes_max / 8).saturating_mul(servers).max(32 << 20);
        let connections = memory.connections().min(dkvs_redis::Config::default().connections_max);
        Self {
            table_bytes_max,
            cache_bytes_max: config.cache_bytes_max.unwrap_or(share(Share::Indexes) as u64),
            // The share covers three WAL segments, and the setting is the length of one.
            log_bytes_max: config.log_bytes_max.unwrap_or(share(Share::Unflushed) as u64 / 3),
            stream_bytes_max: config.stream_bytes_max.unwrap_or(stream_bytes_within(share(Share::Streams))),
            // The other half of the share is for the one request that may exceed this budget.
            redis_request_bytes_max: config.redis_request_bytes_max.unwrap_or(share(Share::Requests) / 2),
            redis_connections_max: config.redis_connections_max.unwrap_or(connections),
            change_bytes_max: share(Share::Uncommitted),
            background_bytes_max: share(Share::Copies),
            redis_reply_bytes_max: share(Share::Replies),
            front_end_page_bytes: page_bytes.min(share(Share::PageCache)),
            read_cache_bytes: share(Share::ReadCaches),
        }
    }
}

/// The bytes that a process may use, given those of its machine.
fn choose(machine: Option<u64>, cgroup: CgroupLimit, config: &Config, servers: u64) -> (u64, MemorySource) {
    let of_process = match cgroup {
        CgroupLimit::Bytes(bytes) => Some((bytes, MemorySource::Cgroup)),
        CgroupLimit::Unknown => {
            // By default the record cache (`table_bytes_max`) is a quarter of the memory. So a configured size implies
            // four times as much memory.
            let implied = (config.table_bytes_max.unwrap_or(0) as u64).saturating_mul(4);
            Some((implied.max(MODEST_BYTES).saturating_mul(servers), MemorySource::Assumed))
        }
        CgroupLimit::None => None,
    };
    let limits = of_process.into_iter().chain(machine.map(|bytes| (bytes, MemorySource::Machine)));
    limits.min_by_key(|(bytes, _)| *bytes).unwrap_or((USUAL_BYTES * servers, MemorySource::Assumed))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn a_container_that_shows_no_limit_is_modest_unless_it_has_a_large_cache() {
        let usual = Config::default();
        let of_64_gib = |cgroup, config, servers| choose(Some(64 * GIB), cgroup, config, servers);
        assert_eq!(of_64_gib(CgroupLimit::None, &usual, 1), (64 * GIB, MemorySource::Machine));
        assert_eq!(of_64_gib(CgroupLimit::Bytes(GIB), &usual, 3), (GIB, MemorySource::Cgroup));
        assert_eq!(of_64_gib(CgroupLimit::Bytes(99 * GIB), &usual, 1), (64 * GIB, MemorySource::Machine));
        assert_eq!(of_64_gib(CgroupLimit::Unknown, &usual, 3), (3 * GIB, MemorySource::Assumed));
        let large = Config { table_bytes_max: Some(2 << 30), ..Config::default() };
        assert_eq!(of_64_gib(CgroupLimit::Unknown, &large, 1), (8 * GIB, MemorySource::Assumed));
        assert_eq!(choose(Some(GIB / 2), CgroupLimit::Unknown, &usual, 1), (GIB / 2, MemorySource::Machine));
        assert_eq!(choose(None, CgroupLimit::None, &usual, 2), (8 * GIB, MemorySource::Assumed));
    }

    #[test]
    fn a_small_server_takes_fewer_connections_unless_that_is_set() {
        let connections = |redis_connections_max, bytes| {
            let config = Config { redis_connections_max, ..Config::default() };
            MemoryShares::new(&config, Memory { bytes, servers: 1, sites: 1 }).redis_connections_max
        };
        assert_eq!([GIB / 2, GIB, 4 * GIB].map(|bytes| connections(None, bytes)), [2_048, 4_096, 10_000]);
        assert_eq!(connections(Some(20_000), GIB), 20_000);
    }

    #[test]
    fn caches_follow_the_memory_of_each_server_unless_they_are_set() {
        let mib = |config: &Config, bytes, servers| {
            let it = MemoryShares::new(config, Memory { bytes, servers, sites: 1 });
            [it.table_bytes_max as u64, it.cache_bytes_max, it.log_bytes_max, it.front_end_page_bytes as u64]
                .map(|bytes| bytes / MIB)
        };
        let default = Config::default();
        assert_eq!(mib(&default, GIB, 1), [256, 32, 16, 32]);
        assert_eq!(mib(&default, GIB / 2, 1), [32, 12, 8, 8]);
        assert_eq!(mib(&default, 24 * GIB, 3), [2_048, 512, 16, 768]);
        assert_eq!(mib(&default, GIB / 2, 64), [4, 1, 1, 8]);

        let given = Config {
            table_bytes_max: Some(8 << 20),
            cache_bytes_max: Some(2 * MIB),
            log_bytes_max: Some(64 * MIB),
            ..default
        };
        assert_eq!(mib(&given, 24 * GIB, 3), [8, 2, 64, 32]);
    }
}
