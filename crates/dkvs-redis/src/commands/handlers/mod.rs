//! The handlers that the table names, by topic.

pub(crate) mod bundled;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod connection;
pub(super) mod copy;
pub(crate) mod counts;
pub(crate) mod extensions;
pub(crate) mod flush;
pub(crate) mod geo;
pub(crate) mod hyperloglogs;
pub(crate) mod info;
pub(crate) mod introspection;
pub(crate) mod lcs;
pub(crate) mod listing;
pub(crate) mod pubsub;
pub(crate) mod quorum_expiry;
pub(crate) mod quorum_values;
pub(crate) mod script_kill;
pub(crate) mod scripting;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod slow_log;
pub(crate) mod streams;
pub(crate) mod tracking;
pub(crate) mod values;
pub(crate) mod wait;
