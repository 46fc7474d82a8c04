//! Helpers for tests of background work: plans that run it often, and functions that wait for its results.

pub mod anti_entropy;
pub mod hints;
pub mod reaping;
