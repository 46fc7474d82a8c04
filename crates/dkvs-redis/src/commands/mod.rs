//! The commands: what a request means, and how it starts.
//!
//! ```text
//!   request ──lookup──> a row of the table ──execute──> its handler ──> a plan, or a task ──> keyspace
//! ```
//! A new command is a row in [`table`] and a handler. If it works on the value of one key, its handler is an arm in a
//! parser of the crate `dkvs-commands`, and otherwise a function in [`handlers`].

pub(crate) mod lookup;

pub(crate) mod missing;

pub(crate) mod table;

pub(crate) mod spec;

pub(crate) mod execute;
pub(crate) mod merging;

pub(crate) mod call;

pub(crate) mod handlers;

pub(crate) mod plan;

pub(crate) mod tasks;
