//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs `dkvs-server keygen`. Returns its output, or its error.
pub(crate) fn keygen(directory: &Path, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkvs-server"));
    let done = command.arg("keygen").args(arguments).current_dir(directory).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    if done.status.success() { Ok(text(done.stdout)) } else { Err(text(done.stderr)) }
}

/// Runs `dkvs-server keygen > cluster.key`.
pub(crate) fn make_key(directory: &Path) {
    let file = File::create(directory.join("cluster.key")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_dkvs-server"));
    assert!(command.arg("keygen").stdout(Stdio::from(file)).status().unwrap().success());
}
