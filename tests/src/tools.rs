//! Tests that this machine cannot run, for want of a program or a permission.

use std::fmt::Display;
use std::io::Write;
use std::process::{Command, Stdio};

/// Shows a text to the person at the terminal, even if the test passes. The harness would capture `eprintln!`.
pub fn say(text: impl Display) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Reports that the running test leaves something out.
///
/// # Panics
/// If `DKVS_REQUIRE_ALL` is set, as it is in CI.
pub fn skip(reason: impl Display) {
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    assert!(std::env::var_os("DKVS_REQUIRE_ALL").is_none(), "{test} cannot run: {reason}");
    say(format_args!("{test}: SKIPPED: {reason}"));
}

/// Whether this command succeeds, which checks for a program. Calls [`skip`] if not.
#[must_use]
pub fn has_tool(command: &str, arguments: &[&str]) -> bool {
    let mut command = Command::new(command);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let is_here = command.status().is_ok_and(|status| status.success());
    if !is_here {
        skip(format_args!("{command:?} fails"));
    }
    is_here
}
