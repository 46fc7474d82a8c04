//! Why an operation, or its work on one key, has failed.

use std::io;
use std::path::PathBuf;

use dkvs::Bytes;
use dkvs::register::RegisterError;

use crate::terminal::{key_text, keys_were};

/// How many refused keys are reported individually.
pub(crate) const REFUSED_SHOWN: u64 = 10;

/// A `String` is the whole message. The caller words the other variants, and chooses the exit status.
#[derive(Debug)]
pub enum Error {
    /// An option or a name of a file is wrong.
    Usage(String),
    /// A write was refused, or would lose data.
    NotChanged(String),
    /// A backup or an export is malformed, corrupt or cut off.
    BadFile(String),
    /// The Redis to import from does not answer as it should.
    Redis(String),
    /// A request has failed.
    Cluster(dkvs::Error),
    /// The same for registers, where no smaller quorum would help.
    Registers(dkvs::Error),
    /// An error of the cluster, with a message that tells how to go on.
    Explained { error: Box<dkvs::Error>, message: String },
    /// A restore has ended after it had changed at least so many keys.
    PartlyRestored { cause: Box<Error>, changed: u64 },
    /// This release cannot decode the register with this key.
    UnknownType(Bytes),
    /// A file cannot be written.
    File { path: PathBuf, error: io::Error },
    /// A temporary file cannot be made, written or read.
    Spool(io::Error),
    /// An export cannot be written to stdout.
    Stdout(io::Error),
    /// The user has pressed Ctrl-C.
    Interrupted { can_resume: bool },
}

/// Why a value from a file or from Redis was not taken. The caller adds where it is from.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InputError {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Spool(#[from] io::Error),
}

impl Error {
    /// Gives up one key or bundle, as if the cluster had refused it.
    pub(crate) fn refusal(reason: impl Into<String>) -> Self {
        Self::Cluster(dkvs::Error::Usage(reason.into()))
    }

    pub fn of_registers(self) -> Self {
        if let Self::Cluster(error) = self { Self::Registers(error) } else { self }
    }

    /// As the end of an import after so many keys.
    pub(crate) fn after(self, keys: u64) -> Self {
        let Self::Cluster(error) = self else { return self };
        Self::Explained { message: with_progress(&error.to_string(), keys), error: error.into() }
    }

    /// As the end of an operation at a quorum key, or at a register in `db`.
    pub(crate) fn at_key(self, db: Option<u8>, key: &Bytes) -> Self {
        let Self::Cluster(error) = self else { return self };
        if error.is_corruption() {
            let message = format!("cannot read \"{}\": {error}. {}", key_text(key), cure(db));
            Self::Explained { error: error.into(), message }
        } else if db.is_some() {
            Self::Registers(error)
        } else {
            Self::Cluster(error)
        }
    }
}

impl From<dkvs::Error> for Error {
    fn from(error: dkvs::Error) -> Self {
        Self::Cluster(error)
    }
}

impl From<RegisterError> for Error {
    fn from(error: RegisterError) -> Self {
        if let RegisterError::Failed(error) = error {
            Self::Cluster(error)
        } else {
            Self::refusal(error.to_string())
        }
    }
}

/// For temporary files. An error of any other file must name that file.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Spool(error)
    }
}

impl InputError {
    pub(crate) fn into_error(self, of_invalid: impl FnOnce(String) -> Error) -> Error {
        match self {
            Self::Invalid(reason) => of_invalid(reason),
            Self::Spool(error) => Error::Spool(error),
        }
    }
}

impl From<String> for InputError {
    fn from(reason: String) -> Self {
        Self::Invalid(reason)
    }
}

/// Adds to the reason for the end of an import how far that has come.
pub(crate) fn with_progress(reason: &str, keys: u64) -> String {
    format!("{reason}; {} imported. Run the same command again to go on", keys_were(keys))
}

fn cure(db: Option<u8>) -> String {
    match db {
        None => {
            "Restore a backup, or put or delete the key. 'dkvs-server check' lists a server's corrupt keys"
                .into()
        }
        Some(db) => format!(
            "It is a register of database {db}. Run 'dkvs-client cluster recover --registers', and then \
             restore a backup"
        ),
    }
}

/// Whether the request may succeed later, as after a restart of servers.
pub(crate) fn is_transient(error: &dkvs::Error) -> bool {
    match error {
        dkvs::Error::Unavailable(_) | dkvs::Error::Unknown(_) | dkvs::Error::Connect { .. } => true,
        dkvs::Error::Refused { .. } => error.kind() == dkvs::ErrorKind::Overloaded,
        dkvs::Error::Usage(_)
        | dkvs::Error::WrongRing { .. }
        | dkvs::Error::Siblings(_)
        | dkvs::Error::TooManySiblings { .. } => false,
    }
}

/// Whether the error is about one key, so that the work on the others can go on.
pub(crate) fn is_refusal(error: &dkvs::Error) -> bool {
    matches!(error, dkvs::Error::Usage(_) | dkvs::Error::Refused { .. } | dkvs::Error::TooManySiblings { .. })
}
