//! Operations on all keys at once.

use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser, ValueHint};

use super::bytes;
use super::numbers::database;
use super::redis_url::RedisUrl;

const KEYS_HELP: &str = "\
Prints one key a line, in no order, as soon as the servers send it. Control characters and bytes
that are not text appear as \\x0a, and a backslash as \\\\. --raw prints the bytes of each key, and
--json an object.

Examples:
  dkvs-client keys user:
  dkvs-client keys --count
  dkvs-client keys --db 1";

const EXPORT_HELP: &str = "\
The file has a line of JSON for each key:
  {\"key\":\"color\",\"value\":\"green\",\"written\":[1766076778123,0],\"expires\":1766080000000}
  {\"key\":\"cart\",\"siblings\":[{\"value\":\"apples\",...},{\"value\":\"pears\",...}]}
  {\"db\":1,\"key\":\"visits\",\"type\":\"string\",\"value\":\"7\",\"version\":1766076778123001}
docs/cli.md explains the fields. The last example is a register. Registers need a majority of their
servers; if there is none, an export with -r 1 leaves them out, and says so.

The export grows in FILE.partial, which becomes FILE at the end. After an interruption, run the
same command again: within an hour it goes on with FILE.partial, and later it begins anew.
A FILE that ends in .gz is compressed, and always begins anew.

An export does not show a single moment. A key that changes meanwhile is in the file with its old or
its new value.

Examples:
  dkvs-client export backup.jsonl
  dkvs-client export backup.jsonl.gz";

const IMPORT_HELP: &str = "\
From a file of 'dkvs-client export':
  Values keep their times, expiries and siblings. Nothing is replaced: if the cluster has another
  value of a key, both stay as siblings. A key that was deleted gets its value back.
  A register is written only if it has no value, and gets a higher version than in the file.
  A line needs only \"key\" and \"value\", so other programs can write such files too.

From a running Redis or Valkey:
  Copies strings with their expiries, and counts the keys of other types. The value in Redis
  replaces the one in the cluster. A second run does not delete keys that Redis has lost since.
  Any node of a Redis Cluster stands for all its masters. With --db the strings become registers.

After an interruption, run the same command again. Importing a line twice changes nothing: the
import reads the keys that the cluster has already, and goes on with the others.

Examples:
  dkvs-client import backup.jsonl
  dkvs-client import backup.jsonl.gz
  zstd -dc backup.jsonl.zst | dkvs-client import -
  dkvs-client import redis://127.0.0.1:6379/0
  dkvs-client import --db 1 redis://127.0.0.1:6379/0
  dkvs-client import redis://:PASSWORD@HOST:6379";

/// Operations on all keys.
#[derive(Debug, Subcommand)]
pub(crate) enum BulkOp {
    /// List all keys, or those that start with PREFIX
    #[command(after_help = KEYS_HELP)]
    Keys {
        /// The first bytes of the keys
        #[arg(value_parser = bytes())]
        prefix: Option<Bytes>,
        /// Print only the number of keys
        #[arg(long)]
        count: bool,
        /// List the registers of this database, 0 to 15, instead of the keys of put and get
        #[arg(long, value_name = "DB", value_parser = database, allow_negative_numbers = true)]
        db: Option<u8>,
    },
    /// Write all keys and registers, with their values, to a file
    #[command(after_help = EXPORT_HELP)]
    Export {
        /// The file to write, or - for stdout
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Read keys and values from a file, or from a running Redis
    #[command(after_help = IMPORT_HELP)]
    Import {
        #[arg(help = "A file, - for stdin, or redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DB]")]
        #[arg(value_name = "FILE|URL", value_hint = ValueHint::FilePath)]
        #[arg(value_parser = OsStringValueParser::new().try_map(Source::read))]
        source: Source,
        /// Copy from Redis into the registers of this database, 0 to 15
        #[arg(long, value_name = "DB", value_parser = database, allow_negative_numbers = true)]
        db: Option<u8>,
    },
}

/// The origin of imported keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Stdin,
    File(PathBuf),
    Redis(RedisUrl),
}

impl Source {
    fn read(argument: OsString) -> Result<Self, String> {
        match argument.to_str() {
            Some("-") => Ok(Self::Stdin),
            Some(url) if url.contains("://") => RedisUrl::read(url).map(Self::Redis),
            Some(_) | None => Ok(Self::File(argument.into())),
        }
    }
}
