//! Tests of the simulator: seeds repeat their runs, and checkers find violations. Servers survive a stop at
//! any moment.

mod checkers;
mod datacenters;
mod determinism;
mod distance;
mod fleet;
mod network_faults;
mod round_trips;
mod seed;
mod stops;
mod watches;
