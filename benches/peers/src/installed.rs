//! The other programs that this machine has. A missing one is left out of the comparison.

use std::io::Write;
use std::process::Command;

use anyhow::Result;

use crate::{etcd, redis, redis_benchmark};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Installed {
    pub(crate) redis: bool,
    pub(crate) redis_benchmark: bool,
    pub(crate) etcd: bool,
}

impl Installed {
    /// Names each program's version on stderr, or how to install it.
    pub(crate) fn find() -> Result<Self> {
        Ok(Self {
            redis: has(redis::PROGRAM, "redis-server")?,
            redis_benchmark: has(redis_benchmark::PROGRAM, "redis-tools")?,
            etcd: has(etcd::PROGRAM, "etcd-server")?,
        })
    }
}

fn has(program: &str, package: &str) -> Result<bool> {
    let output = Command::new(program).arg("--version").output();
    let message = match &output {
        Ok(output) => String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or(program).to_owned(),
        Err(_) => format!(
            "There is no {program}, so its figures stay empty. To install it: apt-get install {package}"
        ),
    };
    writeln!(std::io::stderr(), "{message}")?;
    Ok(output.is_ok())
}
