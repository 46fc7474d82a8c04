//! The levels of durability, which clients, servers and the store share.

use serde::{Deserialize, Serialize};

/// How durable a write is when it is acknowledged. Stronger levels compare greater. A write has the stronger of the
/// level that it asks for and the server's own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// The kernel has the write. A killed process loses nothing; a power cut may lose any amount.
    #[default]
    Memory,
    /// As `Memory`, and the server syncs the write to the disk within its flush interval. A power cut loses at most the
    /// writes of that interval.
    Interval,
    /// The write is on the disk, and so is every write that was committed before it.
    Fsync,
}
