//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

pub(crate) mod backup;
pub(crate) mod bulk;
pub(crate) mod bundles;
pub(crate) mod cluster;
pub(crate) mod endings;
pub(crate) mod inspection;
pub(crate) mod kinds;
pub(crate) mod registers;
pub(crate) mod restore;
pub(crate) mod streams;
pub(crate) mod waiting;
