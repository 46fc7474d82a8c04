//! Clusters with several datacenters.

#[allow(dead_code, reason = "the second tier uses the rest")]
pub(crate) mod sites;

mod failover;
mod links;
mod membership;
mod merging;
mod redis;
mod replication;
mod scopes;
