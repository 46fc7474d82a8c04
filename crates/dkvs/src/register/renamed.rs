//! The result of [`Register::rename`](super::Register::rename), which is implemented in `front_end/rename.rs`.

use crate::error::Error;

/// How a rename has ended.
#[derive(Debug)]
pub enum Renamed {
    /// The target has the value, and the source was deleted.
    Moved,
    /// The source has no value.
    NoValue,
    /// The target has a value, which was not to be replaced.
    TargetTaken,
    /// Nothing was done: the source changes faster than it can be copied.
    Outpaced,
    /// The target has a copy, and the source was not deleted because it has changed since.
    OnlyCopied,
    /// The target has a copy, and then the rename has failed with this error.
    Interrupted(Error),
}
