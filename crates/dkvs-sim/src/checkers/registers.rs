//! Is the history of one register linearizable? The input names no type of the simulator, so tests with real processes
//! use this checker too.
//!
//! A general search for an order takes exponential time. Versions give the order away: `versions` sorts the answers
//! into the states that clients have seen, and checks that this order fits the times. `gaps` then explains each step
//! from one state to the next, by the change that made it, by changes with an unknown outcome, and by expiry.
//!
//! ```text
//!   seen     absent ──set 10──> 10 (v3) ·····························> 12 (v8) ──delete──> absent (v9)
//!   hidden                              ──add 1, unknown──> 11 ──add 1──┘
//! ```
//!
//! The checker never rejects a linearizable history. It is sharpest if each set writes a value of its own, far from
//! the others, and if increments have few different sizes. Where several unknown changes could explain one step, it
//! leaves all of them free for later steps.

mod gaps;
mod versions;

pub use crate::history::register_operation::{Condition, Operation, Outcome, Request, Time, Value};

/// Checks all operations of one register, in any order. The register has no value at first.
///
/// # Errors
/// Describes the first answer that no order explains.
pub fn check(operations: &[Operation]) -> Result<(), String> {
    let operations = versions::without_repeats(operations)?;
    gaps::explain(&operations, &versions::states(&operations)?)
}
