//! Operations on items. Those on a single item become operations on a key, which is the item's name.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser};
use dkvs::Context;
use dkvs::items::RangeCursor;

use super::bytes;
use super::numbers::{count, ttl};
use crate::input::ValueArg;

const ITEM_HELP: &str = "\
An item is a key of put and get that has two parts. All items of a PARTITION
key lie on the same servers, in the order of their SORT keys, which compare
byte by byte. 'dkvs-client keys --partitions' lists the partition keys.

Examples:
  dkvs-client item put room:7 2026-03-01T09:30:00Z 'good morning'
  dkvs-client item range room:7 --reverse --limit 50
  dkvs-client item delete-range room:7 --below 2026";

const RANGE_HELP: &str = "\
Prints a line for each item: its sort key, a tab, and its latest value. Control
characters and bytes that are not text appear as \\x0a, unless --raw is given.
--json prints an object for each item, with its siblings and context. If
--limit has cut the range, a last object has the cursor in \"next\".

A range is no snapshot: an item that is written meanwhile may be in it or not.

Examples:
  dkvs-client item range customer:7 --prefix 2026-03
  dkvs-client item range sensor:4 --min 2026-03-01 --below 2026-03-08 --count";

#[derive(Debug, clap::Args)]
#[command(after_help = ITEM_HELP, subcommand_value_name = "COMMAND", subcommand_help_heading = "Commands")]
pub(crate) struct ItemOp {
    #[command(subcommand)]
    pub(crate) command: ItemCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ItemCommand {
    /// Write an item
    #[command(visible_alias = "set")]
    Put {
        #[command(flatten)]
        item: ItemKeys,
        /// TEXT, @FILE, - for stdin, or @@TEXT for a text that starts with @
        #[arg(value_parser = OsStringValueParser::new().map(ValueArg::read))]
        value: ValueArg,
        /// Replace exactly the values that a get or a range found; --json shows the context
        #[arg(long, value_name = "HEX")]
        context: Option<Context>,
        /// Let the value expire after this time: 500ms, 30s, 5m, 1h, 7d, or seconds without a unit
        #[arg(long, value_name = "D", value_parser = ttl, allow_hyphen_values = true)]
        ttl: Option<Duration>,
    },
    /// Read an item
    Get {
        #[command(flatten)]
        item: ItemKeys,
        /// Show all siblings, latest first, each as OK VALUE or DELETED
        #[arg(long)]
        siblings: bool,
        /// Wait until the answer is no older than this context of a put or get
        #[arg(long, value_name = "HEX")]
        after: Option<Context>,
    },
    /// Delete an item, whether it exists or not
    #[command(visible_aliases = ["del", "rm"])]
    Delete {
        #[command(flatten)]
        item: ItemKeys,
        /// Delete exactly the values that a get or a range found; --json shows the context
        #[arg(long, value_name = "HEX")]
        context: Option<Context>,
    },
    /// List items in the order of their sort keys
    #[command(after_help = RANGE_HELP)]
    Range {
        #[command(flatten)]
        range: RangeArgs,
        /// Print only the number of items. It reads them all
        #[arg(long)]
        count: bool,
    },
    /// Delete the items of a range, one by one. A value that is written meanwhile may stay
    DeleteRange {
        #[command(flatten)]
        range: RangeArgs,
        /// Delete all items of the partition key
        #[arg(long, conflicts_with_all = NARROWING, required_unless_present_any = NARROWING)]
        all: bool,
    },
    /// Print each new state of an item, or run a command for it, as 'dkvs-client watch' does
    Watch {
        #[command(flatten)]
        item: ItemKeys,
        /// Begin after this state: a cursor of watch, or the context of a get or put
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
        /// End after this many states
        #[arg(long, value_name = "COUNT", value_parser = count::<u64>, allow_negative_numbers = true)]
        count: Option<u64>,
        /// Run this shell command for each state, instead of printing it
        #[arg(long, value_name = "COMMAND")]
        exec: Option<OsString>,
    },
    /// Compare the copies of an item on all servers
    Explain(ItemKeys),
}

/// The options of which a delete needs one, so that a forgotten word does not empty a partition.
const NARROWING: [&str; 6] = ["sort_prefix", "min", "above", "max", "below", "limit"];

#[derive(Debug, clap::Args)]
pub(crate) struct ItemKeys {
    /// The partition key, 1 to 1024 bytes
    #[arg(value_parser = bytes())]
    partition: Bytes,
    /// The sort key, 1 to 1024 bytes
    #[arg(value_parser = bytes())]
    sort: Bytes,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RangeArgs {
    /// The partition key
    #[arg(value_parser = bytes())]
    pub(crate) partition: Bytes,
    /// Only the sort keys that start with these bytes
    #[arg(long = "prefix", value_name = "PREFIX", value_parser = bytes())]
    pub(crate) sort_prefix: Option<Bytes>,
    /// Only this sort key and higher ones
    #[arg(long, value_name = "SORT", value_parser = bytes())]
    pub(crate) min: Option<Bytes>,
    /// Only higher sort keys
    #[arg(long, value_name = "SORT", value_parser = bytes())]
    pub(crate) above: Option<Bytes>,
    /// Only this sort key and lower ones
    #[arg(long, value_name = "SORT", value_parser = bytes())]
    pub(crate) max: Option<Bytes>,
    /// Only lower sort keys
    #[arg(long, value_name = "SORT", value_parser = bytes())]
    pub(crate) below: Option<Bytes>,
    /// Begin with the highest sort key
    #[arg(long)]
    pub(crate) reverse: bool,
    /// End after this many items
    #[arg(long, value_name = "COUNT", value_parser = count::<usize>, allow_negative_numbers = true)]
    pub(crate) limit: Option<usize>,
    /// Go on where --limit has ended the same range
    #[arg(long, value_name = "HEX")]
    pub(crate) cursor: Option<RangeCursor>,
}

impl ItemKeys {
    pub(crate) fn name(&self) -> Result<Bytes, dkvs::Error> {
        dkvs::items::name_of(&self.partition, &self.sort)
    }
}
