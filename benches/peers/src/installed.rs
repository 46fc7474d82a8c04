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
    pub(crate) redis_benchmark: bool,
    /// The directory with the programs of [`Name::Baseline`].
    pub(crate) baseline: Option<PathBuf>,
}

impl Installed {
    /// Names each program's version on stderr, or how to install it. If `wanted` is empty, all systems are.
    pub(crate) fn find(wanted: &[Name], baseline: Option<PathBuf>) -> Result<Self> {
        let mut systems = Vec::new();
        for name in Name::all() {
            let can_run = match name {
                Name::Baseline => baseline.is_some(),
                _ if !wanted.is_empty() && !wanted.contains(&name) => false,
                Name::Dkvs | Name::Echo => true,
                Name::Redis => has(Flavor::Redis.program(), "apt-get install redis-server")?,
                Name::Valkey => has(Flavor::Valkey.program(), FROM_CONDA)?,
                Name::Kvrocks => has(Flavor::Kvrocks.program(), FROM_CONDA)?,
                Name::Etcd => has(etcd::PROGRAM, FROM_CONDA)?,
                Name::Garage => has(garage::PROGRAM, FROM_CONDA)?,
            };
            if can_run {
                systems.push(name);
            }
        }
        let redis_benchmark = has(redis_benchmark::PROGRAM, "apt-get install redis-tools")?;
        Ok(Self { systems, redis_benchmark, baseline })
    }
}

fn has(program: &str, installation: &str) -> Result<bool> {
    let output = Command::new(program).arg("--version").output();
    let message = match &output {
        Ok(output) => String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or(program).to_owned(),
        Err(_) => {
            format!("There is no {program}, so its figures are left out. To install it: {installation}")
        }
    };
    writeln!(std::io::stderr(), "{message}")?;
    Ok(output.is_ok())
}
