//! Refuses to work beside a server that speaks less than [`OLDEST_PROTOCOL`], and so drops messages in silence.
//!
//! Such a server cannot run on a view that has that protocol. But an older release may have left a view with a lower
//! number, which stays until all servers are up and no membership change is under way. A server that finds an older
//! peer in that time excludes itself. So a rolling upgrade from such a release stops at its first server, and the
//! others keep serving.

use dkvs_core::membership::features::{OLDEST_PROTOCOL, Wish};
use dkvs_core::ring::servers::ServerName;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::view::Standing;
use tokio::time::sleep;

use super::{Membership, POLL};
use crate::shared::exclusion::Exclusion;

impl Membership {
    /// Polls the neighbors for as long as the view admits older servers, because one may start at any time. In epoch 0,
    /// the server that proposes the first view asks them all.
    pub(super) async fn watch_for_older_peers(&self) {
        let peers = &self.owners.peers;
        while peers.ring.epoch() > 0 && self.admits_older_peers() && peers.check().is_ok() {
            join_all_local(peers.neighbors().map(|server| self.fetch_standing(server))).await;
            sleep(POLL).await;
        }
    }

    /// Whether a peer is too old to work with. This server then excludes itself.
    pub(super) fn refuses_as_older(&self, name: &ServerName, standing: &Standing) -> bool {
        let Err(reason) = check_release(name, standing) else { return false };
        if !self.admits_older_peers() {
            return false;
        }
        if self.owners.peers.exclusion.get().is_none() {
            tracing::error!("{reason}: stop all servers, and start them on the new programs");
            self.exclude(Exclusion::OlderPeer);
        }
        true
    }

    fn admits_older_peers(&self) -> bool {
        self.views.view().features().protocol() < OLDEST_PROTOCOL
    }
}

/// Fails if a server reports less than the oldest protocol.
pub(super) fn check_release(name: &ServerName, standing: &Standing) -> Result<(), String> {
    let Wish { protocol, .. } = Wish::from_bits(standing.protocol);
    if protocol < OLDEST_PROTOCOL {
        return Err(format!("{name} speaks only protocol {protocol}, so it is older than 0.6.0"));
    }
    Ok(())
}
