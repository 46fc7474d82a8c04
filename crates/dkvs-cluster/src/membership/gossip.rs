//! Spreads views by gossip (DeCandia et al. 2007, §4.8.1), on demand instead of periodically.
//!
//! A `WrongRing` refusal shows that one of two servers has a stale view, so they exchange views. A member only pulls:
//! it accepts a newer view only in reply to its own request to a server of its ring. Members push the view only to
//! servers that could not pull it. A new server, or one that is a cluster by itself, knows no peers. A server on the
//! wrong disk may know the wrong ones.
//!
//! A *disk* is the random id of a data directory, and a view names the disk of each server. Two views that name disks
//! but share none are *foreign* to each other. In epoch 0 a view is just `servers.txt`, and names no disks. A server's
//! *standing* is its report of its view, its disk, and its progress in a membership change.
//!
//! A server that has voted for the next view needs no exchange. It adopts that view as soon as a message carries the id
//! of that view's ring.
//!
//! A *stranger* is a server that has the name of a peer, but is a member of another cluster. Views are not exchanged
//! with a stranger, and neither side can stop the other. A server *excludes* itself, and so refuses all work, if most
//! servers of its ring are strangers.

use dkvs_core::membership::neighbors::NEIGHBORS_MAX;
use dkvs_core::membership::view::View;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::join::join_all_local;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::view::{Standing, ViewReport};
use dkvs_replica::ReplicaError;
use dkvs_replica::membership::Seat;
use futures::stream::{self, StreamExt};
use tokio::time::Instant;

use super::last_founder::shares_server;
use super::{ANSWER_MAX, ChangeProgress, Membership};
use crate::shared::exclusion::Exclusion;
use crate::shared::kind::all_totals;

impl Membership {
    /// The request for a peer's standing. It tells the peer this server's epoch and name.
    pub(super) fn question(&self) -> Ask {
        Ask::View { epoch: self.views.view().epoch, name: self.views.name.to_string() }
    }

    /// A peer's standing. `None` if it does not answer, or its release is too old.
    async fn standing_of(&self, server: ServerIndex) -> Option<Standing> {
        let peers = &self.owners.peers;
        let answer = peers.ask(server, self.question(), Instant::now() + ANSWER_MAX).await;
        let Ok(ReplicaAnswer::View(standing)) = answer else { return None };
        let name = peers.name(server);
        // A stranger must not stop this server, whatever its release.
        if !is_stranger(&self.views.view(), name, &standing) && self.refuses_as_older(name, &standing) {
            return None;
        }
        Some(*standing)
    }

    /// Fetches a peer's standing. Schedules gossip if the peer's view is newer, because the server that ended a change
    /// may have left the cluster without announcing the new view.
    pub(super) async fn fetch_standing(&self, server: ServerIndex) -> Option<Standing> {
        let standing = self.standing_of(server).await?;
        if standing.view.epoch > self.views.view().epoch {
            self.owners.peers.schedule_gossip(server);
        }
        Some(standing)
    }

    /// Announces this view in a large cluster, where regular pings would take several intervals. The first server of
    /// the old layout that is up pings all others, and they ping it. A ping between different views is refused, which
    /// starts gossip. If that server fails, the regular pings spread the view instead.
    pub(super) async fn spread_view(&self) {
        let peers = &self.owners.peers;
        let Some(first) = self.first() else { return };
        if peers.ring.epoch() == 0 || !peers.is_large() {
            return;
        }
        let ping = async |server| drop(peers.ask(server, Ask::Ping, Instant::now() + ANSWER_MAX).await);
        let told =
            peers.others().filter(|&server| peers.is_up(server) && [peers.me, server].contains(&first));
        stream::iter(told).for_each_concurrent(NEIGHBORS_MAX, &ping).await;
    }

    /// Reconciles views with the peers that were found to be on another ring.
    pub(super) async fn reconcile_views(&self) {
        let peers = &self.owners.peers;
        // If a peer uses the ring of the view that this server has voted for, that view is decided.
        if let Some(view) = peers.other_ring.take().and_then(|ring| self.views.accepted_as(ring))
            && self.views.learn(view).await.is_ok()
        {
            return;
        }
        self.meet_all(peers.take_elsewhere()).await;
    }

    /// Exchanges views with these peers, a few at a time.
    pub(super) async fn meet_all(&self, servers: impl IntoIterator<Item = ServerIndex>) {
        let meet = async |server| {
            let _visit = self.owners.peers.visit(server).await;
            self.meet(server).await;
        };
        join_all_local(servers.into_iter().map(meet)).await;
    }

    /// Exchanges views with a peer, and returns its standing. This server adopts a newer view, and pushes its own to a
    /// peer that is behind and could not pull it.
    pub(crate) async fn meet(&self, server: ServerIndex) -> Option<Standing> {
        let peers = &self.owners.peers;
        let standing = self.standing_of(server).await?;
        let theirs = View::try_from(&standing.view).ok()?;
        let ours = self.views.view();
        let name = peers.name(server);
        let known = ours.disks.get(name);
        // Another cluster may have taken over the address.
        let is_other_disk = known.is_some_and(|disk| *disk != standing.disk);
        if is_other_disk {
            peers.note_other_disk(server);
        }
        if is_stranger(&ours, name, &standing) {
            if peers.note_stranger(server, true) {
                self.exclude(Exclusion::OtherCluster);
            }
            return Some(standing);
        }
        peers.note_stranger(server, false);
        // A peer without data may have just been added, and then does not know whom to ask for the view.
        let is_new = known.is_some() && standing.entries == 0 && !ours.is_first_layout();
        // Until the first membership change, all members have the same server list. So a peer that has had no change,
        // and has another list, is not of this cluster.
        let is_other_list = theirs.is_first_layout() && theirs.old.servers != ours.old.servers;
        let met = if theirs.epoch > ours.epoch && !is_other_disk && !is_other_list {
            if ours.epoch == 0 {
                self.adopt_revoked(server, standing.disk, &theirs).await?;
            }
            self.views.learn(theirs).await.map_err(|error| error.to_string())
        } else if theirs.epoch < ours.epoch && (is_new || is_other_disk || theirs.is_alone()) {
            let began = peers.now();
            let join = Ask::Join(Box::new(ViewReport::from(&*ours)));
            let joined = peers.ask(server, join, Instant::now() + ANSWER_MAX).await;
            // A peer that has adopted the view, and is on its proper disk, counts as up for the failure detector.
            if joined.is_ok() && !is_other_disk {
                peers.note_answer(server, began);
            }
            joined.map(drop).map_err(|reason| format!("{reason:?}"))
        } else {
            Ok(())
        };
        if let Err(reason) = met {
            tracing::debug!(%name, reason, "cannot exchange views now");
        }
        Some(standing)
    }

    /// Whether the server at a peer's address is a stranger that has not excluded itself.
    pub(super) async fn serves_another_cluster(&self, server: ServerIndex, standing: &Standing) -> bool {
        let peers = &self.owners.peers;
        is_stranger(&self.views.view(), peers.name(server), standing)
            && !matches!(
                peers.ask(server, Ask::Ping, Instant::now() + ANSWER_MAX).await,
                Err(OwnerAnswer::Refused(Refusal::Storage(_)))
            )
    }

    /// Answers a caller, whose `epoch` and `name` are given, with this server's standing. Schedules gossip if the
    /// caller's view is newer, or if the caller is still in epoch 0, as it would be on an empty disk.
    pub(crate) async fn answer(&self, epoch: u64, name: &str) -> Result<ReplicaAnswer, Refusal> {
        let peers = &self.owners.peers;
        let own = self.views.view().epoch;
        if (epoch > own || epoch == 0 && own > 0)
            && let Ok(name) = name.parse::<ServerName>()
            && let Some(server) = peers.ring.servers().position(&name).filter(|server| *server != peers.me)
        {
            peers.schedule_gossip(server);
        }
        self.greeted.notify_one();
        Ok(ReplicaAnswer::View(Box::new(self.standing().await?)))
    }

    pub(super) async fn standing(&self) -> Result<Standing, ReplicaError> {
        let disk = self.views.disk().await?;
        let ChangeProgress { is_done, left } = self.progress();
        let view = ViewReport::from(&*self.views.view());
        let replica = &self.owners.replica;
        let bytes = all_totals(replica).bytes;
        let free = replica.usable_bytes();
        let entries = self.entries();
        let protocol = self.wish.bits();
        Ok(Standing { view, disk, entries, is_done, left, protocol, bytes, free })
    }

    /// Counts records, hints and registers. With none, the disk is *empty*: it has no old value that could come back
    /// after a delete. Initial keys, which the command line gives, do not count, because their tombstones are never
    /// collected.
    pub(crate) fn entries(&self) -> u64 {
        let replica = &self.owners.replica;
        let totals = all_totals(replica);
        let initial_keys = self.initial_keys.min(replica.totals().keys + replica.totals().tombstones);
        let targets = replica.hint_targets();
        let hints: u64 = targets.into_iter().map(|target| replica.hints_for(target).hints).sum();
        totals.keys + totals.tombstones - initial_keys + hints
    }

    /// Adopts a view that a member has pushed, provided that this server loses no data by it. The answer `Alive` means
    /// that this server now has that epoch or a later one.
    pub(crate) async fn join(&self, view: &ViewReport) -> Result<ReplicaAnswer, ReplicaError> {
        let view = View::try_from(view).map_err(Refusal::invalid)?;
        let disk = self.views.disk().await?;
        let name = &self.views.name;
        let peers = &self.owners.peers;
        // The *last founder* is a server whose `servers.txt` has no other server that is still in the cluster. This
        // check and the next await. So they run before the local state is read, which could otherwise go stale.
        let is_last_founder = self.is_last_founder_of(&view, disk).await;
        let revoked = self.revoked_in(&view).await;
        let ours = self.views.view();
        let is_empty = self.entries() == 0;
        if view.epoch <= ours.epoch {
            return Ok(ReplicaAnswer::Alive);
        }
        let replica = &self.owners.replica;
        if view.disks.get(name) == Some(&disk) {
            if !is_empty {
                // A disk that is settled in the view has stored the cluster's views. If it now has data and a view of
                // one server, it must have been rolled back.
                if ours.is_alone() && view.is_settled(name) {
                    replica.lose_vote();
                    self.exclude(Exclusion::OlderCopy);
                }
                return Err(Refusal::invalid("the disk is not empty").into());
            }
        } else {
            // The view does not name this disk. First, the view must be of this server's cluster: it must have another
            // server or a disk in common with ours, unless this server is the last founder or has never had peers.
            let shares_disk = ours.epoch > 0 && !view.is_foreign_to(&ours);
            let is_related =
                shares_server(&ours, &view, name) || shares_disk || is_last_founder && ours.epoch == 0;
            let is_alone = ours.epoch == 0 && ours.is_alone();
            // This server has left its ring if a later view had no place for it, or for its disk.
            let is_out_of_its_ring = peers.over.is_cancelled() && peers.exclusion.get().is_some();
            let is_foreign = view.is_foreign_to(&ours) && !is_out_of_its_ring;
            if !view.lists(name) || !(is_related || is_alone) || is_foreign {
                return Err(Refusal::invalid("the view is that of another cluster").into());
            }
            // Second, this server must have nothing to lose: it is empty and in epoch 0, or has already left its ring.
            if !(is_out_of_its_ring || is_empty && ours.epoch == 0) {
                if is_alone {
                    // Make the server wait for the members after a restart, too.
                    replica.check_disk_anew(true);
                }
                // Keep the stored view: the other servers may be the ones on the wrong disks.
                self.exclude(if is_alone { Exclusion::OtherCluster } else { Exclusion::OtherDisk });
                return Err(Refusal::invalid("the view names another disk").into());
            }
        }
        let revoked =
            revoked.ok_or_else(|| Refusal::invalid("no member has told which clients are revoked"))?;
        self.keys.revoke(&revoked).map_err(Refusal::invalid)?;
        self.views.learn(view).await?;
        Ok(ReplicaAnswer::Alive)
    }

    /// Excludes this server, which is not a member of the ring `next`. `seat` says why it is not.
    pub(crate) fn leave(&self, seat: Seat, next: RingId) {
        self.owners.peers.end(next);
        self.exclude(match seat {
            Seat::OtherDisk if self.entries() == 0 => Exclusion::EmptyDisk,
            Seat::OtherDisk => Exclusion::OtherDisk,
            Seat::Member(_) | Seat::Outside => Exclusion::Left,
        });
    }

    /// Refuses all work from now on. A later reason replaces an earlier one, except that `OlderCopy` stays.
    pub(crate) fn exclude(&self, why: Exclusion) {
        let exclusion = &self.owners.peers.exclusion;
        if exclusion.get() != Some(Exclusion::OlderCopy) && exclusion.replace(Some(why)) != Some(why) {
            why.log(&self.views.name);
        }
    }
}

/// Whether the server that answers as `name` is a member of another cluster.
fn is_stranger(ours: &View, name: &ServerName, standing: &Standing) -> bool {
    View::try_from(&standing.view)
        .is_ok_and(|theirs| theirs.is_foreign_to(ours) && theirs.disks.get(name) == Some(&standing.disk))
}
