//! What a transaction knows of a client that caches keys.

use std::any::Any;

/// The command of a client with tracking. The front end gets it back with the [notes](crate::hooks::Notes) of a commit.
pub trait Tracked: Any + Send + Sync {
    /// Whether the client caches what the command reads.
    fn is_cached(&self) -> bool;

    /// Whether the client wants no invalidations for what the command writes.
    fn has_no_loop(&self) -> bool;
}
