//! Operations that wait for a key.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::ValueHint;
use dkvs_core::numbering::parse_namespace;

use super::bytes;
use super::numbers::{count, timeout};

const WATCH_HELP: &str = "\
It prints the present state and then each later one, as OK VALUE or NONE. It
may skip states, but never misses the last one. With --json each line has a
cursor for --after.

The command of --exec gets the value on stdin, and DKVS_FOUND (1 or 0) and
DKVS_CURSOR in its environment. The watch waits for it, and then goes on with
the latest state. A signal goes to the command and its processes, and ends the
watch when they have ended.

Examples:
  dkvs-client watch color
  dkvs-client watch --db 1 --json visits
  dkvs-client watch config --exec 'cat > app.conf && systemctl reload app'";

const LOCK_HELP: &str = "\
Contenders get the lock in the order of their arrival. As with flock, it stays
held until the program and the processes that it has started have ended, also
while the job is suspended. They get the signals that dkvs-client gets. If the
lease cannot be renewed, they get TERM and then KILL, before the lease ends.

If the machine is frozen, the program may outlast the lock. Only the fencing
token in DKVS_LOCK_TOKEN protects against that: send it with each write, and
let the receiver refuse older ones.

Exit status: that of the program, or 128 plus its signal. Besides those of
'dkvs-client --help':
  5    the lock was not free in time; the program has not run
  7    the lock was lost, and the program was ended
  126  the program cannot be run
  127  the program was not found

Examples:
  dkvs-client lock migration -- ./migrate.sh
  dkvs-client lock --no-wait nightly -- make report";

#[derive(Debug, clap::Args)]
#[command(after_help = WATCH_HELP)]
pub(crate) struct WatchOp {
    /// The key to watch
    #[arg(value_parser = bytes())]
    pub(crate) key: Bytes,
    /// Watch the register in this namespace, 0 to 15
    #[arg(long, value_name = "NAMESPACE", value_parser = parse_namespace, allow_negative_numbers = true)]
    pub(crate) db: Option<u8>,
    /// Begin after this state: a cursor of watch, the context of a get or put, or a register's version
    #[arg(long, value_name = "CURSOR")]
    pub(crate) after: Option<String>,
    /// End after this many states
    #[arg(long, value_name = "COUNT", value_parser = count::<u64>, allow_negative_numbers = true)]
    pub(crate) count: Option<u64>,
    /// Run this shell command for each state, instead of printing it
    #[arg(long, value_name = "COMMAND")]
    pub(crate) exec: Option<OsString>,
}

#[derive(Debug, clap::Args)]
#[command(after_help = LOCK_HELP)]
pub(crate) struct LockOp {
    /// The register that is the lock
    #[arg(value_parser = bytes(), value_name = "NAME")]
    pub(crate) key: Bytes,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND", value_hint = ValueHint::CommandName)]
    pub(crate) command: Vec<OsString>,
    /// The namespace of the register, 0 to 15
    #[arg(long, value_name = "NAMESPACE", default_value = "1", value_parser = parse_namespace)]
    #[arg(allow_negative_numbers = true)]
    pub(crate) db: u8,
    /// The lease, from 100ms to 24h. Others wait this long for a holder that has died
    #[arg(long, value_name = "D", default_value = "10s", value_parser = timeout, allow_hyphen_values = true)]
    pub(crate) ttl: Duration,
    /// Give up after waiting this long for the lock
    #[arg(long, value_name = "D", value_parser = timeout, allow_hyphen_values = true)]
    pub(crate) wait: Option<Duration>,
    /// Give up if the lock is held
    #[arg(long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Tell others who this is; 'register get NAME' lists the queue
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) label: String,
}
