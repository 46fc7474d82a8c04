//! Checkers decide whether a history can be right.
//!
//! A checker reasons about a finished run, and knows nothing about servers. [`evidence`] collects the facts
//! that the history proves about each key. Each other checker answers one question:
//!
//! - [`linearizability`]: does some order of the operations on a key with one writer explain all reads?
//! - [`registers`]: does some order of the operations on a register explain all answers?
//! - [`redis`]: which calls of Redis clients count for a key?
//! - `bank`: which steps on several keys has a snapshot seen, and which may have written a key?
//! - `stream`: which entries had been added, or delivered to a group, before a call?
//! - [`causality`]: do the siblings fit the contexts?
//! - [`ranges`]: what does a page prove by leaving an item out?
//! - `merging`: what must an edit or a read of a counter, set or hash have seen?
//! - [`convergence`]: do the disks agree?
//! - [`clocks`]: which times can a server's clock have shown?
//! - [`cluster_time`]: which times can a register have used?
//! - [`memory`]: how would the history look if no server had forgotten a deletion?
//!
//! The [`invariants`](crate::invariants) say which promises these answers must meet.
//!
//! # Time
//! *A precedes B* if A returned at an earlier time than B was called. If both are operations of one client,
//! it is enough that B was called next. Events of two clients in the same microsecond have no order.

pub mod evidence;

pub(crate) mod bank;
pub mod causality;
pub mod clocks;
pub mod cluster_time;
pub mod convergence;
pub mod linearizability;
pub mod memory;
pub(crate) mod merging;
pub mod ranges;
pub mod redis;
pub mod registers;
pub(crate) mod stream;
