//! Clusters with several datacenters.

mod sites;

mod failover;
mod membership;
mod redis;
mod replication;
mod scopes;
