//! Plans with frequent background work, and waits for its results.

pub mod anti_entropy;
pub mod hints;
pub mod reaping;
