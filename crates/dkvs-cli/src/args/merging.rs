//! Operations on quorum keys that merge: counters, sets and hashes.

use std::time::Duration;

use bytes::Bytes;
use clap::Subcommand;

use super::bytes;
use super::numbers::{amount, ttl};

const MERGING_HELP: &str = "\
These are keys of put and get whose concurrent changes merge, even across a cut
between datacenters. A change counts at most once. 'delete KEY' removes the
whole key. A set or a hash has up to 1,024 elements. For numbers that no other
client gets, use 'register add'.

Examples:
  dkvs-client counter add --ttl 1m rate:ada
  dkvs-client members add cart:7 milk tea
  dkvs-client hash add sold:monday tea 3";

#[derive(Debug, Subcommand)]
pub(crate) enum MergingOp {
    /// Count, also while datacenters are cut apart
    #[command(subcommand, after_help = MERGING_HELP)]
    Counter(CounterCommand),
    /// Change and read a set that merges
    #[command(subcommand, after_help = MERGING_HELP)]
    Members(MembersCommand),
    /// Change and read a hash that merges
    #[command(subcommand, after_help = MERGING_HELP)]
    Hash(HashCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum CounterCommand {
    /// Add to the counter; prints OK SUM
    Add {
        #[command(flatten)]
        key: ChangedKey,
        #[command(flatten)]
        by: Amount,
    },
    /// Read the sum; an absent counter is 0
    Get(ReadKey),
}

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// Add members; prints OK and how many are new. An addition beats a concurrent removal
    Add(Names),
    /// Remove members; prints OK and how many were there
    Remove(Names),
    /// Print a line for each member
    Get(ReadKey),
}

#[derive(Debug, Subcommand)]
pub(crate) enum HashCommand {
    /// Set fields; prints OK and how many are new. Of concurrent values, the latest wins
    Set {
        #[command(flatten)]
        key: ChangedKey,
        /// Each field, followed by its value
        #[arg(required = true, value_name = "FIELD VALUE", value_parser = bytes())]
        pairs: Vec<Bytes>,
    },
    /// Add to the counter in a field; prints OK SUM
    Add {
        #[command(flatten)]
        key: ChangedKey,
        /// The field with the counter
        #[arg(value_parser = bytes())]
        field: Bytes,
        #[command(flatten)]
        by: Amount,
    },
    /// Remove fields; prints OK and how many were there
    Remove(Names),
    /// Print a line for each field: its name, a tab, and its value
    Get(ReadKey),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReadKey {
    /// The key to read
    #[arg(value_parser = bytes())]
    pub(crate) key: Bytes,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ChangedKey {
    /// The key to change
    #[arg(value_parser = bytes())]
    pub(crate) key: Bytes,
    /// Let the key expire after this time, unless it has an expiry already: 500ms, 30s, 5m, 1h, 7d
    #[arg(long, value_name = "D", value_parser = ttl, allow_hyphen_values = true)]
    pub(crate) ttl: Option<Duration>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Amount {
    /// The number to add; it may be negative
    #[arg(default_value = "1", value_parser = amount, allow_negative_numbers = true)]
    pub(crate) amount: i64,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Names {
    #[command(flatten)]
    pub(crate) key: ChangedKey,
    /// The members or fields
    #[arg(required = true, value_name = "NAME", value_parser = bytes())]
    pub(crate) names: Vec<Bytes>,
}
