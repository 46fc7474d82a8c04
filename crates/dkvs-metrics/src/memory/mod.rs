//! The memory of this process: its limit, its use, and the share of each budget.
//!
//! Like the allocator, the limit belongs to the process, so `dkvs-server` [sets](set) it once, before it starts a
//! server. In any other program, such as the simulator, each budget has its full size.

mod shares;

use std::fs;
use std::sync::OnceLock;

use dkvs_proto::message::admin::{MemoryReport, MemorySource};

pub use self::shares::{Memory, Share};

static OF_PROCESS: OnceLock<(Memory, MemorySource)> = OnceLock::new();

/// Sets the memory of this process. Only the first call has an effect.
pub fn set(memory: Memory, source: MemorySource) {
    OF_PROCESS.get_or_init(|| (memory, source));
}

/// The memory by which this process sizes its budgets.
#[must_use]
pub fn of_process() -> Memory {
    OF_PROCESS.get().map_or(Memory::AMPLE, |(memory, _)| *memory)
}

/// The bytes of a share in this process.
#[must_use]
pub fn share(share: Share) -> usize {
    of_process().share(share)
}

/// Scales a limit in proportion to the share `by`. `full` is the limit's value with [ample](Memory::AMPLE) memory. The
/// result is at least 1.
#[must_use]
pub fn scaled(full: usize, by: Share) -> usize {
    let scaled = full as u128 * share(by) as u128 / Memory::AMPLE.share(by) as u128;
    usize::try_from(scaled).unwrap_or(usize::MAX).max(1)
}

/// The limit and the use. `None` if no limit was set.
#[must_use]
pub fn report() -> Option<MemoryReport> {
    let (memory, source) = *OF_PROCESS.get()?;
    let used = fs::read_to_string("/proc/self/status").ok().and_then(|status| kibibytes(&status, "VmRSS:"));
    Some(MemoryReport::new(memory.bytes, source, used))
}

/// Parses the amount in a line of a file in `/proc`, such as `VmRSS:  5 kB`, and returns it in bytes. The crate
/// `procfs` refuses a whole file that lacks one of many other lines, as those of sandboxes may.
#[must_use]
pub fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let amount = text.lines().find_map(|line| line.strip_prefix(name))?;
    amount.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1_024)
}
