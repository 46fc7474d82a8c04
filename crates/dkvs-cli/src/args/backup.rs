//! The help and the options of `backup`, `verify` and `restore`.

use std::path::PathBuf;

use bytes::Bytes;
use clap::builder::ValueHint;
use dkvs_core::numbering;

use super::bytes;

pub(super) const BACKUP_HELP: &str = "\
The cluster keeps running. The backup has every write that was acknowledged
before it began. A key that changes meanwhile is in it with its old or its new
value. If too few servers answer to find every key, the backup fails. Each
bundle, which is a database from 0 to 31, is saved as it was at one moment.

The backup grows in FILE.partial, which becomes FILE at the end. So a failure
leaves an older FILE as it was. Only its owner may read the file. It is gzip,
and zcat shows the lines of an export.

Examples:
  dkvs-client backup monday.gz
  dkvs-client backup - | ssh vault 'cat > monday.gz'";

pub(super) const VERIFY_HELP: &str = "\
Reads the whole file. The exit status is 4 if it is cut off, or if any byte of
a backup has changed. A plain export has no checksum, so a changed byte is
found only if it spoils its line.

Example:
  dkvs-client verify monday.gz";

const RESTORE_HELP: &str = "\
Afterwards each key is as in the backup: newer values and siblings are
replaced, keys made since are deleted, and deleted keys come back. Keys that
have expired since stay gone. Registers get higher versions than they ever had.

The restore verifies the whole file, says what it will add, replace and delete,
and asks. Without a terminal it needs --yes, unless the cluster is empty. After
an interruption, run it again with --yes.

Stop the programs that write these keys first. The restore goes key by key: it
undoes a write that comes before it reaches the key, and keeps a later one. A
bundle, which is a database from 0 to 31, is replaced in one step. With --key
or --prefix, all other keys stay as they are, and their programs may go on.

If the backup has revoked names which the cluster still accepts, the restore
revokes them before it writes a key. That needs the role admin.

Examples:
  dkvs-client restore monday.gz --dry-run
  dkvs-client restore monday.gz --prefix user:
  dkvs-client restore monday.gz --db 2 --key cart:17
  dkvs-client restore monday.gz --db 0 --yes";

/// What to restore, and whether to ask.
#[derive(Debug, clap::Args)]
#[command(after_help = RESTORE_HELP)]
pub(crate) struct RestoreOp {
    /// A backup or an export, or - for stdin
    #[arg(value_hint = ValueHint::FilePath)]
    pub(crate) file: PathBuf,
    /// Restore only the key or partition key with this name. It can be given several times
    #[arg(long = "key", value_name = "NAME", value_parser = bytes())]
    pub(crate) names: Vec<Bytes>,
    /// Restore only the keys and partition keys that start with these bytes
    #[arg(long, value_parser = bytes())]
    pub(crate) prefix: Vec<Bytes>,
    /// Restore only the database that had this number in the backup
    #[arg(long, value_name = "DB", value_parser = numbering::parse, allow_negative_numbers = true)]
    pub(crate) db: Vec<u8>,
    /// For a backup with the database numbers of 0.5.0: all programs use the new ones, so leave 0 to 15 open
    #[arg(long)]
    pub(crate) new_numbers: bool,
    /// Only say what would be added, replaced and deleted
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask
    #[arg(long)]
    pub(crate) yes: bool,
}
