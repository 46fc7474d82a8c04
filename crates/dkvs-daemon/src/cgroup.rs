//! Finds the memory limit of this process in Linux's control groups.
//!
//! A cgroup is limited by itself and by all of its ancestors. `/proc/self/cgroup` names the cgroup, and
//! `/proc/self/mountinfo` says which part of the hierarchy is mounted where. A container usually sees only its own
//! part:
//!
//! ```text
//!   /ecs                       hidden
//!   /ecs/task       1 GiB      hidden; version 1 tells its limit in memory.stat, and version 2 does not
//!   /ecs/task/app   no limit   mounted at /sys/fs/cgroup
//! ```
//!
//! The crate `procfs` reads no limits of cgroups, and does not decode the escapes in the paths of mounts.

use std::path::{Path, PathBuf};

/// Version 1 writes a number near 2^63 for no limit.
const UNLIMITED_MIN: u64 = 1 << 62;

/// The memory limit that the cgroups of a process show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CgroupLimit {
    /// The lowest of their limits.
    Bytes(u64),
    /// No limit is visible, but the process cannot see all of its cgroups.
    Unknown,
    /// There is no limit.
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// Where the files of a cgroup are.
struct Location {
    mount_point: PathBuf,
    /// The cgroup's directory, relative to the mount point.
    directory: PathBuf,
}

/// Finds the memory limit of this process. `read` returns the text of a file.
pub(crate) fn limit(read: impl Fn(&Path) -> Option<String>) -> CgroupLimit {
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let Some((version, cgroup)) = memory_cgroup(&cgroups) else { return CgroupLimit::None };
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let Location { mount_point, directory } = locate(&mounts, version, cgroup);
    let limits = directory.ancestors().flat_map(|each| limits_in(&mount_point.join(each), version, &read));
    if let Some(bytes) = limits.filter(|bytes| *bytes < UNLIMITED_MIN).min() {
        return CgroupLimit::Bytes(bytes);
    }
    // The root of a hierarchy is recognized by its files, which differ from those of other cgroups.
    let has = |name: &str| read(&mount_point.join(name)).is_some();
    let sees_root = match version {
        Version::One if has("memory.limit_in_bytes") => has("release_agent"),
        Version::Two if has("cgroup.controllers") => !has("cgroup.type"),
        // No hierarchy is mounted there, so only the cgroup's path shows whether it is the root.
        Version::One | Version::Two => cgroup == Path::new("/"),
    };
    if sees_root { CgroupLimit::None } else { CgroupLimit::Unknown }
}

/// Finds the version and path of the process's memory cgroup. On a machine with both versions, the memory controller
/// belongs to version 1 if that lists it.
fn memory_cgroup(cgroups: &str) -> Option<(Version, &Path)> {
    let mut unified = None;
    for line in cgroups.lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(':'))
        else {
            continue;
        };
        if lists_memory(controllers) {
            return Some((Version::One, Path::new(path)));
        }
        if controllers.is_empty() {
            unified = Some((Version::Two, Path::new(path)));
        }
    }
    unified
}

fn lists_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

/// Finds a cgroup's files. Prefers the mount that shows the most ancestors, and falls back to the usual mount point.
fn locate(mounts: &str, version: Version, cgroup: &Path) -> Location {
    let locations = mounts.lines().filter_map(|line| location_in(line, version, cgroup));
    locations.max_by_key(|location| location.directory.components().count()).unwrap_or_else(|| {
        let mount_point = match version {
            Version::One => "/sys/fs/cgroup/memory",
            Version::Two => "/sys/fs/cgroup",
        };
        Location { mount_point: mount_point.into(), directory: cgroup.iter().skip(1).collect() }
    })
}

/// Locates the cgroup under one mount. A line of `mountinfo` reads `ID PARENT DEVICE ROOT MOUNT_POINT … - TYPE SOURCE
/// OPTIONS`.
fn location_in(line: &str, version: Version, cgroup: &Path) -> Option<Location> {
    let (mount, file_system) = line.split_once(" - ")?;
    let [kind, _, options] = file_system.split(' ').collect::<Vec<_>>()[..] else { return None };
    let is_wanted = match version {
        Version::One => kind == "cgroup" && lists_memory(options),
        Version::Two => kind == "cgroup2",
    };
    if !is_wanted {
        return None;
    }
    let mut paths = mount.split(' ').skip(3).map(unescaped);
    let directory = cgroup.strip_prefix(paths.next()?).ok()?.into();
    Some(Location { mount_point: paths.next()?.into(), directory })
}

/// Decodes the kernel's octal escapes in a path. The names of systemd's units often have a backslash.
fn unescaped(path: &str) -> String {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

/// The limits that the files of one cgroup state.
fn limits_in(directory: &Path, version: Version, read: impl Fn(&Path) -> Option<String>) -> Vec<u64> {
    let read = |name| read(&directory.join(name));
    let texts = match version {
        Version::One => {
            let stat = read("memory.stat").unwrap_or_default();
            let inherited = stat.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            [read("memory.limit_in_bytes"), inherited.map(str::to_owned)]
        }
        // Above memory.high the kernel throttles a process. "max" means no limit.
        Version::Two => [read("memory.max"), read("memory.high")],
    };
    texts.into_iter().flatten().filter_map(|text| text.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNLIMITED: &str = "9223372036854771712\n";
    const UNIFIED: &str = "30 24 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn limit_with(cgroups: &str, mounts: &str, files: &[(&str, &str)]) -> CgroupLimit {
        let all = [&[("/proc/self/cgroup", cgroups), ("/proc/self/mountinfo", mounts)], files].concat();
        limit(|path| all.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| text.to_string()))
    }

    #[test]
    fn the_limit_is_the_least_of_all_cgroups_above_the_process() {
        let unit = |own, slice| {
            let files = [
                ("/cg/cgroup.controllers", "memory\n"),
                ("/cg/system.slice/dkvs.service/memory.max", own),
                ("/cg/system.slice/memory.high", slice),
            ];
            limit_with("0::/system.slice/dkvs.service\n", UNIFIED, &files)
        };
        assert_eq!(unit("max\n", "max\n"), CgroupLimit::None);
        assert_eq!(unit("4096\n", "max\n"), CgroupLimit::Bytes(4_096));
        assert_eq!(unit("4096\n", "7\n"), CgroupLimit::Bytes(7));
        assert_eq!(limit_with("0::/\n", "", &[("/sys/fs/cgroup/memory.max", "5\n")]), CgroupLimit::Bytes(5));
        assert_eq!(limit(|_| None), CgroupLimit::None);
    }

    #[test]
    fn version_1_shows_the_limit_of_a_task_around_the_container() {
        let cgroups = "5:cpu,cpuacct:/other\n4:memory:/ecs/a\\x2db/inner\n0::/\n";
        let mounts = "1 0 0:1 / /cpu ro - cgroup cgroup rw,cpu\n\
                      2 0 0:2 /ecs/a\\134x2db /my\\040memory ro - cgroup cgroup rw,memory\n";
        let container = |inner, stat| {
            let files = [
                ("/my memory/memory.limit_in_bytes", UNLIMITED),
                ("/my memory/memory.stat", stat),
                ("/my memory/inner/memory.limit_in_bytes", inner),
            ];
            limit_with(cgroups, mounts, &files)
        };
        assert_eq!(container(UNLIMITED, "rss 1\nhierarchical_memory_limit 9\n"), CgroupLimit::Bytes(9));
        assert_eq!(container("6\n", "hierarchical_memory_limit 9\n"), CgroupLimit::Bytes(6));
        assert_eq!(container(UNLIMITED, ""), CgroupLimit::Unknown);
    }

    #[test]
    fn no_limit_is_believed_only_of_a_whole_hierarchy() {
        let container =
            [("/cg/cgroup.controllers", ""), ("/cg/cgroup.type", ""), ("/cg/memory.max", "max\n")];
        assert_eq!(limit_with("0::/\n", UNIFIED, &container), CgroupLimit::Unknown);
        assert_eq!(limit_with("0::/\n", UNIFIED, &container[..1]), CgroupLimit::None);
        assert_eq!(limit_with("0::/kubepods/pod1\n", "", &[]), CgroupLimit::Unknown);

        let machine = [
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", UNLIMITED),
            ("/sys/fs/cgroup/memory/release_agent", ""),
        ];
        assert_eq!(limit_with("4:memory:/user.slice\n", "", &machine), CgroupLimit::None);
    }
}
