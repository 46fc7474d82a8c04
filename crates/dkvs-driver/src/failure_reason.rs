//! Why one server has failed or refused a request. Each reason that a client or a front end acts on has a variant,
//! so that no decision depends on a text.

use dkvs_net::CallError;
use dkvs_proto::message::Refusal;

/// Why a server has failed or refused a request, or could not be asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FailureReason {
    /// The server sheds load.
    #[error("overloaded")]
    Overloaded,
    /// A limit on watchers, or on other requests that wait, is reached.
    #[error("overloaded: too many are waiting; try again later")]
    TooManyWaiters,
    /// The client has no capacity for another call.
    #[error("too many requests are under way already")]
    TooManyRequests,
    /// The server's disk is full.
    #[error("disk full: {path} has {free} bytes free, but needs {needed}")]
    DiskFull {
        /// The server's data directory.
        path: String,
        /// The free bytes.
        free: u64,
        /// The free bytes that the write needs.
        needed: u64,
    },
    /// A register's proposer has refused a change, because the disks of too many owners are full.
    #[error("disk full: too few owners have space; see 'dkvs-client status'")]
    OwnersFull,
    /// The server's copy of the key cannot be used until it is repaired.
    #[error("its copy of the key is corrupt or outdated, and being repaired from the other owners")]
    Corrupt,
    /// A long script or transaction has reserved the register. The change may succeed afterwards.
    #[error("a long script or transaction holds the key")]
    Held,
    /// The register no longer remembers the change, so a retry can never learn its outcome.
    #[error("too many changes have followed to tell whether it was done")]
    Forgotten,
    /// The server refuses the client's ring, and has no newer view.
    #[error("it has yet to learn the membership, or has left the cluster")]
    Behind,
    /// Another server answers at the server's address.
    #[error("another server has taken over its address")]
    AnotherServer,
    /// The servers of a watch have left the cluster in which it began.
    #[error(
        "its servers now form another cluster, perhaps one that was rebuilt from a backup; connect again"
    )]
    ClusterReplaced,
    /// The answer to a `Get::if_short` exceeds a datagram. That call then returns `None`.
    #[error("the answer does not fit a datagram")]
    LongAnswer,
    /// The answer has the wrong type.
    #[error("it answered another question; is it of another release?")]
    UnexpectedAnswer,
    /// Any other reason, as a text for people.
    #[error("{0}")]
    Other(String),
}

impl FailureReason {
    pub(crate) fn is_overload(&self) -> bool {
        matches!(self, Self::Overloaded | Self::TooManyWaiters | Self::TooManyRequests)
    }

    pub(crate) fn is_full_disk(&self) -> bool {
        matches!(self, Self::DiskFull { .. } | Self::OwnersFull)
    }
}

impl From<String> for FailureReason {
    fn from(text: String) -> Self {
        Self::Other(text)
    }
}

impl From<&str> for FailureReason {
    fn from(text: &str) -> Self {
        Self::Other(text.into())
    }
}

impl From<&CallError> for FailureReason {
    fn from(error: &CallError) -> Self {
        if matches!(error, CallError::Overloaded { .. }) {
            Self::Overloaded
        } else if matches!(error, CallError::Full) {
            Self::TooManyRequests
        } else {
            Self::Other(error.to_string())
        }
    }
}

impl From<&Refusal> for FailureReason {
    fn from(refusal: &Refusal) -> Self {
        match refusal {
            Refusal::Overloaded => Self::Overloaded,
            Refusal::AnotherServer => Self::AnotherServer,
            Refusal::Damaged => Self::Corrupt,
            Refusal::DiskFull { path, free, needed } => {
                Self::DiskFull { path: path.clone(), free: *free, needed: *needed }
            }
            Refusal::WrongRing { ring } => {
                format!("it has yet to learn the membership, or its servers.txt differs (ring {ring})").into()
            }
            Refusal::NoVote => {
                "it does not vote on registers: its disk is not confirmed yet, or has lost votes".into()
            }
            Refusal::NotOwner => "it does not own the key".into(),
            Refusal::BadContext => {
                "the context is corrupt, too old, or of another key: get the key again".into()
            }
            Refusal::TooLong { what, len, len_max } => {
                format!("the {what} has {len} bytes; at most {len_max} are allowed").into()
            }
            Refusal::Invalid(reason) => reason.clone().into(),
            Refusal::Storage(reason) => format!("its storage failed: {reason}").into(),
            Refusal::Stopping => "it is stopping".into(),
            Refusal::TooManySiblings { siblings, .. } => {
                format!("the key has {siblings} siblings, too many for a put").into()
            }
        }
    }
}
