//! The ways in which an operation can fail, each with a message and an exit status.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dkvs::register::{CommandError, OperationId, RegisterError};
use dkvs::{Got, QuorumKind, QuorumReport, Role};
use dkvs_bulk::terminal::{INTERRUPTED_STATUS, counted, escaped, keys_were};

/// Exit status of the program. Scripts depend on the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Success,
    NotFound,
    Usage,
    /// No quorum, no server answered, or the cluster is unhealthy.
    Unavailable,
    Other,
    /// The condition of a register's change does not hold.
    Conflict,
    /// A register's change may have been made. Repeating it is safe only with its id.
    Unknown,
    LockLost,
    /// The exit status of the user's program, which is passed on.
    Program(u8),
    /// Ctrl-C, as shells report it.
    Interrupted,
}

impl Exit {
    pub(crate) fn status(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::NotFound => 1,
            Self::Usage => 2,
            Self::Unavailable => 3,
            Self::Other => 4,
            Self::Conflict => 5,
            Self::Unknown => 6,
            Self::LockLost => 7,
            Self::Program(status) => status,
            Self::Interrupted => INTERRUPTED_STATUS,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.status())
    }
}

/// Why an operation failed: a message for people, a kind for programs, and an exit status.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The command, or a file that it names, is invalid.
    #[error("{0}")]
    Usage(String),
    /// The command is well formed, but does not suit the value of its quorum key. Nothing was changed.
    #[error("{0}")]
    Unsuitable(String),
    /// The key has no value, or its latest sibling is a deletion. The result is kept for its context.
    #[error("not found")]
    NotFound(Box<Got>),
    /// A key that the operation has to read has no value. Nothing was written.
    #[error("not found: {}{hint}", escaped(key))]
    SourceNotFound { key: Bytes, hint: &'static str },
    /// The register has no value.
    #[error("not found")]
    NoRegister,
    /// A read has failed, and the hint says what kind of key has that name.
    #[error("{cause}")]
    WithHint { cause: Box<Failure>, hint: String },
    /// The condition of a change does not hold. `version` is that of the register's value, if it has one.
    #[error("conflict: the register has {}; nothing was changed", present(*version))]
    Conflict { version: Option<u64> },
    /// The change does not suit the register's value.
    #[error("{0}; nothing was changed")]
    Rejected(CommandError),
    /// Too few acceptors answered, and no smaller quorum would help. Nothing was changed.
    #[error("{0}. Registers need a majority of their servers")]
    NoMajority(QuorumReport),
    /// A register's change may have been made.
    #[error("{reason}. The outcome is unknown: repeat the command with --id {id}, and it counts once")]
    UnknownOutcome { reason: String, id: OperationId },
    /// `lock` has given up waiting.
    #[error("another holds the lock, so the program has not run")]
    LockHeld,
    /// The lease has ended before the program did.
    #[error(
        "the lock was lost before the program had finished: it was deleted, or its lease was not renewed in time"
    )]
    LockLost,
    /// A program could not be started.
    #[error("cannot run {}: {error}", escaped(program.as_encoded_bytes()))]
    NotRun { program: OsString, error: io::Error },
    /// The user's program has failed, and has printed its own reason.
    #[error("exit status {0}")]
    Exited(u8),
    /// The requested part lies outside the value. Nothing was written.
    #[error("POS {pos}, LEN {len} is not inside the value, which has {value_len} bytes")]
    OutOfRange { pos: i64, len: u64, value_len: usize },
    /// The result would be longer than a value may be. Nothing was written.
    #[error("the values together have more than {len_max} bytes, the most that a value may have")]
    TooLong { len_max: usize },
    /// No server sent the client its ring. No operation was sent.
    #[error("{}", no_ring(*named_by, report))]
    NoRing { named_by: Option<&'static str>, report: QuorumReport },
    /// No server answered an inspection.
    #[error("no server answered")]
    NobodyAnswered,
    /// The servers would refuse the credential for this command. Nothing was sent.
    #[error(
        "this needs a credential with the role admin, and DKVS_CREDENTIAL has the role {0}: make one with \
         'dkvs-server keygen --client NAME --role admin'"
    )]
    NeedsAdmin(Role),
    /// Servers answered, and the cluster has a problem.
    #[error("unhealthy: {}", .0.join("; "))]
    Unhealthy(Vec<String>),
    /// A benchmark read values that no benchmark had written for their keys.
    #[error("{0} gets found a value that no benchmark wrote for that key")]
    WrongValues(u64),
    /// No operation of a benchmark succeeded.
    #[error("no operation succeeded")]
    NothingMeasured,
    /// The library failed. Only after [`dkvs::Error::Unknown`] may something have been written.
    #[error("{}", with_advice(_0))]
    Client(dkvs::Error),
    /// A membership change, a restore or an import was refused. Nothing has changed, unless this is the `cause` of a
    /// partial failure.
    #[error("{0}")]
    NotChanged(String),
    /// A membership change may have begun.
    #[error("{0}. The change may have begun: 'dkvs-client cluster status' will tell")]
    UnknownChange(QuorumReport),
    /// A temporary file cannot be made, written or read.
    #[error(
        "cannot use a temporary file: {0}. Such files go to {dir}: set TMPDIR to a writable directory \
         with enough space",
        dir = std::env::temp_dir().display()
    )]
    Spool(io::Error),
    /// The operation succeeded, but writing its result to stdout failed.
    #[error("cannot write to stdout: {0}")]
    Stdout(io::Error),
    /// The user pressed Ctrl-C.
    #[error("{}", interrupted(*can_resume))]
    Interrupted { can_resume: bool },
    /// The terminal cannot be used for a prompt.
    #[error("cannot use the terminal: {0}")]
    Terminal(String),
    /// A file cannot be written.
    #[error("cannot write {}: {error}", crate::passwords::without_password(&path.to_string_lossy()))]
    File { path: PathBuf, error: io::Error },
    /// A backup or an export is malformed, corrupt or cut off.
    #[error("{0}")]
    BadFile(String),
    /// Some keys of an import were refused, or do not fit.
    #[error("{} not imported", keys_were(*.0))]
    NotAllImported(u64),
    /// A library error, with a message that adds its likely cause or what to do next.
    #[error("{message}")]
    Explained { error: Box<dkvs::Error>, message: String },
    /// A restore has ended before the last key, or some keys were refused.
    #[error(
        "{cause}. The restore is incomplete, {}: remove the cause, and run it again with --yes",
        changed_before(*changed)
    )]
    PartlyRestored { cause: Box<Failure>, changed: u64 },
    /// The delete of a range has ended before its last item.
    #[error("{cause}. At least {} deleted before: run it again for the rest", counted(*deleted, "item"))]
    PartlyDeleted { cause: Box<Failure>, deleted: u64 },
    /// The Redis server to import from does not answer as it should.
    #[error("{0}")]
    Redis(String),
    /// The check of a Redis has found something that DKVS lacks.
    #[error("this Redis does not fit")]
    DoesNotFit,
    /// A register has a type or an encoding that this release does not know.
    #[error("cannot read the value of the register {}: use a newer dkvs-client", escaped(.0))]
    UnknownType(Bytes),
    /// A register has a stream, which only Redis clients show.
    #[error("the register {} is a stream: read it with a Redis client, as with XRANGE", escaped(.0))]
    IsStream(Bytes),
    /// The runtime did not start. Nothing was sent.
    #[error("cannot start: {0}")]
    Runtime(io::Error),
}

fn no_ring(named_by: Option<&str>, report: &QuorumReport) -> String {
    match named_by {
        Some(name) => format!("{name}: {report}. {IS_SILENT}"),
        None => format!(
            "no servers.txt here, and {report}: start a cluster with 'dkvs-server', or name its servers \
             with --connect HOST:PORT,... or --servers FILE. {IS_SILENT}"
        ),
    }
}

/// A server with a cluster key does not answer unauthenticated callers, not even with a refusal.
const IS_SILENT: &str = "A cluster with a key answers only if DKVS_CREDENTIAL has a valid credential, of a \
    secret that is not dropped. A revoked client needs a new name";

/// Whether the reads of this process wait for several datacenters.
pub(crate) static READS_CROSS: AtomicBool = AtomicBool::new(false);

fn with_advice(error: &dkvs::Error) -> String {
    if let dkvs::Error::Unavailable(report) = error
        && report.kind == QuorumKind::Read
        && report.acked() > 0
    {
        if READS_CROSS.load(Ordering::Relaxed) {
            return format!("{error}. Start the others, or read from one datacenter: --scope local");
        } else if report.acked() >= report.needed {
            return format!(
                "{error}. A server that is being filled does not count yet: start the others, or wait"
            );
        }
        return format!("{error}. Start the others, or read from fewer servers: -r {}", report.acked());
    }
    error.to_string()
}

fn present(version: Option<u64>) -> String {
    version.map_or_else(|| "no value".into(), |version| format!("a value, with version {version}"))
}

fn changed_before(keys: u64) -> String {
    match keys {
        0 => "and may have changed some keys".into(),
        keys => format!("after changing at least {}", counted(keys, "key")),
    }
}

fn interrupted(can_resume: bool) -> &'static str {
    if can_resume { "interrupted; run the same command again to go on" } else { "interrupted" }
}

impl From<dkvs::Error> for Failure {
    fn from(error: dkvs::Error) -> Self {
        if matches!(error, dkvs::Error::Usage(_) | dkvs::Error::Rejected(_)) {
            Self::Usage(error.to_string())
        } else {
            Self::Client(error)
        }
    }
}

impl From<RegisterError> for Failure {
    fn from(error: RegisterError) -> Self {
        match error {
            RegisterError::Conflict { version } => Self::Conflict { version },
            RegisterError::Rejected(error) => Self::Rejected(error),
            RegisterError::Failed(error) => Self::of_registers(error),
            error => Self::NotChanged(error.to_string()),
        }
    }
}

impl From<dkvs_bulk::Error> for Failure {
    fn from(error: dkvs_bulk::Error) -> Self {
        use dkvs_bulk::Error;
        match error {
            Error::Usage(text) => Self::Usage(text),
            Error::NotChanged(text) => Self::NotChanged(text),
            Error::BadFile(text) => Self::BadFile(text),
            Error::Redis(text) => Self::Redis(text),
            Error::Cluster(error) => error.into(),
            Error::Registers(error) => Self::of_registers(error),
            Error::Explained { error, message } => Self::Explained { error, message },
            Error::PartlyRestored { cause, changed } => {
                Self::PartlyRestored { cause: Box::new(Self::from(*cause)), changed }
            }
            Error::UnknownType(key) => Self::UnknownType(key),
            Error::File { path, error } => Self::File { path, error },
            Error::Spool(error) => Self::Spool(error),
            Error::Stdout(error) => Self::Stdout(error),
            Error::Patch { reason, .. } => Self::NotChanged(reason),
            Error::Interrupted { can_resume } => Self::Interrupted { can_resume },
        }
    }
}

impl Failure {
    /// Like `from`, but without the advice to use a smaller `-r`, which does not apply to registers.
    pub(crate) fn of_registers(error: dkvs::Error) -> Self {
        if let dkvs::Error::Unavailable(report) = &error
            && report.kind == QuorumKind::Read
        {
            return Self::NoMajority(report.clone());
        }
        error.into()
    }

    /// Explains a wrong ring, or one whose servers do not answer, by naming the source that it came `from`.
    pub(crate) fn of_ring(error: dkvs::Error, from: &str) -> Self {
        let hint =
            if let dkvs::Error::WrongRing { .. } = error { String::new() } else { format!(". {IS_SILENT}") };
        let message = format!("{error}; the client has its list of servers from {from}{hint}");
        Self::Explained { error: error.into(), message }
    }

    /// The failure's `kind` in JSON, and its exit status.
    pub(crate) fn class(&self) -> (&'static str, Exit) {
        match self {
            Self::Client(error) => client_class(error),
            Self::Explained { error, .. } => client_class(error),
            Self::PartlyRestored { cause, .. }
            | Self::PartlyDeleted { cause, .. }
            | Self::WithHint { cause, .. } => cause.class(),
            Self::Usage(_) | Self::Unsuitable(_) => ("usage", Exit::Usage),
            Self::NotFound(_) | Self::SourceNotFound { .. } | Self::NoRegister => {
                ("not_found", Exit::NotFound)
            }
            Self::Conflict { .. } | Self::LockHeld => ("conflict", Exit::Conflict),
            Self::LockLost => ("lock_lost", Exit::LockLost),
            Self::NotRun { error, .. } => {
                ("io", Exit::Program(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }))
            }
            Self::Exited(status) => ("program", Exit::Program(*status)),
            Self::Rejected(_) | Self::IsStream(_) => ("rejected", Exit::Other),
            Self::UnknownOutcome { .. } => ("unknown", Exit::Unknown),
            Self::WrongValues(_) => ("wrong_value", Exit::Other),
            Self::NoRing { .. } | Self::NoMajority(_) | Self::NobodyAnswered | Self::NothingMeasured => {
                ("unavailable", Exit::Unavailable)
            }
            Self::Unhealthy(_) => ("unhealthy", Exit::Unavailable),
            Self::OutOfRange { .. } => ("out_of_range", Exit::Other),
            Self::TooLong { .. } => ("too_long", Exit::Other),
            Self::Interrupted { .. } => ("interrupted", Exit::Interrupted),
            Self::BadFile(_) => ("bad_file", Exit::Other),
            Self::NotAllImported(_) | Self::NotChanged(_) | Self::NeedsAdmin(_) => ("refused", Exit::Other),
            Self::UnknownChange(_) => ("unknown", Exit::Unavailable),
            Self::Redis(_) => ("redis", Exit::Other),
            Self::DoesNotFit => ("does_not_fit", Exit::Other),
            Self::UnknownType(_) => ("unknown_type", Exit::Other),
            Self::Terminal(_) | Self::File { .. } | Self::Spool(_) | Self::Stdout(_) | Self::Runtime(_) => {
                ("io", Exit::Other)
            }
        }
    }
}

pub(crate) fn client_class(error: &dkvs::Error) -> (&'static str, Exit) {
    match error {
        dkvs::Error::Usage(_) | dkvs::Error::Rejected(_) => ("usage", Exit::Usage),
        dkvs::Error::Connect { .. } | dkvs::Error::UnexpectedAnswer { .. } | dkvs::Error::Unavailable(_) => {
            ("unavailable", Exit::Unavailable)
        }
        dkvs::Error::Unknown(_) => ("unknown", Exit::Unavailable),
        dkvs::Error::WrongRing { .. } => ("wrong_ring", Exit::Other),
        dkvs::Error::Refused { .. } => ("refused", Exit::Other),
        dkvs::Error::Siblings(_) => ("siblings", Exit::Other),
        dkvs::Error::TooManySiblings { .. } => ("too_many_siblings", Exit::Other),
        _ => ("other", Exit::Other),
    }
}
