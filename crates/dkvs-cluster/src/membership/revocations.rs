//! Makes the revocation of a client hold for the whole cluster.
//!
//! The revoked names are a grow-only set. A server adds those of its settings and those that a restore brings, stores
//! the set, and merges it with its peers' sets: at once when it has grown, and now and then for a peer that has lost
//! some.
//!
//! ```text
//!   settings, SIGHUP, restore ──> Keys <──> Ask::Revoked <──> the peers' Keys
//!                                  ├──> the note on the disk, which the next start reads
//!                                  ├──> backups and `status`
//!                                  └──> the endpoint and the front ends, which cut the client off
//! ```
//! Invariants:
//! - A server takes names only from a disk that its view lists, or together with a view that it adopts. So a leftover
//!   server of another cluster revokes nothing, even if it has the same key.
//! - A server has the cluster's names before it has the cluster's view, by which its front ends reach the data.
//! - A server that starts admits no client until its peers have answered, or have stayed silent for [`SILENCE_MAX`].
//!
//! A server that refuses all work takes part too, because its front ends may still reach the others. A server without
//! a cluster key has no clients to revoke, and sends nothing.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use dkvs_auth::ClientHold;
use dkvs_core::membership::view::{DiskId, View};
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::RevokedReport;
use dkvs_proto::message::replica::{Ask, ReplicaAnswer, Revoked, RevokedName};
use dkvs_replica::ReplicaError;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::DropGuard;

use super::disks::looked_up;
use super::{Membership, POLL};

/// How long a server waits for the first answer. It covers a handshake and a call to a far datacenter.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How long it waits for further answers after the first, whose sender may have been away too.
const STRAGGLERS_MAX: Duration = Duration::from_millis(200);

/// The pause between two exchanges with a peer while the set does not grow.
const REPEAT: Duration = Duration::from_secs(30);

/// How many members of a large cluster a joining server asks.
const MEMBERS_ASKED_MAX: usize = 8;

/// Learns what was revoked while this server was away, and then drops `hold` and `informed`. Stores and spreads
/// the names until dropped. `current` returns the membership of the current ring.
pub(crate) async fn run(current: impl Fn() -> Rc<Membership>, hold: ClientHold, informed: DropGuard) {
    let first = current();
    if !first.keys.has_secrets() {
        return;
    }
    let keys = first.keys.clone();
    let views = first.views.clone();
    let store = async {
        let mut changes = keys.changes();
        let mut stored_len = 0;
        loop {
            let names = keys.revoked();
            if names.len() == stored_len {
                changes.next().await;
            } else if let Err(error) = views.note_revoked(&names).await {
                tracing::debug!(%error, "cannot store the revoked names now");
                sleep(POLL).await;
            } else {
                stored_len = names.len();
            }
        }
    };
    let spread = async {
        first.catch_up().await;
        drop((first, hold, informed));
        let mut changes = keys.changes();
        loop {
            let membership = current();
            let ring_ends = async {
                while Rc::ptr_eq(&membership, &current()) {
                    sleep(POLL).await;
                }
            };
            tokio::select! {
                biased;
                () = changes.next() => membership.warn_unless_shared(),
                () = ring_ends => {}
                () = membership.keep_peers_informed(), if membership.owners.peers.others().next().is_some() => {}
            }
        }
    };
    tokio::join!(biased; store, spread);
}

impl Membership {
    /// Merges a caller's names, and answers with this server's.
    pub(crate) async fn answer_revoked(&self, theirs: Revoked) -> Result<ReplicaAnswer, Refusal> {
        self.merge_revoked(theirs);
        Ok(ReplicaAnswer::Revoked(self.own_revoked().await?))
    }

    /// Tells a client the names. An excluded server refuses, because its names may be those of another cluster.
    pub(crate) fn report_revoked(&self) -> Result<RevokedReport, Refusal> {
        self.owners.peers.check()?;
        let names = self.keys.revoked().into_iter().map(RevokedName).collect();
        Ok(RevokedReport { has_key: self.keys.has_secrets(), names })
    }

    /// Adds an administrator's names, and reports the set once it is on the disk.
    pub(crate) async fn add_revoked(&self, names: Vec<RevokedName>) -> Result<RevokedReport, Refusal> {
        self.owners.peers.check()?;
        if !self.keys.has_secrets() {
            return Err(Refusal::invalid("a server without a cluster key revokes no names"));
        }
        let names: Vec<String> = names.into_iter().map(|RevokedName(name)| name).collect();
        self.keys.revoke(&names).map_err(Refusal::invalid)?;
        self.views.note_revoked(&self.keys.revoked()).await?;
        self.report_revoked()
    }

    /// Takes the names of the peer on `disk`, whose `view` this server is about to adopt. `None` if that has failed.
    pub(super) async fn adopt_revoked(&self, server: ServerIndex, disk: DiskId, view: &View) -> Option<()> {
        if !self.shares_revoked_in(view) {
            return Some(());
        }
        let theirs = self.revoked_at(self.owners.peers.addresses.current(server).ok()?).await?;
        (theirs.disk == disk && self.revoke(theirs)).then_some(())
    }

    /// The names that the members of a pushed view have revoked. `None` if none of them answers.
    pub(super) async fn revoked_in(&self, view: &View) -> Option<Vec<String>> {
        if !self.shares_revoked_in(view) || view.epoch <= self.views.view().epoch {
            return Some(Vec::new());
        }
        let peers = &self.owners.peers;
        let ring = Ring::of(view).ok()?;
        let name = |server: ServerIndex| &ring.servers()[server].name;
        let is_member =
            |&server: &ServerIndex| view.is_settled(name(server)) && *name(server) != self.views.name;
        let mut members: Vec<_> = ring.servers().indices().filter(is_member).collect();
        if members.is_empty() {
            return Some(Vec::new());
        }
        // The next attempt asks other members, in case these are down.
        members.sort_by_cached_key(|_| self.views.random());
        members.truncate(MEMBERS_ASKED_MAX);
        let addresses = peers.addresses.follow(peers.ring.servers(), ring.servers());
        let ask = async |server| {
            let theirs = self.revoked_at(looked_up(&addresses, server).await?).await?;
            (view.disks.get(name(server)) == Some(&theirs.disk)).then_some(theirs)
        };
        let answers = gather(members.into_iter().map(ask).collect()).await;
        (!answers.is_empty()).then(|| answers.into_iter().flat_map(names_of).collect())
    }

    /// Asks the peers at the start. It first exchanges views, because the stored one may lack their disks or protocol.
    async fn catch_up(&self) {
        let peers = &self.owners.peers;
        let ask = async |server| {
            let address = looked_up(&peers.addresses, server).await?;
            let standing = self.meet(server).await?;
            let view = self.views.view();
            if !self.shares_revoked_in(&view) {
                return (standing.view.epoch == view.epoch).then_some(());
            }
            self.exchange_revoked(address).await.then_some(())
        };
        gather(peers.others().filter(|&server| self.is_told_at_once(server)).map(ask).collect()).await;
    }

    /// Exchanges names with each peer, and repeats that until dropped.
    async fn keep_peers_informed(&self) {
        let peers = &self.owners.peers;
        let keep_informed = async |server| loop {
            if !self.is_told_at_once(server) {
                sleep(peers.until_visit(server, REPEAT)).await;
            }
            let has_answered = match peers.addresses.current(server) {
                Ok(address) if self.shares_revoked_in(&self.views.view()) => {
                    self.exchange_revoked(address).await
                }
                Ok(_) | Err(_) => false,
            };
            // Nobody tells a server that has left the cluster, so it keeps asking.
            sleep(if has_answered && peers.check().is_ok() { REPEAT } else { POLL }).await;
        };
        let _: Vec<()> = join_all_local(peers.others().map(keep_informed)).await;
    }

    /// In a large cluster the names pass from neighbor to neighbor, and the round robin bridges gaps.
    fn is_told_at_once(&self, server: ServerIndex) -> bool {
        let peers = &self.owners.peers;
        !peers.is_large() || peers.is_neighbor(server)
    }

    fn shares_revoked_in(&self, view: &View) -> bool {
        self.keys.has_secrets() && view.features().has_met()
    }

    fn warn_unless_shared(&self) {
        let view = self.views.view();
        if !self.shares_revoked_in(&view) && !self.keys.revoked().is_empty() {
            tracing::warn!(
                "the other servers learn the revoked names only once all have met: until then, \
                 set revoked on each of them"
            );
        }
    }

    /// Returns whether a member has answered.
    async fn exchange_revoked(&self, address: SocketAddr) -> bool {
        self.revoked_at(address).await.is_some_and(|theirs| self.merge_revoked(theirs))
    }

    /// Offers this server's names to the server at `address`, and returns that one's.
    async fn revoked_at(&self, address: SocketAddr) -> Option<Revoked> {
        let ask = Ask::Revoked(self.own_revoked().await.ok()?);
        let ReplicaAnswer::Revoked(theirs) = self.ask_at(address, ask, SILENCE_MAX).await? else {
            return None;
        };
        Some(theirs)
    }

    async fn own_revoked(&self) -> Result<Revoked, ReplicaError> {
        let disk = self.views.disk().await?;
        Ok(Revoked { disk, names: self.keys.revoked().into_iter().map(RevokedName).collect() })
    }

    /// Takes the names if they come from a member, and returns whether they do.
    fn merge_revoked(&self, theirs: Revoked) -> bool {
        let is_member = self.views.view().disks.values().any(|disk| *disk == theirs.disk);
        if is_member {
            self.revoke(theirs);
        }
        is_member
    }

    /// Returns whether the names fit.
    fn revoke(&self, theirs: Revoked) -> bool {
        let revoked = self.keys.revoke(&names_of(theirs));
        revoked
            .inspect_err(|error| tracing::error!(%error, "cannot take the revoked names of a peer"))
            .is_ok()
    }
}

fn names_of(revoked: Revoked) -> Vec<String> {
    revoked.names.into_iter().map(|RevokedName(name)| name).collect()
}

/// The answers that arrive within [`SILENCE_MAX`], and at most [`STRAGGLERS_MAX`] after the first.
async fn gather<A>(mut asked: FuturesUnordered<impl Future<Output = Option<A>>>) -> Vec<A> {
    let mut deadline = Instant::now() + SILENCE_MAX;
    let mut answers = Vec::new();
    while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
        if let Some(answer) = answer {
            deadline = deadline.min(Instant::now() + STRAGGLERS_MAX);
            answers.push(answer);
        }
    }
    answers
}
