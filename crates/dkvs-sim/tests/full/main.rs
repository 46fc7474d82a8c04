//! The second tier: simulations that compute for long.

#[path = "../all/datacenters/sites.rs"]
#[allow(dead_code, reason = "the first tier uses the rest")]
mod sites;

mod determinism;
mod failure_detection;
mod fleet;
mod membership;
mod replication;
mod stops;
