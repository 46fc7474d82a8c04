//! Seeds repeat their runs, checkers find violations, and stories of whole clusters in simulated time.

mod checkers;
mod datacenters;
mod determinism;
mod distance;
mod eviction;
mod failure_detection;
mod fleet;
mod large_fleets;
mod membership;
mod merging;
mod merging_expiry;
mod merging_size;
mod network_faults;
mod outages;
mod program;
mod replication;
mod round_trips;
mod seed;
mod stops;
mod watches;
