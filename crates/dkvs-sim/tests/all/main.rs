//! Seeds repeat their runs, checkers find violations, and stories of whole clusters in simulated time.

mod checkers;
mod datacenters;
mod distance;
mod eviction;
mod fleet;
mod merging;
mod merging_expiry;
mod merging_size;
mod network_faults;
mod program;
mod round_trips;
mod seed;
mod watches;
