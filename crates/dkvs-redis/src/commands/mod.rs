//! The commands: what a request means, and how it starts.
//!
//! ```text
//!   request ──lookup──> a row of the table ──execute──> its handler ──> a plan, or a task ──> keyspace
//!                                                                          └──> a job ──> a transaction
//! ```
//! A new command is a row in [`table`] and one function:
//! - If the command can be composed of existing single-key commands, a function in [`handlers`] lists them as a
//!   [`plan`]. A plan works on registers and bundles, in scripts and in `MULTI`, and needs no change to the servers.
//! - A new operation on a value belongs to the crate `dkvs-commands`. Servers run those too, so it needs a new version
//!   of the protocol between servers.
//!
//! A new command also needs a line in `docs/reference/redis-commands.md`. The slow tests (tier 2) then name the other
//! lists of commands that lack it: `dkvs-commands/src/support.txt`, `tests/interface/served.txt` and those in
//! `tests/features`.

pub(crate) mod lookup;

pub(crate) mod limit;

pub(crate) mod missing;

pub(crate) mod hits;

pub(crate) mod table;

pub(crate) mod spec;

pub(crate) mod execute;
pub(crate) mod merging;

pub(crate) mod job;

pub(crate) mod relayed;

pub(crate) mod call;

pub(crate) mod handlers;

pub(crate) mod plan;

pub(crate) mod tasks;
