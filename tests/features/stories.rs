//! Stories: short scenarios with a few whole servers, in simulated time. They belong to the first tier.
//!
//! Some rules matter only in a rare interleaving, which the simulator may miss in thousands of seeds. A story forces
//! that interleaving by cutting a link or stalling a disk at the right moment. Each story names one rule.
//!
//! Those stories play on a [`helpers::stage`]. The others kill servers, damage disks and wait for timeouts or
//! background work. They use the test kit's cluster, from [`dkvs_testkit::simulated`].

#![expect(clippy::unwrap_used, reason = "a story that cannot be played has failed")]

mod anti_entropy {
    mod runs_stories;
    mod stories;
    mod write_runs_stories;
}

mod browsing {
    mod counts_stories;
    mod explain_stories;
    pub(crate) mod listings_stories;
    mod stories;
}

mod bundles {
    mod eviction_stories;
    mod expiry_stories;
    mod log_stories;
    mod long_jobs_stories;
    mod long_steps_stories;
    mod owners_stories;
    mod writer_blocking_stories;
    mod writer_failover_stories;
    mod writer_listeners_stories;
    mod writer_stage;
    mod writer_stories;
}

mod collections {
    mod large_readers_stories;
    mod large_stories;
    mod page_commits_stories;
    mod scans_stories;
    pub(crate) mod sweeps_stories;
    mod uploads_stories;
}

mod disks {
    mod empty_stories;
    mod faults_stories;
    pub(crate) mod no_space_stories;
    mod rollbacks_stories;
    mod snapshots_stories;
    mod witnesses_stories;
}

mod durability {
    mod restarts_stories;
}

mod expiry {
    mod clocks_stories;
    mod eviction_stories;
    mod siblings_stories;
    mod stories;
}

mod health {
    mod stories;
}

mod helpers {
    pub(crate) mod commands;
    pub(crate) mod redis_stage;
    pub(crate) mod register_stage;
    pub(crate) mod stage;
}

mod hinted_handoff {
    mod sloppy_stories;
    mod stories;
}

mod items {
    mod stories;
}

mod long_values {
    mod stories;
    mod strings_stories;
}

mod membership {
    mod clusters_stories;
    mod empty_server_stories;
    mod machines_stories;
    mod stories;
}

mod merging {
    mod stories;
}

mod network {
    mod requests_stories;
    mod shared_messages_stories;
    mod slow_servers_stories;
}

mod notifications {
    mod broadcast_stories;
    mod counts_stories;
    mod keyspace_stories;
    mod pubsub_stories;
    mod teams_stories;
    mod tracking_stories;
}

mod quorums {
    mod causality_stories;
    mod failures_stories;
    mod read_repair_stories;
}

mod redis {
    mod barriers_stories;
    mod cluster_mode_stories;
    mod monitor_stories;
    mod neighbors_stories;
    mod numbering_stories;
    mod options_stories;
    mod read_cache_stories;
    mod resends_stories;
    mod scripts_stories;
    mod transactions_stories;
    mod wait_stories;
}

mod registers {
    mod clocks_stories;
    pub(crate) mod disks_stories;
    mod stories;
    mod votes_stories;
}

mod releases {
    mod stories;
}

mod security {
    mod revocations_stories;
}

mod tombstone_gc {
    mod pace_stories;
    mod stories;
}

mod watches {
    pub(crate) mod stories;
    mod wake_ups_stories;
}
