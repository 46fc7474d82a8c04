//! The memory of a server's process, as operators see it.

use serde::{Deserialize, Serialize};

/// The memory of a process, which all its servers share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemoryReport {
    /// The memory limit in bytes, from which the process sizes its caches and budgets.
    pub limit: u64,
    /// Where the limit comes from.
    pub source: MemorySource,
    /// The resident set size in bytes; `None` if the kernel does not report it.
    pub used: Option<u64>,
}

impl MemoryReport {
    /// A report with these fields.
    #[doc(hidden)]
    #[must_use]
    pub fn new(limit: u64, source: MemorySource, used: Option<u64>) -> Self {
        Self { limit, source, used }
    }
}

/// Where a process's memory limit comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemorySource {
    /// The process may use all memory of its machine.
    Machine,
    /// The process's cgroup, or an ancestor of it, has this limit.
    Cgroup,
    /// The process sees no limit, but one may be hidden, as in a container.
    Assumed,
}

impl MemorySource {
    /// The source's name in JSON and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::Cgroup => "cgroup",
            Self::Assumed => "assumed",
        }
    }
}
