//! What each fuzz target checks, and tests that replay its corpus. `tests/libraries` compiles this module.
//!
//! The targets for the store's files need its private parts, so `dkvs-storage` has their checks and replays.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod checked;

mod collections;
mod command;
mod context;
mod datagram;
mod record;
mod redis;
mod register;
mod script;
mod servers;
mod stream;

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

fn replay(target: &str, check: fn(&[u8])) {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus").join(target);
    let inputs: Vec<_> = fs::read_dir(corpus).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!inputs.is_empty(), "{target} has no corpus");
    for input in inputs {
        let bytes = fs::read(&input).unwrap();
        assert!(catch_unwind(|| check(&bytes)).is_ok(), "{} fails", input.display());
    }
}

#[test]
fn the_corpora_of_the_transport_pass() {
    replay("datagram", datagram::check);
    replay("stream", stream::check);
}

#[test]
fn the_corpora_of_encodings_pass() {
    replay("context", context::check);
    replay("record", record::check);
    replay("register", register::check);
    replay("servers", servers::check);
}

#[test]
fn the_corpora_of_commands_and_scripts_pass() {
    replay("redis", redis::check);
    replay("command", command::check);
    replay("collections", collections::check);
    replay("script", script::check);
}
