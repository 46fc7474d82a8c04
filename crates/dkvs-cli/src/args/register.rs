//! Operations on single registers.

use std::time::Duration;

use bytes::Bytes;
use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser};
use dkvs::register::OperationId;
use dkvs_core::numbering::parse_namespace;

use super::bytes;
use super::numbers::{amount, ttl, version};
use crate::input::ValueArg;

const REGISTER_HELP: &str = "\
A register is a key without siblings: a majority of its servers decides each
change. Each change gets a higher version, which serves as a fencing token.
Registers and the keys of put and get do not share their names.
Redis clients and 'dkvs-client keys --db 101' find the namespace 1 in
database 101.

Exit status, besides those of 'dkvs-client --help':
  3    too few servers answered; nothing was changed
  5    --if-absent or --if-version does not hold; nothing was changed
  6    the outcome is unknown; repeat it with the --id that stderr names

Examples:
  dkvs-client register add visits
  version=$(dkvs-client register set --raw --if-absent user:ada taken)
  dkvs-client register delete --if-version $version user:ada";

#[derive(Debug, clap::Args)]
#[command(after_help = REGISTER_HELP, subcommand_value_name = "COMMAND", subcommand_help_heading = "Commands")]
pub(crate) struct RegisterOp {
    #[command(subcommand)]
    pub(crate) command: RegisterCommand,

    /// The namespace of the register, 0 to 15
    #[arg(long, global = true, value_name = "NAMESPACE", default_value = DB_DEFAULT, value_parser = parse_namespace)]
    #[arg(allow_negative_numbers = true, display_order = 99)]
    pub(crate) db: u8,
}

/// The namespace that Redis clients find in database 101.
const DB_DEFAULT: &str = "1";

#[derive(Debug, Subcommand)]
pub(crate) enum RegisterCommand {
    /// Read the value; prints OK VALUE, or a line for each element of a collection
    Get {
        /// The register to read
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// Print OK VERSION VALUE
        #[arg(long)]
        with_version: bool,
    },
    /// Write a value; prints OK VERSION
    #[command(visible_alias = "put")]
    Set {
        /// The register to write, up to 32768 bytes
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// TEXT, @FILE, - for stdin, or @@TEXT for a text that starts with @; up to 64 MiB
        #[arg(value_parser = OsStringValueParser::new().map(ValueArg::read))]
        value: ValueArg,
        /// Let the value expire after this time: 500ms, 30s, 5m, 1h, 7d, or seconds without a unit
        #[arg(long, value_name = "D", value_parser = ttl, allow_hyphen_values = true)]
        ttl: Option<Duration>,
        /// Write only if the register has no value
        #[arg(long, conflicts_with = "if_version")]
        if_absent: bool,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Add to a counter, which begins at 0; prints OK SUM
    Add {
        /// The register with the counter
        #[arg(value_parser = bytes())]
        key: Bytes,
        /// The number to add; it may be negative
        #[arg(default_value = "1", value_parser = amount, allow_negative_numbers = true)]
        amount: i64,
        /// Let the counter expire after this time, unless it has an expiry already: 500ms, 30s, 5m, 1h, 7d
        #[arg(long, value_name = "D", value_parser = ttl, allow_hyphen_values = true)]
        ttl: Option<Duration>,
        /// Add only if the register has no value
        #[arg(long, conflicts_with = "if_version")]
        if_absent: bool,
        #[command(flatten)]
        options: ChangeOptions,
        /// Print OK VERSION SUM
        #[arg(long)]
        with_version: bool,
    },
    /// Delete the value, whether there is one or not; prints OK
    #[command(visible_aliases = ["del", "rm"])]
    Delete {
        /// The register to delete
        #[arg(value_parser = bytes())]
        key: Bytes,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

/// Options of all changes.
#[derive(Debug, clap::Args)]
pub(crate) struct ChangeOptions {
    /// Change the register only if its value has this version
    #[arg(long, value_name = "VERSION", value_parser = version, allow_negative_numbers = true)]
    pub(crate) if_version: Option<u64>,
    /// Repeat a change whose outcome was unknown, with the id that it printed. It then counts once
    #[arg(long, value_name = "HEX")]
    pub(crate) id: Option<OperationId>,
}

impl RegisterCommand {
    pub(crate) fn key(&self) -> &Bytes {
        let (Self::Get { key, .. }
        | Self::Set { key, .. }
        | Self::Add { key, .. }
        | Self::Delete { key, .. }) = self;
        key
    }

    /// The id of the change that this one repeats.
    pub(crate) fn id(&self) -> Option<OperationId> {
        match self {
            Self::Get { .. } => None,
            Self::Set { options, .. } | Self::Add { options, .. } | Self::Delete { options, .. } => {
                options.id
            }
        }
    }
}

/// Like [`dkvs::check_key`], but a register's key may be empty.
pub(crate) fn check_key(key: &[u8]) -> Result<(), dkvs::Error> {
    if key.is_empty() { Ok(()) } else { dkvs::check_key(key) }
}
