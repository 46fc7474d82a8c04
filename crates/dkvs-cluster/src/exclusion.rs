//! Why a running server serves nobody. Clients and other servers treat it as one that is down.

use dkvs_core::ring::servers::ServerName;
use dkvs_proto::message::Refusal;

/// The reason why a server has no place in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exclusion {
    /// Its disk is empty, and the cluster knows its name with another one. It waits until it replaces that disk.
    EmptyDisk,
    /// Its disk has data, and the cluster knows its name with another one.
    OtherDisk,
    /// Its disk is an older copy of the right one, such as a backup.
    OlderCopy,
    /// It has left the cluster.
    Left,
}

impl Exclusion {
    /// The reason, in words that follow the server's name.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::EmptyDisk => "its disk is empty, and has not replaced the old one yet",
            Self::OtherDisk => "the cluster knows it with another disk",
            Self::OlderCopy => "its data is an older copy, and deleted values could return",
            Self::Left => "it has left the cluster",
        }
    }

    /// Tells the operator, with the cure.
    pub(crate) fn log(self, name: &ServerName) {
        let (reason, name) = (self.reason(), name.ring_text());
        match self {
            Self::EmptyDisk => tracing::warn!(
                "this server serves nobody: {reason}. It does so by itself while all other servers are up and no other \
                 disk is being replaced. Otherwise: dkvs-client cluster replace --lost {name} {name}"
            ),
            Self::OtherDisk | Self::OlderCopy => tracing::error!(
                "this server serves nobody: {reason}. Is the data directory the right one? If not, and the right one \
                 is lost, start it with an empty one. If it then waits: dkvs-client cluster replace --lost {name} {name}"
            ),
            Self::Left => tracing::warn!("this server has left the cluster, and can be stopped"),
        }
    }

    /// The answer to a request.
    pub(crate) fn refusal(self) -> Refusal {
        Refusal::Storage(self.reason().into())
    }
}
