//! Why an operation has failed, or the work on one key.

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
    Cluster(dkvs::Error),
    /// The same for registers, where no smaller quorum would help.
    Registers(dkvs::Error),
    /// An error of the cluster, with a message that tells how to go on.
    Stopped {
        error: Box<dkvs::Error>,
        message: String,
    },
    /// A restore has ended after it had changed at least so many keys.
    PartlyRestored {
        cause: Box<Error>,
        changed: u64,
    },
    /// This release cannot decode the register with this key.
    UnknownType(Bytes),
    /// A file cannot be written.
    File {
        path: PathBuf,
        error: io::Error,
    },
    /// A temporary file cannot be made, written or read.
    Spool(io::Error),
    Stdout(io::Error),
    Interrupted {
        can_resume: bool,
    },
}

impl Error {
    /// The end of an import that has lost the cluster after so many keys.
    pub(crate) fn stopped(error: dkvs::Error, keys: u64) -> Self {
        Self::Stopped { message: with_progress(&error.to_string(), keys), error: error.into() }
    }

    /// The end of an operation after `error` for a quorum key, or for a register in `db`.
    pub(crate) fn of_key(db: Option<u8>, key: &Bytes, error: dkvs::Error) -> Self {
        if error.is_corruption() {
            let message = format!("cannot read \"{}\": {error}. {}", key_text(key), cure(db));
            Self::Stopped { error: error.into(), message }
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

/// Why the work on one key has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error(transparent)]
    Cluster(#[from] dkvs::Error),
    /// The temporary file of a large collection has failed.
    #[error(transparent)]
    Spool(#[from] io::Error),
}

/// An error of which `Cluster::retry` can tell whether it may pass.
pub trait RequestError {
    fn of_cluster(&self) -> Option<&dkvs::Error>;
}

impl KeyError {
    pub(crate) fn into_error(self, of_cluster: impl FnOnce(dkvs::Error) -> Error) -> Error {
        match self {
            Self::Cluster(error) => of_cluster(error),
            Self::Spool(error) => Error::Spool(error),
        }
    }
}

impl RequestError for KeyError {
    fn of_cluster(&self) -> Option<&dkvs::Error> {
        if let Self::Cluster(error) = self { Some(error) } else { None }
    }
}

impl RequestError for dkvs::Error {
    fn of_cluster(&self) -> Option<&dkvs::Error> {
        Some(self)
    }
}

/// The library's general form of a register's error. Like a wrong call, a rejected command would fail again.
pub(crate) fn plain(error: RegisterError) -> dkvs::Error {
    if let RegisterError::Failed(error) = error { error } else { dkvs::Error::Usage(error.to_string()) }
}

pub(crate) fn may_pass(error: &dkvs::Error) -> bool {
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
