//! Membership changes: adds, removes and replaces servers while the cluster serves (DeCandia et al. 2007, §4.9).
//!
//! If servers switched to a new ring one by one, a put on the old owners and a get on the new ones could miss each
//! other. So a change passes through a *view* with both *layouts*, in which every request needs a quorum in each. Views
//! are numbered by *epoch*. In a ring's `layouts()`, the old layout comes first. The old layout's servers choose each
//! view by single-decree Paxos.
//!
//! ```text
//!   view e       old layout
//!      │           an operator's command; Paxos
//!   view e + 1   old and new layout
//!      │           anti-entropy copies the data to the new owners; all servers confirm; Paxos
//!   view e + 2   new layout
//! ```
//! A change has no fixed leader, because the next phase follows from the view and the servers' *standings*: their
//! reports of their view, disk and progress. The first old server that is up proposes it. If two servers do so at once,
//! Paxos gives both the same view.
//!
//! [`command`] validates commands, [`gossip`] spreads views, [`disks`] tracks each server's disk, and [`hand_over`]
//! transfers what anti-entropy does not cover. [`voters`] deals with servers that do not vote on registers.
//! [`rollback_detection`] excludes a server that starts on an older copy of its disk. [`last_founder`] lets a server
//! find its cluster even though its list of servers is outdated. [`revocations`] spreads the names of revoked clients.

mod command;

mod disks;

mod space;

mod gossip;

mod hand_over;

mod last_founder;

mod voters;

pub(crate) mod rollback_detection;

pub(crate) mod revocations;

pub(crate) mod metrics;
mod older_peers;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_auth::Keys;
use dkvs_core::membership::neighbors::NEIGHBORS_MAX;
use dkvs_core::membership::paxos::{Ballot, chosen};
use dkvs_core::membership::view::{View, Wish};
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Backoff;
use dkvs_net::join::join_all_local;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::{ClusterReport, MemberState};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::view::{Standing, ViewReport, VoteAnswer};
use dkvs_replica::anti_entropy::AntiEntropy;
use dkvs_replica::membership::Views;
use dkvs_replica::{PerKind, RecordKind};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::metrics::MembershipMetrics;
use self::rollback_detection::disk_check::DiskCheck;
use crate::shared::kind::{is_known_on, is_trusted_in};
use crate::shared::millis::ms;
use crate::shared::owners::Owners;

/// How often to check for an upgrade or an empty disk.
const POLL: Duration = Duration::from_secs(1);

/// Polling interval during a change. It is short, because a new disk counts in no quorum until the change ends.
const FINISH_POLL: Duration = Duration::from_millis(250);

/// The least delay between two attempts at an upgrade, such as the first view, which records the servers' disks.
const UPGRADE_PAUSE: Duration = Duration::from_millis(50);

/// A server resumes a stalled Paxos round after one to two times this delay.
const RESUME_AFTER: Duration = Duration::from_secs(5);

const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Longer than [`ANSWER_MAX`], because a vote must reach the disk first.
const VOTE_MAX: Duration = Duration::from_secs(5);

/// Time allowed for deciding a view; some voters may first have to catch up to the current one. Retries are jittered,
/// so that two proposers do not keep preempting each other.
const DECIDE_MAX: Duration = Duration::from_secs(20);
const DECIDE_PAUSE: Duration = Duration::from_millis(100);

/// The pause doubles up to this each time that a rival preempts a round. It must outlast the rival's round trips.
const DECIDE_PAUSE_MAX: Duration = Duration::from_millis(6_400);

/// This server's progress in a membership change.
struct ChangeProgress {
    /// Whether this server has done its part, and so confirms the change.
    is_done: bool,
    /// The number of partitions that it must still compare with new owners.
    left: u32,
}

/// The error of a Paxos round whose outcome this server does not know. Usually too few of the old layout's servers
/// voted. But another server may have completed the round first, or this one may have failed to store the result.
#[derive(Debug)]
struct Undecided {
    agreed: usize,
    voters: usize,
}

/// This server's part in membership changes, on one ring.
pub(crate) struct Membership {
    pub(crate) owners: Rc<Owners>,
    pub(crate) anti_entropy: PerKind<Rc<AntiEntropy>>,
    pub(crate) views: Rc<Views>,
    pub(crate) metrics: Arc<MembershipMetrics>,
    /// The newest protocol that this server speaks, and the mode of Redis database 0 that its settings request.
    pub(crate) wish: Wish,
    /// The server's secrets and revoked names, which its front ends share.
    pub(crate) keys: Keys,
    /// The number of initial keys, which the server's command line gives. A disk with nothing else counts as empty.
    pub(crate) initial_keys: u64,
    /// Notified when a peer asks for the view. It may be the last server that the first view waits for.
    pub(crate) greeted: Notify,
    /// Whether [`hand_over`] has finished.
    pub(crate) has_handed_over: Cell<bool>,
    /// Whether the change can end without this server voting on registers. Only computed while the server does not
    /// vote.
    pub(crate) is_dispensable: Cell<bool>,
    /// Whether [`crate::membership::rollback_detection`] is still comparing the *GC count* of this disk, the number of
    /// tombstone GC cycles that it took part in, with what the peers have stored.
    pub(crate) is_count_frozen: Cell<bool>,
    pub(crate) disk_check: Rc<DiskCheck>,
    /// When [`last_founder`] has last examined a pushed view.
    pub(crate) claim_checked_at: Cell<Option<Instant>>,
    /// The newest view that was known when this ring began.
    pub(crate) entered: Rc<View>,
}

impl Membership {
    /// Gossips and completes changes, until dropped. Also records the servers' disks in the first view, replaces empty
    /// disks, and upgrades the protocol once all servers speak a newer one. `message_max` caps a message's lifetime.
    pub(crate) async fn run(self: Rc<Self>, message_max: Duration) {
        let peers = &self.owners.peers;
        self.metrics.epoch.store(peers.ring.epoch(), Ordering::Relaxed);
        self.metrics.is_changing.store(peers.ring.is_changing(), Ordering::Relaxed);
        if peers.ring.epoch() > 0 && !peers.is_large() {
            // Some peers may not know this view yet, so exchange views with all of them.
            self.meet_all(peers.others()).await;
        }
        let meet = async {
            loop {
                peers.elsewhere_news.notified().await;
                self.reconcile_views().await;
            }
        };
        let finish_and_upgrade = async {
            self.finish_change().await;
            self.upgrade_when_due().await;
        };
        let hand_over = async {
            hand_over::run(&self.owners, &self.views, message_max.min(VOTE_MAX)).await;
            self.has_handed_over.set(true);
        };
        tokio::join!(
            meet,
            self.spread_view(),
            hand_over,
            finish_and_upgrade,
            self.replace_empty_disks(),
            self.take_up_votes(),
            self.watch_for_older_peers(),
            self.watch_voters()
        );
    }

    /// Whether this disk's GC count must not advance, because rollback detection has yet to compare it with a peer's
    /// record of it.
    pub(crate) fn is_count_frozen(&self) -> bool {
        let peers = &self.owners.peers;
        self.is_count_frozen.get() || peers.others().any(|server| peers.is_barred(server))
    }

    /// Completes Paxos rounds that others started. The only server that knew the outcome may be lost.
    async fn take_up_votes(&self) {
        loop {
            let accepted = self.views.accepted();
            // Jitter keeps several servers from resuming the same round at once.
            sleep(RESUME_AFTER + self.jitter(RESUME_AFTER)).await;
            if let Some(view) = accepted.filter(|view| self.views.accepted().as_ref() == Some(view))
                && let Err(undecided) = self.decide(view).await
            {
                tracing::debug!(?undecided, "cannot end the vote of another server now");
            }
        }
    }

    // --------------------------------------------------------------------------------------------- finishing

    /// Polls until the present change ends. The next ring then has tasks of its own, and this one is dropped.
    async fn finish_change(&self) {
        let mut awaited = Vec::new();
        while self.owners.peers.ring.is_changing() {
            self.metrics.to_compare.store(self.progress().left.into(), Ordering::Relaxed);
            sleep(FINISH_POLL).await;
            self.try_finish(&mut awaited).await;
        }
        self.metrics.to_compare.store(0, Ordering::Relaxed);
    }

    /// Keeps trying to upgrade the view, until it has the protocol and the mode of database 0 that this server
    /// requests.
    async fn upgrade_when_due(&self) {
        while self.views.view().granted(self.wish).is_some() {
            self.try_upgrade().await;
            // Two servers that both think they are first must not wake each other in a busy loop.
            sleep(UPGRADE_PAUSE).await;
            let _ = timeout(POLL, self.greeted.notified()).await;
        }
    }

    fn progress(&self) -> ChangeProgress {
        let peers = &self.owners.peers;
        let replica = &self.owners.replica;
        let [old, new] = peers.ring.layouts() else { return ChangeProgress { is_done: true, left: 0 } };
        let is_moved = |kind: &RecordKind| {
            is_known_on(*kind, &peers.ring) && !(*kind == RecordKind::Register && self.is_left_out())
        };
        let kinds: Vec<_> = RecordKind::ALL.into_iter().filter(is_moved).collect();
        let lacks_vote = kinds.iter().any(|kind| !is_trusted_in(*kind, replica));
        // A new server has no data to transfer. It only has to be able to vote on registers.
        if !old.has(peers.me) {
            return ChangeProgress { is_done: !lacks_vote, left: 0 };
        }
        // A peer is open until anti-entropy has had a complete pass with it, for each kind of record.
        let is_open = |&server: &ServerIndex| {
            kinds.iter().any(|&kind| !self.anti_entropy[kind].with(server).is_settled.get())
        };
        let open =
            peers.others().filter(|&server| new.has(server) && peers.is_partner(server)).filter(is_open);
        let left: usize =
            open.map(|server| self.anti_entropy[RecordKind::QuorumKey].with(server).shared.len()).sum();
        // A server that leaves must first deliver all its hints, or they would be lost.
        let has_hints = !new.has(peers.me) && !replica.hint_targets().is_empty();
        let is_done = left == 0 && !has_hints && !lacks_vote && self.has_handed_over.get();
        ChangeProgress {
            is_done: is_done && peers.check().is_ok(),
            left: u32::try_from(left).unwrap_or(u32::MAX),
        }
    }

    /// Ends the change, if this server is responsible for that and all servers have confirmed. `awaited` lists the
    /// servers that had not confirmed at the last attempt. They are polled first, a few at a time, and all servers only
    /// once they have confirmed.
    async fn try_finish(&self, awaited: &mut Vec<ServerIndex>) {
        let peers = &self.owners.peers;
        let view = self.views.view();
        let Some(next) = view.finished() else { return };
        if !self.is_first() || !self.progress().is_done {
            return;
        }
        let unless_confirmed = async |server| {
            let standing = self.fetch_standing(server).await;
            // A confirmation from a server in another view does not apply to this change.
            let has_confirmed =
                standing.is_some_and(|standing| standing.is_done && standing.view.epoch == view.epoch);
            if has_confirmed { None } else { Some(server) }
        };
        while !awaited.is_empty() {
            let few = awaited.split_off(awaited.len().saturating_sub(NEIGHBORS_MAX));
            let unasked = awaited.len();
            awaited
                .extend(join_all_local(few.into_iter().map(&unless_confirmed)).await.into_iter().flatten());
            // One of these few has still not confirmed, so asking the rest would be in vain.
            if awaited.len() > unasked {
                return;
            }
        }
        awaited.extend(join_all_local(peers.others().map(&unless_confirmed)).await.into_iter().flatten());
        if awaited.is_empty()
            && let Err(undecided) = self.decide(next).await
        {
            tracing::debug!(?undecided, "cannot end the change of servers now");
        }
    }

    /// Whether this server is responsible for proposing the next view, as the first server of the old layout that is
    /// up.
    fn is_first(&self) -> bool {
        self.first() == Some(self.owners.peers.me)
    }

    fn first(&self) -> Option<ServerIndex> {
        let peers = &self.owners.peers;
        let old = &peers.ring.layouts()[0];
        let mut olds = peers.ring.servers().indices().filter(|&server| old.has(server));
        olds.find(|&server| server == peers.me || peers.is_up(server))
    }

    /// Proposes a view that records the servers' disks, upgrades the protocol or decides the first numbering. Does
    /// nothing unless this server is responsible for that and all servers reply.
    async fn try_upgrade(&self) {
        let view = self.views.view();
        if !self.is_first() {
            return;
        }
        let standings =
            join_all_local(self.owners.peers.others().map(|server| self.fetch_standing(server))).await;
        let ours = ViewReport::from(&*view);
        let is_on_ring = |standing: &Standing| {
            standing.view.epoch == view.epoch && standing.view.old.servers == ours.old.servers
        };
        let standings = standings.into_iter().map(|standing| standing.filter(is_on_ring));
        let Some(standings) = standings.collect::<Option<Vec<_>>>() else { return };
        let wishes = standings.iter().map(|standing| Wish::from_bits(standing.protocol));
        let Some(mut next) = view.granted(wishes.fold(self.wish, Wish::and)) else { return };
        // In epoch 0 each server takes N from its own settings, so they may disagree.
        let copies = standings.iter().map(|standing| standing.view.old.copies.into());
        next.old.copies = copies.fold(next.old.copies, usize::max).min(next.old.servers.len());
        // A new cluster begins with a membership change if its servers share machines without saying so. The list
        // itself cannot get the zones, because each server and client reads its own copy.
        let zoned = next.old.zoned_by_machine();
        if view.epoch == 0 && zoned != next.old {
            next.new = Some(zoned);
        }
        let upgraded = match self.with_disks(&view, next, &BTreeSet::new()).await {
            Ok((next, _)) => self.decide(next).await.map(drop).map_err(|undecided| format!("{undecided:?}")),
            Err(reason) => Err(reason),
        };
        if let Err(reason) = upgraded {
            tracing::debug!(reason, "cannot name the disks or change to a newer protocol now");
        }
    }

    // ---------------------------------------------------------------------------------------------- deciding

    /// Proposes `own` by Paxos. A rival's view may be chosen instead. After an error the outcome is unknown.
    async fn decide(&self, own: View) -> Result<View, Undecided> {
        let peers = &self.owners.peers;
        let old = &peers.ring.layouts()[0];
        let voters: Vec<_> = peers.ring.servers().indices().filter(|&server| old.has(server)).collect();
        let mut ballot = self.views.next_ballot();
        let mut agreed = 0;
        let present = self.views.view();
        // Resuming a view that this server has already accepted needs only a majority, because its proposer may be
        // lost.
        let is_taken_up = self.views.accepted().as_ref() == Some(&own);
        let is_enough = |votes| present.is_decided_by(votes, &own) || is_taken_up && old.is_decided_by(votes);
        let deadline = Instant::now() + DECIDE_MAX;
        let mut backoff = Backoff::new(DECIDE_PAUSE, DECIDE_PAUSE_MAX);
        while Instant::now() < deadline && self.views.view().epoch < own.epoch {
            let mut promises = Vec::new();
            let mut later = Ballot::default();
            for answer in self.ask_voters(&voters, ballot, None, is_enough).await {
                match answer {
                    VoteAnswer::Promised(accepted) => promises.push(accepted),
                    VoteAnswer::TooLate(promised) => later = later.max(promised),
                    VoteAnswer::Accepted => {}
                }
            }
            agreed = promises.len();
            let mut is_preempted = later > ballot;
            if is_enough(agreed) {
                let view_of =
                    |(ballot, view): (Ballot, ViewReport)| Some((ballot, View::try_from(&view).ok()?));
                let accepted =
                    promises.into_iter().map(|accepted| accepted.and_then(|accepted| view_of(*accepted)));
                let view = chosen(accepted, own.clone());
                let answers = self.ask_voters(&voters, ballot, Some(&view), is_enough).await;
                agreed = answers.iter().filter(|answer| **answer == VoteAnswer::Accepted).count();
                is_preempted |= answers.iter().any(|answer| matches!(answer, VoteAnswer::TooLate(_)));
                if is_enough(agreed) {
                    if self.views.learn(view.clone()).await.is_err() {
                        break;
                    }
                    return Ok(view);
                }
            }
            sleep_until(deadline.min(Instant::now() + self.jitter(backoff.pause()))).await;
            if is_preempted {
                backoff.grow();
            }
            ballot = later.max(ballot).next(self.views.random());
        }
        Err(Undecided { agreed, voters: old.servers() })
    }

    /// A random time below `max`.
    fn jitter(&self, max: Duration) -> Duration {
        let max_ms = ms(max);
        Duration::from_millis(self.views.random() % max_ms)
    }

    /// Runs one Paxos phase: prepare without a view, accept with one. Returns as soon as enough voters agree.
    async fn ask_voters(
        &self,
        voters: &[ServerIndex],
        ballot: Ballot,
        view: Option<&View>,
        is_enough: impl Fn(usize) -> bool,
    ) -> Vec<VoteAnswer> {
        let peers = &self.owners.peers;
        let ask = |&server: &ServerIndex| async move {
            if server == peers.me {
                return self.views.vote(&peers.ring, ballot, view.cloned()).await.ok();
            }
            let view = view.map(|view| Box::new(ViewReport::from(view)));
            match peers.ask(server, Ask::Vote { ballot, view }, Instant::now() + VOTE_MAX).await {
                Ok(ReplicaAnswer::Vote(answer)) => Some(answer),
                Ok(_) | Err(_) => None,
            }
        };
        let mut asked: FuturesUnordered<_> = voters.iter().map(ask).collect();
        let mut answers = Vec::new();
        let mut agreed = 0;
        while !is_enough(agreed)
            && let Some(answer) = asked.next().await
        {
            agreed += usize::from(matches!(answer, Some(VoteAnswer::Promised(_) | VoteAnswer::Accepted)));
            answers.extend(answer);
        }
        if view.is_some() && peers.is_large() {
            // Wait briefly for the remaining voters: a server that has accepted the proposal can learn the decision
            // from a mere ping.
            let _ = timeout(ANSWER_MAX, asked.count()).await;
        }
        answers
    }

    /// The acceptor's side of Paxos.
    pub(crate) async fn vote(
        &self,
        ballot: Ballot,
        view: Option<&ViewReport>,
    ) -> Result<ReplicaAnswer, Refusal> {
        let view = view.map(View::try_from).transpose().map_err(Refusal::Invalid)?;
        Ok(ReplicaAnswer::Vote(self.views.vote(&self.owners.peers.ring, ballot, view).await?))
    }

    // ------------------------------------------------------------------------------------------------ report

    /// The progress of a change, for `cluster status`.
    pub(crate) async fn report(&self) -> ClusterReport {
        let servers = self.owners.peers.ring.servers();
        let view = self.views.view();
        let members = join_all_local(servers.indices().map(|server| self.state_of(server, &view))).await;
        ClusterReport { view: ViewReport::from(&*view), members }
    }

    async fn state_of(&self, server: ServerIndex, view: &View) -> MemberState {
        let peers = &self.owners.peers;
        if server == peers.me {
            let ChangeProgress { is_done, left } = self.progress();
            return MemberState::Follows { is_done, left };
        }
        let silent = || {
            let since = peers.unchanged_for(server);
            MemberState::Silent { since_ms: ms(since) }
        };
        let Some(standing) = self.fetch_standing(server).await else { return silent() };
        // Report a member of another cluster as silent. The advice for `OtherDisk` is to empty the disk, which would
        // destroy the data of that cluster.
        if self.serves_another_cluster(server, &standing).await {
            return silent();
        }
        let epoch = standing.view.epoch;
        // A rolled-back disk has the right id. The only sign of it is that its server is *excluded*: it refuses all
        // work.
        let is_older_copy = peers.is_excluded(server) && epoch == view.epoch && standing.entries > 0;
        if is_older_copy || view.disks.get(peers.name(server)).is_some_and(|disk| *disk != standing.disk) {
            MemberState::OtherDisk
        } else if epoch < view.epoch {
            MemberState::Behind { epoch }
        } else {
            MemberState::Follows { is_done: standing.is_done, left: standing.left }
        }
    }
}
