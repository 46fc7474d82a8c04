//! The programs that this machine has. A missing peer is left out of the comparison.

use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::name::Name;
use crate::redis::Flavor;
use crate::{etcd, garage, redis_benchmark};

const FROM_CONDA: &str = "benches/peers/run --install";

#[derive(Debug)]
pub(crate) struct Installed {
    /// Those that are wanted, and can run.
    pub(crate) systems: Vec<Name>,
    /// Those of the peers that tell theirs.
    pub(crate) versions: Vec<(Name, String)>,
    pub(crate) redis_benchmark: bool,
    /// The directory with the programs of [`Name::Baseline`].
    pub(crate) baseline: Option<PathBuf>,
}

impl Installed {
    /// Names each program's version on stderr, or how to install it. If `wanted` is empty, all systems are.
    pub(crate) fn find(wanted: &[Name], baseline: Option<PathBuf>) -> Result<Self> {
        let mut systems = Vec::new();
        let mut versions = Vec::new();
        for name in Name::all() {
            let is_wanted = wanted.is_empty() || wanted.contains(&name);
            let banner = match name {
                Name::Baseline => baseline.as_ref().map(|_| String::new()),
                _ if !is_wanted => None,
                Name::Dkvs | Name::Echo => Some(String::new()),
                Name::Redis => banner_of(Flavor::Redis.program(), "apt-get install redis-server")?,
                Name::Valkey => banner_of(Flavor::Valkey.program(), FROM_CONDA)?,
                Name::Kvrocks => banner_of(Flavor::Kvrocks.program(), FROM_CONDA)?,
                Name::Etcd => banner_of(etcd::PROGRAM, FROM_CONDA)?,
                Name::Garage => banner_of(garage::PROGRAM, FROM_CONDA)?,
            };
            let Some(banner) = banner else { continue };
            systems.push(name);
            if let Some(version) = version_in(&banner) {
                versions.push((name, version.to_owned()));
            }
        }
        let redis_benchmark = banner_of(redis_benchmark::PROGRAM, "apt-get install redis-tools")?.is_some();
        Ok(Self { systems, versions, redis_benchmark, baseline })
    }
}

/// The first line of the program's `--version`. `None` if it is not installed.
fn banner_of(program: &str, installation: &str) -> Result<Option<String>> {
    let Ok(output) = Command::new(program).arg("--version").output() else {
        let message =
            format!("There is no {program}, so its figures are left out. To install it: {installation}");
        writeln!(std::io::stderr(), "{message}")?;
        return Ok(None);
    };
    let banner = String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or(program).to_owned();
    writeln!(std::io::stderr(), "{banner}")?;
    Ok(Some(banner))
}

/// The first word like `3.4.16`.
fn version_in(banner: &str) -> Option<&str> {
    let is_version =
        |word: &&str| word.contains('.') && word.split('.').all(|part| part.parse::<u32>().is_ok());
    banner.split([' ', '=']).find(is_version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_found_among_other_words() {
        assert_eq!(version_in("Valkey server v=9.1.0 sha=30d80890:0 malloc=jemalloc-5.3.0"), Some("9.1.0"));
        assert_eq!(version_in("etcd Version: 3.4.16"), Some("3.4.16"));
        assert_eq!(version_in("garage git:23647ad"), None);
    }
}
