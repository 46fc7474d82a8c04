//! Redis in a run: the real front end on some servers' machines, and clients that speak RESP to it.
//!
//! ```text
//!   workload ──> requests ──> connection ══ TCP ══> front_end ──> its own server, and the others
//! ```

pub(crate) mod front_end;

pub(crate) mod workload;

mod requests;

mod bank;

mod stream;

mod connection;

/// The port of all front ends.
const PORT: u16 = 6379;
