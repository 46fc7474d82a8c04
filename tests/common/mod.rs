//! Helpers for the files with the same name in both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

pub(crate) mod changes;
pub(crate) mod datacenters;
pub(crate) mod long_values;
pub(crate) mod real_disks;
pub(crate) mod strangers;
