//! Helpers for both tiers.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::process::{Command, Stdio};

use dkvs_tests::processes::Process;

use crate::helpers::cluster::{Cluster, client};

/// The client with these words, and then `last` as one argument.
pub(crate) fn command(cluster: &Cluster, words: &str, last: &str) -> Command {
    let mut command = client(cluster.directory.path());
    command.env("PATH", "/usr/bin:/bin").args(["--timeout", "30s"]).args(words.split(' ')).arg(last);
    command
}

/// Holds the lock `nightly` with a shell that has run `first`.
pub(crate) fn holder(cluster: &Cluster, ttl: &str, first: &str) -> Process {
    let script = format!("{first}; echo holds >&2; while sleep 0.1; do :; done");
    let holder = Process::spawn(
        &mut command(cluster, &format!("lock --ttl {ttl} nightly -- sh -c"), &script),
        Stdio::piped(),
    );
    holder.wait_for_log("holds");
    holder
}
