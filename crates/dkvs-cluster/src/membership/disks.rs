//! Assigns each server's disk in the next view, and replaces an empty disk automatically. A view names each disk by its
//! id. A server on another disk is *excluded*: it refuses all work.
//!
//! ```text
//!   C starts empty ──> C learns the view, and is excluded ──> all others are up: a change retires the old disk
//!                  ──> anti-entropy fills C, which counts only in the new layout ──> the change ends
//! ```
//! `cluster replace --lost C C` starts the same change by hand. That command is required if a second disk may be lost,
//! or if keys have one copy, because the old disk may then hold the only copy of an acknowledged write.
//!
//! Invariants:
//! - A disk enters a view either empty or with the cluster's first decided view (epoch 1). So a retired disk cannot
//!   resurrect a value.
//! - A disk serves in one cluster only. So the disks are the cluster's identity.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use dkvs_core::membership::view::{DiskId, View, Wish};
use dkvs_core::ring::Ring;
use dkvs_core::ring::placement;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::join::join_all_local;
use dkvs_net::{Addresses, CallOptions};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer, ReplicaRequest};
use dkvs_proto::message::view::Standing;
use dkvs_proto::message::{Answer, Request};
use tokio::time::{Instant, sleep};

use super::last_founder::shares_server;
use super::older_peers::check_release;
use super::{ANSWER_MAX, Membership, POLL};

/// How long to wait for a new host name to resolve.
const LOOKUP_TRIES: u32 = 20;
const LOOKUP_PAUSE: Duration = Duration::from_millis(100);

/// The cure for each server that is refused for its past. A new directory alone is none, because the server's list may
/// lead it back to another cluster.
const HOW_TO_JOIN: &str = "start it on an empty data directory, either without a servers.txt or with one \
    that also lists this cluster's servers";

/// Each server's *standing*: its report of its view and disk.
pub(super) type Standings = BTreeMap<ServerName, Standing>;

impl Membership {
    pub(super) async fn replace_empty_disks(&self) {
        let peers = &self.owners.peers;
        loop {
            sleep(POLL).await;
            let Some(server) = peers.others().find(|&server| peers.is_excluded(server)) else { continue };
            if self.is_first()
                && let Err(reason) = self.try_replace(server).await
            {
                tracing::debug!(server = %peers.name(server), reason, "cannot replace a disk now");
            }
        }
    }

    async fn try_replace(&self, server: ServerIndex) -> Result<(), String> {
        let peers = &self.owners.peers;
        let view = self.views.view();
        let name = peers.name(server);
        if view.old.all_copies() == 1 {
            return Err("its keys have no other copy, so only an operator may give them up".into());
        }
        let is_ready = |other: ServerIndex, standing: Standing| {
            let is_known = view.disks.get(peers.name(other)) == Some(&standing.disk);
            // The empty server is excluded in this view, so it cannot receive data after this check, and stays empty.
            standing.view.epoch == view.epoch
                && if other == server {
                    !is_known && standing.entries == 0
                } else {
                    is_known && peers.is_up(other)
                }
        };
        let ask = async |other| self.meet(other).await.is_some_and(|standing| is_ready(other, standing));
        let are_ready = join_all_local(peers.others().map(ask)).await;
        if are_ready.contains(&false) || view.lost.iter().any(|lost| lost != name) {
            return Err("it is not empty, or not the only server that is away".into());
        }
        let next = self.changed(&view, view.goal().clone(), BTreeSet::from([name.clone()])).await?;
        if next != *view {
            tracing::warn!(server = %name, "another server has an empty disk: the old one is given up");
            self.decide(next).await.map_err(|undecided| format!("{undecided:?}"))?;
        }
        Ok(())
    }

    /// Fills in `next` with the disk ids of its servers, and returns their reports. Servers in `lost` need new disks.
    pub(super) async fn with_disks(
        &self,
        view: &View,
        mut next: View,
        lost: &BTreeSet<ServerName>,
    ) -> Result<(View, Standings), String> {
        let ring = Ring::of(&next).map_err(|error| error.to_string())?;
        let peers = &self.owners.peers;
        let addresses = peers.addresses.follow(peers.ring.servers(), ring.servers());
        let ask = |server: ServerIndex| {
            let name = ring.servers()[server].name.clone();
            let addresses = &addresses;
            async move {
                let standing = match looked_up(addresses, server).await {
                    _ if name == self.views.name => self.standing().await.ok(),
                    Some(address) => self.standing_at(address).await,
                    None => None,
                };
                (name, standing)
            }
        };
        let mut standings = Standings::new();
        for (name, standing) in join_all_local(placement::members(&ring).map(ask)).await {
            let disk = disk_of(view, &next, &name, lost.contains(&name), standing.as_ref())?;
            next.disks.insert(name.clone(), disk);
            standings.extend(standing.map(|standing| (name, standing)));
        }
        if view.epoch == 0 {
            // A server's *wish* names the newest protocol that it speaks. All servers have answered, so this view can
            // already upgrade the protocol. Registers then need not wait for the end of the first change.
            let wishes = standings.values().map(|standing| Wish::from_bits(standing.protocol));
            next.protocol = next.settings().granted(wishes.fold(self.wish, Wish::and)).encode();
        }
        Ok((next, standings))
    }

    /// Fetches the report of the server at `address`, which need not be on the ring.
    async fn standing_at(&self, address: SocketAddr) -> Option<Standing> {
        let ReplicaAnswer::View(standing) = self.ask_at(address, self.question(), ANSWER_MAX).await? else {
            return None;
        };
        Some(*standing)
    }

    /// Sends a request that servers answer on any ring.
    pub(super) async fn ask_at(
        &self,
        address: SocketAddr,
        ask: Ask,
        time: Duration,
    ) -> Option<ReplicaAnswer> {
        let peers = &self.owners.peers;
        let ring = peers.ring.id();
        let me = peers.me;
        let request = Request::Replica(ReplicaRequest { ring, from: me, to: me, ask });
        match peers.endpoint.call(address, &request, CallOptions::until(Instant::now() + time)).await {
            Ok(Answer::Replica(answer)) => Some(answer),
            Ok(_) | Err(_) => None,
        }
    }
}

/// A server's address. Waits a while if its host name is new, and has yet to resolve.
pub(super) async fn looked_up(addresses: &Addresses, server: ServerIndex) -> Option<SocketAddr> {
    let mut tries = LOOKUP_TRIES;
    while addresses.current(server).is_err() && tries > 0 {
        tries -= 1;
        sleep(LOOKUP_PAUSE).await;
    }
    addresses.current(server).ok()
}

/// A server's disk in the next view, or why it cannot be a member. `is_lost` says whether the command retires its
/// current disk.
fn disk_of(
    view: &View,
    next: &View,
    name: &ServerName,
    is_lost: bool,
    standing: Option<&Standing>,
) -> Result<DiskId, String> {
    let known = view.disks.get(name);
    // A server is settled if it is in the old layout, with the disk that it had there.
    let is_settled = view.is_settled(name);
    // The disk joined in the current change, so it may already hold copies.
    let is_filling = !is_settled && view.goal().has(name);
    let has_known_disk = standing.is_none_or(|standing| known == Some(&standing.disk));
    // `stays` says that the server keeps its disk. One that is declared lost keeps only a disk that has joined in the
    // current change, as when the command is repeated.
    let stays = if is_lost { is_filling && has_known_disk } else { is_settled || is_filling };
    if let Some(standing) = standing {
        check_release(name, standing)
            .map_err(|reason| format!("{reason}: install the new programs there"))?;
    }
    let used = view.features().protocol();
    let spoken = standing.map(|standing| Wish::from_bits(standing.protocol));
    if let Some(Wish { protocol, .. }) = spoken.filter(|spoken| spoken.protocol < used) {
        return Err(format!(
            "{name} speaks only protocol {protocol}, and the cluster uses {used}: install the release of the \
             others there"
        ));
    }
    match (standing, known) {
        // A member may be down or on the wrong disk. Neither blocks the command.
        (_, Some(disk)) if stays => Ok(*disk),
        (Some(Standing { disk, .. }), None) if stays => Ok(*disk),
        (None, _) if stays => Err(format!(
            "{name} does not answer: the first change needs an answer of every server, or --lost for one that is gone"
        )),
        (None, _) => {
            Err(format!("{name} does not answer: start it first, with the cluster key if there is one"))
        }
        (Some(Standing { entries: entries @ 1.., .. }), _) => {
            Err(format!("{name} has data already (records: {entries}): {HOW_TO_JOIN}"))
        }
        (Some(Standing { view: theirs, disk, .. }), _) => {
            if View::try_from(theirs).is_ok_and(|theirs| is_elsewhere(view, next, name, *disk, &theirs)) {
                return Err(format!(
                    "{name} is in another cluster, or was, or is set up for one: {HOW_TO_JOIN}"
                ));
            }
            Ok(*disk)
        }
    }
}

/// Whether the empty server `name`, which has `disk` and the view `theirs`, belongs to another cluster.
fn is_elsewhere(view: &View, next: &View, name: &ServerName, disk: DiskId, theirs: &View) -> bool {
    // A disk that has left one cluster may not enter another, and a server never adopts a lower epoch.
    let is_foreign = theirs.is_foreign_to(view) || view.epoch == 0 && theirs.epoch > 0;
    let was_elsewhere = is_foreign && (!theirs.lists(name) || theirs.epoch > view.epoch);
    // A `servers.txt` with a member of this cluster founds no other, although it may also have servers that join
    // later or have left. That of a member may be outdated altogether.
    let has_only_ours = theirs.old.servers.iter().all(|entry| next.lists(&entry.name));
    let is_meant_for_us = has_only_ours || shares_server(theirs, view, name) || view.lists(name);
    let is_founder = theirs.epoch == 0 && !is_meant_for_us;
    theirs.disks.get(name) == Some(&disk) || was_elsewhere || is_founder
}

#[cfg(test)]
mod tests {
    use dkvs_core::membership::view::Layout;
    use dkvs_core::ring::servers::parse;
    use dkvs_proto::message::view::ViewReport;

    use super::*;

    #[test]
    fn a_server_with_a_new_disk_stays_when_the_goal_changes() {
        let layout = |text| Layout::new(parse(text, "test").unwrap());
        let before = layout("10.0.0.1 1 8\n10.0.0.1 2 8\n10.0.0.1 3 8\n");
        let numbered = before.servers.iter().zip(1..);
        let disks = numbered.map(|(entry, bits)| (entry.name.clone(), DiskId::from_bits(bits))).collect();
        let name = ServerName::new("10.0.0.1", 3).unwrap();
        let lost = BTreeSet::from([name.clone()]);
        let view = View::first(before.clone()).changed(before, &lost, disks).unwrap();
        let goal = layout("10.0.0.1 1 8\n10.0.0.1 2 8\n10.0.0.1 3 4\n");
        let next = view.changed(goal, &BTreeSet::new(), BTreeMap::new()).unwrap();
        let standing = |bits, entries| Standing {
            view: ViewReport::from(&view),
            disk: DiskId::from_bits(bits),
            entries,
            is_done: false,
            left: 0,
            protocol: dkvs_proto::PROTOCOL,
            bytes: 0,
            free: None,
        };
        let disk = |is_lost, standing: Option<Standing>| {
            disk_of(&view, &next, &name, is_lost, standing.as_ref()).map(DiskId::bits)
        };
        for is_lost in [false, true] {
            assert_eq!(disk(is_lost, Some(standing(3, 6))), Ok(3));
            assert_eq!(disk(is_lost, None), Ok(3), "it may be down");
        }
        assert_eq!(disk(false, Some(standing(4, 6))), Ok(3), "the wrong disk holds no command up");
        assert_eq!(disk(true, Some(standing(4, 0))), Ok(4), "the new disk can be lost too");
        let refused = disk(true, Some(standing(4, 6))).unwrap_err();
        assert!(refused.contains("has data already"), "{refused}");
        let refused = disk(true, Some(Standing { protocol: 17, ..standing(4, 0) })).unwrap_err();
        assert!(refused.starts_with(&format!("{name} speaks only protocol 17, so it is older")), "{refused}");
    }
}
