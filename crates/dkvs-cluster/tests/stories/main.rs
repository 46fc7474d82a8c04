//! Stories of a few whole servers, in simulated time.
//!
//! Some rules matter only in a rare order of events, which the simulator may not meet in thousands of seeds. A story
//! makes that order by hand: it cuts a link or holds a disk at the right moment. Each story names one rule, and a
//! planted bug in `crates/dkvs-sim/mutations` shows that the story fails without the rule.

#![expect(clippy::unwrap_used, reason = "a story that cannot be played has failed")]

mod changes;

mod health;
mod requests;
mod tombstone_gc;

mod stage;

mod network;
