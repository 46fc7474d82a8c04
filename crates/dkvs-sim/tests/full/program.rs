//! The simulator's program runs a short seed of each kind.

use std::process::Command;

/// Returns the line about a run without violations. It has the hash of all events.
fn passes(flags: &str) -> String {
    let mut simulator = Command::new(env!("CARGO_BIN_EXE_dkvs-sim"));
    let output = simulator.args(["--steps", "60"]).args(flags.split(' ')).output().expect("it starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{flags}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout.lines().find(|line| line.contains(": trace ")).expect("a line about the run").to_owned()
}

#[test]
fn a_seed_repeats_its_run_in_another_process() {
    assert_eq!(passes("--seed 1"), passes("--seed 1"));
}

#[test]
fn a_seed_with_registers_and_membership_changes_keeps_the_invariants() {
    passes("--seed 2 --registers --changes");
}

#[test]
fn a_seed_with_datacenters_and_watches_keeps_the_invariants() {
    passes("--seed 3 --datacenters --watches");
}

#[test]
fn a_seed_with_keys_that_merge_keeps_the_invariants() {
    passes("--seed 4 --merging");
}

#[test]
fn a_seed_with_items_keeps_the_invariants() {
    passes("--seed 5 --items");
}

#[test]
fn a_seed_with_large_collections_keeps_the_invariants() {
    passes("--seed 6 --collections");
}
