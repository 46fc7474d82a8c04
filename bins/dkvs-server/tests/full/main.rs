//! The second tier: tests of the real server binary that need root, and of its build script.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

#[path = "../cli/support.rs"]
#[allow(dead_code, reason = "the first tier uses all of it")]
mod support;

mod commit;
mod root;
