//! Stories: short scenarios with a few whole servers, in simulated time.
//!
//! Some rules matter only in a rare interleaving, which the simulator may miss in thousands of seeds. A story forces
//! that interleaving by cutting a link or stalling a disk at the right moment. Each story names one rule.
//!
//! Those stories play on a [`stage`]. The others kill servers, damage disks and wait for timeouts or background work.
//! They use the test kit's cluster, from [`dkvs_testkit::simulated`].

#![expect(clippy::unwrap_used, reason = "a story that cannot be played has failed")]

mod anti_entropy;
mod bad_disks;
mod barriers;
mod browsing;
mod bundle_eviction;
mod bundle_expiry;
mod bundle_owners;
mod causality;
mod changes;
mod clusters;
mod counts;
mod empty_disks;
mod eviction;
mod expiry;
mod explain;
mod failures;
mod full_disks;
mod health;
mod hints;
mod items;
mod large_collections;
mod large_readers;
mod listings;
mod long_jobs;
mod long_steps;
mod long_strings;
mod long_values;
mod merging;
mod neighbors;
mod page_commits;
mod read_cache;
mod read_repair;
mod reaping;
mod redis_stage;
mod register_clocks;
mod register_disks;
mod register_stage;
mod register_votes;
mod registers;
mod renames;
mod requests;
mod resends;
mod restarts;
mod rollbacks;
mod runs;
mod scans;
mod shared_messages;
mod sloppy;
mod slow_servers;
mod sweeps;
mod tombstone_gc;
mod tracking;
mod transactions;
mod uploads;
mod waiting;
mod wake_ups;
mod write_runs;

mod stage;
