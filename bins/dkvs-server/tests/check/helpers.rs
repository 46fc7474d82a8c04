//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::path::Path;

use crate::helpers::server::{Ended, start};

/// Runs the check, which ends without a banner.
pub(crate) fn check(directory: &Path) -> Ended {
    match start(directory, &["check", "--data-dir", "data"]) {
        Err(ended) => ended,
        Ok(process) => panic!("a check runs no server: {}", process.banner),
    }
}
