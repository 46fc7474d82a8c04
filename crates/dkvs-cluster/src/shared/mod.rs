//! The building blocks that requests, background tasks and membership share. This folder depends on none of them.
//!
//! | module | job |
//! |---|---|
//! | [`owners`] | one interface to local and remote copies |
//! | [`lost_writes`] | fetches what a rolled-back disk lacks of a key, before it counts in a put |
//! | [`runs`] | divides a bulk write among the owners |
//! | [`peers`] | calls to other servers, and the failure detector |
//! | [`datacenters`] | the lag of other datacenters, and the staggering of anti-entropy with them |
//! | [`cluster_clock`] | the median of the servers' clocks |
//! | [`deadline`] | when a request or a call times out |
//! | [`millis`] | durations as milliseconds |
//! | [`exclusion`] | why a server refuses all work |
//! | [`kind`] | what the tasks need to know of quorum keys and of registers |
//! | [`gc_schedule`] | when this server leads tombstone GC, for either kind |

pub(crate) mod owners;

mod lost_writes;

pub(crate) mod runs;

pub(crate) mod peers;

pub(crate) mod datacenters;

pub(crate) mod cluster_clock;

pub(crate) mod deadline;

pub(crate) mod millis;

pub(crate) mod exclusion;

pub(crate) mod kind;

pub(crate) mod gc_schedule;
