//! Stories: short scenarios with a few whole servers, in simulated time.
//!
//! Some rules matter only in a rare interleaving, which the simulator may miss in thousands of seeds. A story forces
//! that interleaving by cutting a link or stalling a disk at the right moment. Each story names one rule.

#![expect(clippy::unwrap_used, reason = "a story that cannot be played has failed")]

mod changes;
mod clusters;
mod counts;

mod full_disks;
mod health;
mod items;
mod large_collections;
mod listings;
mod long_jobs;
mod neighbors;
mod redis_stage;
mod register_clocks;
mod register_disks;
mod register_stage;
mod registers;
mod requests;
mod restarts;
mod rollbacks;
mod slow_servers;
mod tombstone_gc;
mod transactions;

mod stage;
