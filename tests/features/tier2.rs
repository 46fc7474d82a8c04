//! The second tier: most tests with real servers, and those that run for long, or need other programs or privileges.
//!
//! This program has the files that end in `tier2`, and `cargo test --workspace --test full` runs it. A test that lacks
//! something prints `SKIPPED` and the reason.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod anti_entropy {
    mod tier2;
}

mod bundles {
    pub(crate) mod helpers;
}

mod collections {
    mod commands_tier2;
}

mod datacenters {
    pub(crate) mod helpers;
    mod tier2;
}

mod disks {
    mod corruption_tier2;
    pub(crate) mod directories_helpers;
    mod directories_tier2;
    mod no_space_tier2;
}

mod durability {
    mod crash_tier2;
    pub(crate) mod helpers;
    pub(crate) mod restarts_helpers;
    mod restarts_tier2;
    mod tier2;
}

mod health {
    pub(crate) mod helpers;
    mod tier2;
}

mod helpers {
    pub(crate) mod commands;
    pub(crate) mod load;
}

mod hinted_handoff {
    mod tier2;
}

mod http {
    pub(crate) mod helpers;
    mod openapi_tier2;
    mod refusals_tier2;
    pub(crate) mod registers_helpers;
    mod registers_tier2;
    mod tier2;
    mod v2_tier2;
}

mod interface {
    mod tier2;
}

mod job_queues {
    mod backlogs_tier2;
    mod outages_tier2;
    pub(crate) mod tier2;
}

mod live_page {
    mod address_tier2;
    mod browser;
    mod data_tier2;
    mod downloads_tier2;
    mod finding_tier2;
    mod freshness_tier2;
    mod groups_tier2;
    mod layout_tier2;
    mod spaces_tier2;
    mod tier2;
    mod values_tier2;
}

mod long_values {
    pub(crate) mod helpers;
    mod tier2;
}

mod manual {
    mod examples_tier2;
    mod http_tier2;
    mod production_tier2;
    mod reference_tables_tier2;
}

mod membership {
    pub(crate) mod helpers;
    mod tier2;
}

mod monitoring {
    mod info_tier2;
    mod tier2;
}

mod network {
    mod absence_tier2;
    mod addresses_tier2;
    mod frozen_tier2;
    mod lossy_tier2;
}

mod notifications {
    mod keyspace_tier2;
    mod pubsub_tier2;
    mod restarts_tier2;
}

mod quorums {
    mod tables_tier2;
}

mod redis {
    mod connections_tier2;
    mod geo_tier2;
    mod limits_tier2;
    mod memory_tier2;
    mod quorum_keys_tier2;
    pub(crate) mod replies_tier2;
}

mod redis_clients {
    pub(crate) mod applications_tier2;
    mod failover_tier2;
    mod rust_tier2;
    mod tier2;
}

mod registers {
    pub(crate) mod processes_helpers;
    mod processes_tier2;
}

mod releases {
    pub(crate) mod helpers;
    mod numbering_tier2;
    mod recorded_tier2;
    mod rolling_tier2;
    mod tier2;
    mod versions_tier2;
}

mod security {
    pub(crate) mod credentials_helpers;
    mod credentials_tier2;
    mod revocations_tier2;
    pub(crate) mod strangers_helpers;
    mod strangers_tier2;
}

mod tombstone_gc {
    mod tier2;
}

mod watches {
    pub(crate) mod http_helpers;
    mod http_tier2;
    mod job_control_tier2;
}
