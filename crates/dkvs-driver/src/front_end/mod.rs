//! What only the front ends and our own tools call. Nothing else in the crate depends on it.
//!
//! A front end runs in a server's process. It sets up its driver, which reaches that server without the
//! network (`local`). It runs `commands` on registers, and answers `cached_reads`. The Redis front end also
//! copies `large_values`, `counts` keys, asks for the goals of `eviction`, and calls its `peers`. `FLUSHDB`,
//! restores and imports use [`write_run`].

pub mod cache_metrics;
mod cached_reads;
mod cached_registers;
mod commands;
mod counts;
mod eviction;
mod large_values;
mod local;
mod peers;
mod setup;
pub mod write_run;
