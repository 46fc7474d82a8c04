//! DKVS under deterministic simulation.
//!
//! Many servers and clients of the real code run in one process, on one thread, over a simulated network,
//! clock and disk. One seed decides everything: the requests of clients, the faults and their times, the
//! order of datagrams. The same seed always gives the same run, event for event. So a failure found among a
//! million runs can be repeated as often as needed.
//!
//! ```text
//!   seed ──> plan: servers, clients, quorums, faults
//!              └──> world: turmoil's hosts and network, SimSocket, Disk, skewed clocks
//!                     └──> history: requests and answers of clients         ┐
//!                     └──> census: records on each disk                     ┴──> invariants
//! ```
//!
//! Reading order: [`run`] (one seed, start to end); [`plan`], [`workload`], `client`, `registers` and `redis` (the
//! requests); `byzantine`, [`faults`], [`nemesis`] and [`world`] (the faults); [`socket`], [`network_faults`],
//! [`disk`] and [`clock`] (the simulated parts); then [`history`], [`checkers`] and [`invariants`]. See
//! docs/internals/testing.md for usage.
//!
//! The simulator has no threads, real sockets or real files. One task runs at a time, and time passes in
//! steps of 1 to 10 ms. Races between threads and the behaviour of kernels and file systems need tests on
//! real processes.

pub mod run;

pub mod plan;

mod names;

pub mod workload;

mod client;

mod registers;

mod redis;

mod watches;

mod readers;

mod server;

mod byzantine;

mod operator;

mod swaps;

pub mod faults;

pub mod nemesis;

pub mod world;

mod witnesses;

pub mod socket;

pub mod tcp;

pub mod network_faults;

mod uplink;

pub mod disk;

pub mod clock;

pub mod host;

pub mod shared;

pub mod recorder;

pub mod trace;

pub mod seed;

pub mod history;

pub mod checkers;

pub mod invariants;

pub mod fleet;
