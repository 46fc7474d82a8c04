//! Operations on single keys.

use std::time::Duration;

use bytes::Bytes;
use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser};
use dkvs::Context;

use super::bytes;
use super::numbers::{length, ttl};
use crate::input::ValueArg;

/// Operations on keys.
#[derive(Debug, Subcommand)]
pub(crate) enum DataOp {
    /// Write a value
    #[command(visible_alias = "set")]
    Put {
        /// The key to write, 1 to 32768 bytes
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// TEXT, @FILE, - for stdin, or @@TEXT for a text that starts with @
        #[arg(value_parser = OsStringValueParser::new().map(ValueArg::read))]
        value: ValueArg,
        /// Replace exactly the values that a get found; get --json and get --verbose show the context. Without it,
        /// the put replaces all acknowledged values
        #[arg(long, value_name = "HEX")]
        context: Option<Context>,
        /// Let the value expire after this time: 500ms, 30s, 5m, 1h, 7d, or seconds without a unit
        #[arg(long, value_name = "D", value_parser = ttl, allow_hyphen_values = true)]
        ttl: Option<Duration>,
    },
    /// Read a value
    Get {
        /// The key to read
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// Show all siblings (values written at the same time), latest first, each as OK VALUE or DELETED
        #[arg(long)]
        siblings: bool,
        /// Wait until the answer is no older than this context of a put or get, at most for --timeout
        #[arg(long, value_name = "HEX")]
        after: Option<Context>,
    },
    /// Delete a key, whether it exists or not
    #[command(visible_aliases = ["del", "rm"])]
    Delete {
        /// The key to delete
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// Delete exactly the values that a get found; get --json and get --verbose show the context. Without it,
        /// the operation deletes all acknowledged values
        #[arg(long, value_name = "HEX")]
        context: Option<Context>,
    },
    /// Join the values of KEYs, and write the result to DEST
    // KEY and DEST are one list. With DEST as an argument of its own, clap misreads keys that start with a
    // dash.
    #[command(override_usage = "dkvs-client cat [OPTIONS] [--] KEY... DEST")]
    Cat {
        /// The keys to read, and then the key to write
        #[arg(value_parser = bytes(), required = true, num_args = 2.., value_name = "KEY")]
        keys: Vec<Bytes>,
    },
    /// Write a part of the value of KEY to DEST
    Substr {
        /// The key to read
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// First byte of the part: 0 is the first byte of the value, -1 the last one
        #[arg(allow_negative_numbers = true)]
        pos: i64,
        /// Number of bytes; all must lie inside the value
        #[arg(allow_negative_numbers = true, value_parser = length)]
        len: u64,
        /// The key to write
        #[arg(value_parser = bytes())]
        dest: Bytes,
    },
    /// Find the value of one key in the value of another
    ///
    /// Prints the first index, from 0, of the value of NEEDLE in the value of HAYSTACK, or -1.
    Find {
        /// The key whose value is searched
        #[arg(value_parser = bytes())]
        haystack: Bytes,
        /// The key whose value is to be found
        #[arg(value_parser = bytes())]
        needle: Bytes,
    },
}

impl DataOp {
    pub(super) fn keys(&self) -> Vec<&Bytes> {
        match self {
            Self::Put { key, .. } | Self::Get { key, .. } | Self::Delete { key, .. } => vec![key],
            Self::Cat { keys } => keys.iter().collect(),
            Self::Substr { key, dest, .. } => vec![key, dest],
            Self::Find { haystack, needle } => vec![haystack, needle],
        }
    }
}
