//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

pub(crate) mod bundles;
pub(crate) mod changes;
pub(crate) mod credentials;
pub(crate) mod datacenters;
pub(crate) mod durability;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod http_registers;
pub(crate) mod http_watch;
pub(crate) mod load;
pub(crate) mod long_values;
pub(crate) mod real_disks;
pub(crate) mod register_processes;
pub(crate) mod releases;
pub(crate) mod restarts;
pub(crate) mod strangers;
