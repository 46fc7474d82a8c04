//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use crate::helpers::cluster::{Ran, client, ran};

/// Verifies a file in a directory without a `servers.txt`.
pub(crate) fn verify(file: &[u8], options: &[&str]) -> Ran {
    let directory = tempfile::tempdir().expect("a directory");
    std::fs::write(directory.path().join("file"), file).expect("a file");
    ran(client(directory.path()).args(["verify", "file"]).args(options))
}
