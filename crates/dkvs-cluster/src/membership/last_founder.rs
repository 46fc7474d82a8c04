//! Lets a *founder*, a server of the cluster's original `servers.txt`, rejoin on an empty disk after all other servers
//! of that file have been replaced.
//!
//! The members push their view to the founder, but the view and the founder's list have only its own name in common. So
//! the founder could just as well be founding a new cluster, at an address that an earlier cluster still claims. It
//! trusts the view only if
//! - no other server of its list answers, as the founders of a new cluster would,
//! - the view has had a membership change (until then, all members have the same list), and
//! - most other servers of the view answer with that view, and on the disks that it names. So a single leftover server
//!   cannot take over a new cluster.
//!
//! The usual rules then apply: the founder adopts the view if it has no data, and otherwise stops serving.

use std::collections::BTreeSet;

use dkvs_core::membership::view::{DiskId, View};
use dkvs_core::ring::servers::ServerName;
use tokio::time::Instant;

use super::{Membership, POLL};

impl Membership {
    /// Whether a pushed `view` belongs to this server's cluster, even though it contains no other server from this
    /// server's list.
    pub(super) async fn is_last_founder_of(&self, view: &View, disk: DiskId) -> bool {
        let peers = &self.owners.peers;
        let name = &self.views.name;
        let ours = self.views.view();
        let is_claimed = view.disks.get(name).is_some_and(|known| *known != disk);
        // A last founder still serves with its own list, and the view names it with another disk.
        if !is_claimed || !ours.lacks_disks() || shares_server(&ours, view, name) || peers.check().is_err() {
            return false;
        }
        // Rate-limit this check, because each request to a member makes that member push its view again.
        match self.claim_checked_at.get() {
            Some(checked) if checked.elapsed() < POLL => return false,
            Some(_) => {}
            None => tracing::warn!(
                "a cluster claims this server, but has none of the other servers of its servers.txt. It is refilled by \
                 that cluster if those stay silent, and no client writes to it before. Otherwise list the present \
                 servers in that file, and start it on an empty data directory"
            ),
        }
        self.claim_checked_at.set(Some(Instant::now()));
        let is_list_silent = || peers.others().all(|server| !peers.is_up(server));
        // The list is checked twice, because one of its servers may answer during the wait.
        !view.is_first_layout() && is_list_silent() && self.is_running(view).await && is_list_silent()
    }

    /// Whether most other servers of `view` report that view, and the disks that it names.
    async fn is_running(&self, view: &View) -> bool {
        let Ok((_, standings)) = self.with_disks(view, view.clone(), &BTreeSet::new()).await else {
            return false;
        };
        let members = standings.iter().filter(|(name, standing)| {
            view.disks.get(name) == Some(&standing.disk) && standing.view.epoch == view.epoch
        });
        // `view.disks` includes this server, so half of them are a majority of the others.
        2 * members.count() >= view.disks.len()
    }
}

/// Whether `theirs` lists a server of `ours` other than `me`.
pub(super) fn shares_server(ours: &View, theirs: &View, me: &ServerName) -> bool {
    ours.old.servers.iter().any(|entry| entry.name != *me && theirs.lists(&entry.name))
}
