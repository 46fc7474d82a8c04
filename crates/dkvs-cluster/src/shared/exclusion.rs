//! Why a running server is *excluded*, which means that it refuses all work. Clients and peers treat an excluded server
//! as down.

use dkvs_core::ring::servers::ServerName;
use dkvs_proto::message::Refusal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exclusion {
    /// The view names another disk, and this one is empty. The server waits until a membership change replaces the old
    /// disk with this one.
    EmptyDisk,
    /// The view names another disk, and this one has data.
    OtherDisk,
    /// The disk was rolled back, for example to a backup.
    OlderCopy,
    /// Another cluster runs under the names of most servers of this ring, or claims this lone server's name.
    OtherCluster,
    /// Another server runs a release that would silently drop some of this one's messages.
    OlderPeer,
    /// The server has left the cluster.
    Left,
}

impl Exclusion {
    /// The reason, phrased to follow the server's name.
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::EmptyDisk => "its disk is empty, and has not replaced the old one yet",
            Self::OtherDisk => "the cluster knows it with another disk",
            Self::OlderCopy => "its data is an older copy, and deleted values could return",
            Self::OtherCluster => "another cluster uses the same server names",
            Self::OlderPeer => {
                "another server, which its log names, is older than 0.6.0: stop all servers, and start them on the new \
                 programs"
            }
            Self::Left => "it has left the cluster",
        }
    }

    /// Logs the reason and the remedy.
    pub(crate) fn log(self, name: &ServerName) {
        let reason = self.reason();
        let name = name.ring_text();
        match self {
            Self::EmptyDisk => tracing::warn!(
                "this server serves nobody: {reason}. It does so by itself if its keys have other copies, all other \
                 servers are up and no other disk is being replaced. Otherwise: \
                 dkvs-client cluster replace --lost {name} {name}. If most disks are empty, \
                 'dkvs-client cluster status' names the command"
            ),
            Self::OtherDisk | Self::OlderCopy => tracing::error!(
                "this server serves nobody: {reason}. Is the data directory the right one? If not, and the right one \
                 is lost, start it with an empty one. If it then waits: \
                 dkvs-client cluster replace --lost {name} {name}"
            ),
            Self::OtherCluster => tracing::error!(
                "this server serves nobody: {reason}. No data was changed. To make it a server of that cluster, move \
                 its data directory aside, and start it on an empty one. To keep its own, stop that cluster, \
                 and restart it"
            ),
            Self::OlderPeer => tracing::error!("this server serves nobody: {reason}"),
            Self::Left => tracing::warn!("this server has left the cluster, and can be stopped"),
        }
    }

    pub(crate) fn refusal(self) -> Refusal {
        Refusal::Storage(self.reason().into())
    }
}
