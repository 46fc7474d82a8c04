//! Operations on all keys at once.

use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Subcommand;
use clap::builder::{OsStringValueParser, TypedValueParser, ValueHint};
use dkvs_bulk::RedisUrl;
use dkvs_core::numbering;

use super::backup::{BACKUP_HELP, RestoreOp, VERIFY_HELP};
use super::bytes;
use crate::failure::Failure;

const KEYS_HELP: &str = "\
Prints one key a line, in no order, as soon as the servers send it. Control
characters and bytes that are not text appear as \\x0a, and a backslash as
\\\\. --raw prints the bytes of each key, and --json an object.

With --long the columns are KIND, BYTES, COUNT, TTL and KEY. COUNT is the number
of siblings, elements, items or contenders. 100+ means at least 100.

Examples:
  dkvs-client keys user:
  dkvs-client keys --db 0 'bull:*:failed'
  dkvs-client keys --count
  dkvs-client keys --partitions room:
  dkvs-client keys --db 101 --long";

const EXPORT_HELP: &str = "\
The file has a line of JSON for each key:
  {\"key\":\"color\",\"value\":\"green\",\"written\":[1766076778123,0],\"expires\":...}
  {\"key\":\"cart\",\"siblings\":[{\"value\":\"apples\",...},{\"value\":\"pears\",...}]}
  {\"partition\":\"room:7\",\"sort\":\"0001\",\"value\":\"hello\",...}
  {\"db\":0,\"key\":\"visits\",\"type\":\"string\",\"value\":\"7\",\"version\":1766076778123001}
  {\"db\":0,\"key\":\"jobs\",\"type\":\"list\",\"elements\":[\"a\",\"b\"],\"version\":...}
docs/reference/export.md explains the fields. The last two examples are keys of
a Redis database. They need a majority of their servers; if there is none, an
export with -r 1 leaves them out, and says so.

The export grows in FILE.partial, which becomes FILE at the end. After an
interruption it begins anew, unless you add --resume. Then it goes on with a
FILE.partial that was begun in the last 12 hours, whose keys lack any later
changes. A FILE that ends in .gz is compressed, and cannot be resumed.

An export does not show a single moment. A key that changes meanwhile is in the
file with its old or its new value. But each bundle, which is a database from
0 to 31, is saved as it was at one moment.

Examples:
  dkvs-client export all.jsonl
  dkvs-client export all.jsonl.gz";

const IMPORT_HELP: &str = "\
From a file of 'dkvs-client export':
  Values keep their times, expiries and siblings. Nothing is replaced: if the
  cluster has another value of a key, both stay as siblings. A key that was
  deleted gets its value back.
  To replace and delete keys, use 'dkvs-client restore'.
  A register is written only if it has no value, and gets a higher version than
  in the file.
  A bundle, which is a database from 0 to 31, is written in one step, unless
  it has other keys.
  A line needs only \"key\" and \"value\", so other programs can write such
  files too.
  An item has \"partition\" and \"sort\" in place of \"key\".

From a running Redis or Valkey:
  --check tells whether its keys and commands would fit, and how to import
  them. It needs no cluster, and looks at all databases unless the URL names
  one.
  Strings, hashes, lists, sets, sorted sets and streams are copied with their
  expiries, into the database with the same number unless --db names another.
  A stream keeps its groups, consumers and pending entries.
  Other types, strings over 64 MiB and collections over 1 GiB are named, and
  the exit status is then 4.
  With --db 100, strings become the keys of put and get, which take no other
  type.
  The value in Redis replaces the one in the cluster. A second run does not
  delete keys that Redis has lost since. Any node of a Redis Cluster stands for
  all its masters; the import fails if slots move meanwhile.
  A bundle is replaced in one step. To change a bundle that has keys, the
  import needs --yes.
  The bundle stays as it is if any key would be left out, or if the database in
  Redis is empty.

After an interruption, run the same command again. Importing a line twice
changes nothing: the import reads the keys that the cluster has already, and
goes on with the others. An import from Redis into a bundle goes on only if
both runs have --resume.

Examples:
  dkvs-client import all.jsonl
  dkvs-client import all.jsonl.gz
  zstd -dc all.jsonl.zst | dkvs-client import -
  dkvs-client import redis://127.0.0.1:6379 --check
  dkvs-client import redis://127.0.0.1:6379/0
  dkvs-client import rediss://:PASSWORD@HOST:6379/2 --db 5 --cacert ca.pem";

/// Operations on all keys.
#[derive(Debug, Subcommand)]
pub(crate) enum BulkOp {
    /// List keys, partition keys or the keys of a database
    #[command(after_help = KEYS_HELP)]
    Keys(KeysOp),
    /// Write all keys, items and registers to a file of JSON lines
    #[command(after_help = EXPORT_HELP)]
    Export {
        /// The file to write, or - for stdout
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
        /// Write only the keys on this server's disk, also if it has left its cluster. Each has its latest value,
        /// without times
        #[arg(long, value_name = "HOST:PORT")]
        from: Option<dkvs::ServerName>,
        /// Go on with FILE.partial, which an interrupted export has left
        #[arg(long)]
        resume: bool,
    },
    /// Read keys and values from a file, or from a running Redis
    #[command(after_help = IMPORT_HELP)]
    Import {
        #[arg(help = "A file, - for stdin, or redis[s]://[[USER]:PASSWORD@]HOST[:PORT][/DB]")]
        #[arg(value_name = "FILE|URL", value_hint = ValueHint::FilePath)]
        #[arg(value_parser = OsStringValueParser::new().try_map(Source::read))]
        source: Source,
        /// Copy from Redis into this database, instead of the one that the URL names
        #[arg(long, value_name = "DB", value_parser = numbering::parse, allow_negative_numbers = true)]
        db: Option<u8>,
        /// Let an import from Redis replace a bundle that has keys, and delete those that Redis lacks
        #[arg(long, conflicts_with = "check")]
        yes: bool,
        /// Keep the progress of an import into a bundle in this directory, and go on from there
        #[arg(long, value_name = "DIR", conflicts_with = "check", value_hint = ValueHint::DirPath)]
        resume: Option<PathBuf>,
        /// Copy nothing, but tell whether the Redis would fit; exit status 4 if not
        #[arg(long, conflicts_with = "db")]
        check: bool,
        #[command(flatten)]
        tls: TlsFiles,
    },
    /// Save all data in a compressed file with a checksum
    #[command(after_help = BACKUP_HELP)]
    Backup {
        /// The file to write, or - for stdout
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Check a backup or an export without a cluster, and sum it up
    #[command(after_help = VERIFY_HELP)]
    Verify {
        /// The file to read, or - for stdin
        #[arg(value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Fill an empty cluster from a backup, or roll a cluster back
    Restore(RestoreOp),
}

#[derive(Debug, clap::Args)]
pub(crate) struct KeysOp {
    /// List only the keys that start with these bytes. With a star it is a pattern of Redis, such as 'user:*:cart'
    #[arg(value_parser = bytes())]
    pub(crate) prefix: Option<Bytes>,
    /// List the partition keys of items, instead of the keys of put and get
    #[arg(long, conflicts_with = "db")]
    pub(crate) partitions: bool,
    /// List the keys of this Redis database instead: 0 to 31, or 101 for the registers of the namespace 1
    #[arg(long, value_name = "DB", value_parser = numbering::parse, allow_negative_numbers = true)]
    pub(crate) db: Option<u8>,
    /// Show the kind, size and time to live of each key. This reads the keys
    #[arg(short, long, conflicts_with = "count")]
    pub(crate) long: bool,
    /// Print only the number of keys
    #[arg(long)]
    pub(crate) count: bool,
}

/// The files for `rediss://`. The options have the names that redis-cli gives them.
#[derive(Debug, clap::Args)]
pub(crate) struct TlsFiles {
    /// For rediss://, trust the authorities in this PEM file instead of the system's
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub(crate) cacert: Option<PathBuf>,
    /// For rediss://, the client certificate, as PEM
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "cert_key")]
    pub(crate) cert: Option<PathBuf>,
    /// For rediss://, the private key of --cert, as PEM
    #[arg(long = "key", value_name = "FILE", value_hint = ValueHint::FilePath, requires = "cert")]
    pub(crate) cert_key: Option<PathBuf>,
}

impl BulkOp {
    /// Refuses options that do not apply to the source of an import.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let Self::Import { source, db, yes, resume, check, tls, .. } = self else { return Ok(()) };
        let usage = |text: &str| Err(Failure::Usage(text.into()));
        let url = if let Source::Redis(url) = source { Some(url) } else { None };
        if url.is_none() && db.is_some() {
            usage("--db applies only to an import from Redis: in a file, each line names its database")
        } else if url.is_none() && *yes {
            usage(
                "--yes applies only to an import from Redis: to replace keys from a file, use 'dkvs-client restore'",
            )
        } else if url.is_none() && resume.is_some() {
            usage("--resume applies only to an import from Redis: that of a file goes on if you run it again")
        } else if url.is_none() && *check {
            usage("--check needs the URL of a Redis, such as redis://127.0.0.1:6379")
        } else if !url.is_some_and(|url| url.is_tls) && (tls.cacert.is_some() || tls.cert.is_some()) {
            usage("--cacert, --cert and --key apply only to a URL that begins with rediss://")
        } else {
            Ok(())
        }
    }
}

impl From<&TlsFiles> for dkvs_bulk::TlsFiles {
    fn from(TlsFiles { cacert, cert, cert_key }: &TlsFiles) -> Self {
        Self { cacert: cacert.clone(), cert: cert.clone(), cert_key: cert_key.clone() }
    }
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
