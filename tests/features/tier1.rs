//! The first tier's tests on real sockets: clusters in this process, and one test with the real programs for each
//! feature.
//!
//! Each folder here has the tests of one feature, and the end of a file's name marks its tier. This program has the
//! files that end in `tier1`. `cargo test --workspace --test tests health::` runs those of one feature.

#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

mod anti_entropy {
    mod saved_leaves_tier1;
}

mod browsing {
    mod http_tier1;
    mod listings_tier1;
}

mod bundles {
    mod commands_tier1;
    pub(crate) mod helpers;
    mod tools_tier1;
}

mod collections {
    mod commands_tier1;
    mod streams_tier1;
}

mod datacenters {
    pub(crate) mod helpers;
    pub(crate) mod tier1;
}

mod disks {
    pub(crate) mod directories_helpers;
    mod directories_tier1;
    mod empty_tier1;
    mod no_space_redis_tier1;
}

mod durability {
    pub(crate) mod helpers;
    pub(crate) mod restarts_helpers;
    mod restarts_tier1;
    mod tier1;
}

mod expiry {
    mod eviction_tier1;
}

mod health {
    pub(crate) mod helpers;
    mod tier1;
}

mod helpers {
    pub(crate) mod load;
}

mod http {
    pub(crate) mod helpers;
    mod range_json_tier1;
    pub(crate) mod registers_helpers;
    mod registers_tier1;
    mod tier1;
    mod v2_tier1;
}

mod interface {
    mod library_tier1;
}

mod items {
    mod http_tier1;
}

mod long_values {
    pub(crate) mod helpers;
    mod tier1;
}

mod manual {
    mod readme_tier1;
    mod recipes_tier1;
}

mod membership {
    pub(crate) mod helpers;
    mod tier1;
}

mod merging {
    mod http_tier1;
}

mod monitoring {
    mod activity_tier1;
    mod slow_log_tier1;
    mod tier1;
}

mod network {
    mod lossy_tier1;
}

mod notifications {
    mod pubsub_tier1;
}

mod quorums {
    mod causality_tier1;
    mod failures_tier1;
    mod placement_tier1;
    mod tier1;
}

mod redis {
    mod atomic_tier1;
    mod coalescing_tier1;
    mod limits_tier1;
    mod long_replies_tier1;
    mod monitor_tier1;
    mod numbering_tier1;
    mod quorum_keys_tier1;
    mod replies_tier1;
    mod scripts_tier1;
    mod slow_clients_tier1;
}

mod registers {
    pub(crate) mod processes_helpers;
    mod processes_tier1;
}

mod releases {
    pub(crate) mod helpers;
    mod tier1;
    mod versions_tier1;
}

mod security {
    mod credentials_tier1;
    mod teams_redis_tier1;
    mod teams_tier1;
}

mod watches {
    pub(crate) mod http_helpers;
    mod http_tier1;
}
