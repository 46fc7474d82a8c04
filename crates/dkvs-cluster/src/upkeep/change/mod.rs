//! Brings a change of servers to its end, and keeps this server in the newest view.
//!
//! ```text
//!   command ──> decide on a view with two layouts ──> all servers enter it
//!                 old servers compare all that they hold with the new owners ──> they confirm
//!   all have confirmed ──> decide on a view with the new layout alone
//! ```
//! A change has no coordinator. The next step follows from the view and from the answers of the servers. The first
//! old server that is up takes it. If that one stops, the next one goes on, and two at a time do no harm: the vote
//! gives both the same view.
//!
//! # How a view spreads
//! A server on another ring refuses requests. Then one of the two has not heard of a change, and they ask each other
//! for their views. A server takes a newer view only from a server of its own ring that it has asked itself. A new
//! server knows nobody: a member tells it the view that names its disk, and it obeys if its disk is empty.

mod command;

mod hand_over;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_core::servers::{ServerIndex, ServerName};
use dkvs_core::view::View;
use dkvs_core::vote::{Ballot, chosen};
use dkvs_net::Socket;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::{ClusterReport, MemberState};
use dkvs_proto::message::replica::{Ask, ReplicaAnswer};
use dkvs_proto::message::view::{Standing, ViewReport, VoteAnswer};
use dkvs_replica::ReplicaError;
use dkvs_replica::compared::Comparisons;
use dkvs_replica::views::Views;
use dkvs_storage::Store;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::metrics::Metrics;
use crate::owners::Owners;

/// Time between two looks at a change under way.
const LOOK: Duration = Duration::from_secs(1);

/// A vote without an outcome for so long is taken up by another server, after one to two times this.
const TAKE_UP_MS: u64 = 5_000;
const TAKE_UP: Duration = Duration::from_millis(TAKE_UP_MS);

/// How long a server may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The same for a vote, which has to be on the disk first.
const VOTE_MAX: Duration = Duration::from_secs(5);

/// The time to decide on a view: some voters may have to enter the present one first. The pauses between attempts
/// differ, so that two rivals do not disturb each other again and again.
const DECIDE_MAX: Duration = Duration::from_secs(20);
const DECIDE_PAUSE_MS: u64 = 100;

/// Too few old servers have voted.
#[derive(Debug)]
struct Undecided {
    agreed: usize,
    voters: usize,
}

/// This server's part in changes, while it is on one ring.
pub(crate) struct Changes<S: Socket, T> {
    pub(crate) owners: Rc<Owners<S, T>>,
    pub(crate) comparisons: Rc<Comparisons>,
    pub(crate) views: Rc<Views<T>>,
    pub(crate) metrics: Arc<Metrics>,
    /// The newest protocol that this server speaks.
    pub(crate) protocol: u16,
    /// Whether the new servers have all that comparisons leave out; see [`hand_over`].
    pub(crate) has_handed_over: Cell<bool>,
}

impl<S: Socket, T: Store> Changes<S, T> {
    /// Meets servers on other rings, and ends a change when all have confirmed it, until dropped. Without a change, it
    /// has the cluster use a newer protocol once all servers speak it. No record may travel for longer than `message_max`.
    pub(crate) async fn run(self: Rc<Self>, message_max: Duration) {
        let peers = &self.owners.peers;
        self.metrics.epoch.store(peers.ring.epoch(), Ordering::Relaxed);
        self.metrics.is_changing.store(peers.ring.is_changing(), Ordering::Relaxed);
        if peers.ring.epoch() > 0 {
            // Some of them may not have heard of this view.
            join_all(peers.others().map(|server| self.meet(server))).await;
        }
        let meet = async {
            loop {
                peers.elsewhere_news.notified().await;
                join_all(peers.take_elsewhere().into_iter().map(|server| self.meet(server))).await;
            }
        };
        let finish = async {
            while peers.ring.is_changing() {
                self.metrics.to_compare.store(self.progress().1.into(), Ordering::Relaxed);
                sleep(LOOK).await;
                self.try_finish().await;
            }
            self.metrics.to_compare.store(0, Ordering::Relaxed);
            while self.protocol > self.views.view().protocol {
                sleep(LOOK).await;
                self.try_upgrade().await;
            }
        };
        let hand_over = async {
            hand_over::run(&self.owners, &self.views, message_max.min(VOTE_MAX)).await;
            self.has_handed_over.set(true);
        };
        tokio::join!(meet, hand_over, finish, self.take_up_votes());
    }

    /// Ends votes that others have begun. The only server that knew the outcome may be lost.
    async fn take_up_votes(&self) {
        loop {
            let accepted = self.views.accepted();
            // Several servers may take up the same vote, and should not do so at the same time.
            sleep(TAKE_UP + Duration::from_millis(self.views.random() % TAKE_UP_MS)).await;
            if let Some(view) = accepted.filter(|view| self.views.accepted().as_ref() == Some(view))
                && let Err(undecided) = self.decide(view).await
            {
                tracing::debug!(?undecided, "cannot end the vote of another server now");
            }
        }
    }

    // --------------------------------------------------------------------------------------------- spreading

    fn question(&self) -> Ask {
        Ask::View { epoch: self.views.view().epoch, name: self.views.name.to_string() }
    }

    async fn standing_of(&self, server: ServerIndex) -> Option<Standing> {
        match self.owners.peers.ask(server, self.question(), Instant::now() + ANSWER_MAX).await {
            Ok(ReplicaAnswer::View(standing)) => Some(*standing),
            Ok(_) | Err(_) => None,
        }
    }

    /// The same, and this server soon enters the other's view if that is newer. The server that ended a change may
    /// have left with it, and tell nobody.
    async fn followed(&self, server: ServerIndex) -> Option<Standing> {
        let standing = self.standing_of(server).await?;
        if standing.view.epoch > self.views.view().epoch {
            self.owners.peers.is_elsewhere(server);
        }
        Some(standing)
    }

    /// Exchanges views with another server.
    async fn meet(&self, server: ServerIndex) {
        let peers = &self.owners.peers;
        let Some(standing) = self.standing_of(server).await else { return };
        let Ok(theirs) = View::try_from(&standing.view) else { return };
        let (ours, name) = (self.views.view(), peers.name(server));
        let met = if theirs.epoch > ours.epoch {
            // Another cluster may have taken over the address.
            let is_known = ours.disks.get(name).is_none_or(|disk| *disk == standing.disk);
            if !is_known {
                return;
            }
            self.views.learn(theirs).await.map_err(|error| error.to_string())
        } else if theirs.epoch < ours.epoch
            && ours.disks.get(name) == Some(&standing.disk)
            && standing.entries == 0
        {
            let join = Ask::Join(Box::new(ViewReport::from(&*ours)));
            let joined = peers.ask(server, join, Instant::now() + ANSWER_MAX).await;
            joined.map(drop).map_err(|reason| format!("{reason:?}"))
        } else {
            Ok(())
        };
        if let Err(reason) = met {
            tracing::debug!(%name, reason, "cannot exchange views now");
        }
    }

    /// Answers a server that asks for the view. If its own is newer, this one asks back.
    pub(crate) async fn answer(&self, epoch: u64, name: &str) -> Result<ReplicaAnswer, ReplicaError> {
        let peers = &self.owners.peers;
        if epoch > self.views.view().epoch
            && let Ok(name) = name.parse::<ServerName>()
            && let Some(server) = peers.ring.servers().position(&name).filter(|server| *server != peers.me)
        {
            peers.is_elsewhere(server);
        }
        Ok(ReplicaAnswer::View(Box::new(self.standing().await?)))
    }

    async fn standing(&self) -> Result<Standing, ReplicaError> {
        let disk = self.views.disk().await?;
        let (is_done, left) = self.progress();
        let (view, replica) = (ViewReport::from(&*self.views.view()), &self.owners.replica);
        let (bytes, free) = (replica.totals().bytes, replica.room());
        let (entries, protocol) = (self.entries(), self.protocol);
        Ok(Standing { view, disk, entries, is_done, left, protocol, bytes, free })
    }

    /// Records and hints on this server's disk.
    fn entries(&self) -> u64 {
        let replica = &self.owners.replica;
        let (totals, targets) = (replica.totals(), replica.hint_targets());
        let hints: u64 = targets.into_iter().map(|target| replica.hints_for(target).hints).sum();
        totals.keys + totals.tombstones + hints
    }

    /// Joins a cluster that has named this server's disk.
    pub(crate) async fn join(&self, view: &ViewReport) -> Result<ReplicaAnswer, ReplicaError> {
        let invalid = |reason: String| ReplicaError::Refused(Refusal::Invalid(reason));
        let view = View::try_from(view).map_err(invalid)?;
        if view.disks.get(&self.views.name) != Some(&self.views.disk().await?) {
            return Err(invalid("the view names another disk".into()));
        }
        if self.entries() > 0 {
            return Err(invalid("the disk is not empty".into()));
        }
        self.views.learn(view).await?;
        Ok(ReplicaAnswer::Alive)
    }

    // --------------------------------------------------------------------------------------------- finishing

    /// Whether the old layout may end, as far as this server knows, and the partitions that it still has to compare
    /// with new owners.
    fn progress(&self) -> (bool, u32) {
        let (peers, replica) = (&self.owners.peers, &self.owners.replica);
        let [old, new] = peers.ring.layouts() else { return (true, 0) };
        if !old.has(peers.me) {
            return (true, 0);
        }
        let pairs =
            peers.others().filter(|&server| new.has(server)).map(|server| self.comparisons.with(server));
        let open = pairs.filter(|pair| !pair.is_settled.get());
        let left: usize = open.map(|pair| pair.shared.len()).sum();
        // A server that leaves must not take a hint with it.
        let has_hints = !new.has(peers.me) && !replica.hint_targets().is_empty();
        let is_done = left == 0 && !has_hints && self.has_handed_over.get();
        (is_done && peers.check().is_ok(), u32::try_from(left).unwrap_or(u32::MAX))
    }

    /// Ends the change if all servers have confirmed, and this one has to do it.
    async fn try_finish(&self) {
        let (peers, view) = (&self.owners.peers, self.views.view());
        let Some(next) = view.finished() else { return };
        if !self.is_first() || !self.progress().0 {
            return;
        }
        let standings = join_all(peers.others().map(|server| self.followed(server))).await;
        let has_confirmed = |standing: &Option<Standing>| {
            standing.as_ref().is_some_and(|standing| standing.is_done && standing.view.epoch == view.epoch)
        };
        if standings.iter().all(has_confirmed)
            && let Err(undecided) = self.decide(next).await
        {
            tracing::debug!(?undecided, "cannot end the change of servers now");
        }
    }

    /// Whether this server has to take the next step: it is the first old one that is up.
    fn is_first(&self) -> bool {
        let peers = &self.owners.peers;
        let old = &peers.ring.layouts()[0];
        let mut olds = peers.ring.servers().indices().filter(|&server| old.has(server));
        olds.find(|&server| server == peers.me || peers.is_up(server)) == Some(peers.me)
    }

    /// Has the cluster use a newer protocol if all servers speak it, and this one has to do it.
    async fn try_upgrade(&self) {
        let view = self.views.view();
        if !self.is_first() {
            return;
        }
        let standings = join_all(self.owners.peers.others().map(|server| self.followed(server))).await;
        let spoken =
            standings.iter().map(|standing| standing.as_ref().map_or(0, |standing| standing.protocol));
        let Some(next) = view.upgraded(spoken.fold(self.protocol, u16::min)) else { return };
        // The first view names no disks.
        let upgraded = match self.with_disks(&view, next).await {
            Ok((next, _)) => self.decide(next).await.map(drop).map_err(|undecided| format!("{undecided:?}")),
            Err(reason) => Err(reason),
        };
        if let Err(reason) = upgraded {
            tracing::debug!(reason, "cannot change to a newer protocol now");
        }
    }

    // ---------------------------------------------------------------------------------------------- deciding

    /// Has the old servers decide on the next view. It may be another one than `own`, if somebody else has been
    /// faster. If it fails, the outcome is unknown.
    async fn decide(&self, own: View) -> Result<View, Undecided> {
        let peers = &self.owners.peers;
        let old = &peers.ring.layouts()[0];
        let voters: Vec<_> = peers.ring.servers().indices().filter(|&server| old.has(server)).collect();
        let (mut ballot, mut agreed) = (self.views.next_ballot(), 0);
        let deadline = Instant::now() + DECIDE_MAX;
        while Instant::now() < deadline && self.views.view().epoch < own.epoch {
            let (mut promises, mut later) = (Vec::new(), Ballot::default());
            for answer in self.ask_voters(&voters, ballot, None).await {
                match answer {
                    VoteAnswer::Promised(accepted) => promises.push(accepted),
                    VoteAnswer::TooLate(promised) => later = later.max(promised),
                    VoteAnswer::Accepted => {}
                }
            }
            agreed = promises.len();
            if old.is_decided_by(agreed) {
                let view_of =
                    |(ballot, view): (Ballot, ViewReport)| Some((ballot, View::try_from(&view).ok()?));
                let accepted =
                    promises.into_iter().map(|accepted| accepted.and_then(|accepted| view_of(*accepted)));
                let view = chosen(accepted, own.clone());
                let answers = self.ask_voters(&voters, ballot, Some(&view)).await;
                agreed = answers.iter().filter(|answer| **answer == VoteAnswer::Accepted).count();
                if old.is_decided_by(agreed) {
                    if self.views.learn(view.clone()).await.is_err() {
                        break;
                    }
                    return Ok(view);
                }
            }
            sleep(Duration::from_millis(self.views.random() % DECIDE_PAUSE_MS)).await;
            ballot = later.max(ballot).next(self.views.random());
        }
        Err(Undecided { agreed, voters: old.servers() })
    }

    /// Asks all voters, and waits no longer than until more than half have agreed.
    async fn ask_voters(
        &self,
        voters: &[ServerIndex],
        ballot: Ballot,
        view: Option<&View>,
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
        let (mut answers, mut agreed) = (Vec::new(), 0);
        while !peers.ring.layouts()[0].is_decided_by(agreed)
            && let Some(answer) = asked.next().await
        {
            agreed += usize::from(matches!(answer, Some(VoteAnswer::Promised(_) | VoteAnswer::Accepted)));
            answers.extend(answer);
        }
        answers
    }

    /// Votes for another server.
    pub(crate) async fn vote(
        &self,
        ballot: Ballot,
        view: Option<&ViewReport>,
    ) -> Result<ReplicaAnswer, ReplicaError> {
        let view = view.map(View::try_from).transpose();
        let view = view.map_err(|reason| ReplicaError::Refused(Refusal::Invalid(reason)))?;
        Ok(ReplicaAnswer::Vote(self.views.vote(&self.owners.peers.ring, ballot, view).await?))
    }

    // ------------------------------------------------------------------------------------------------ report

    /// How far a change is.
    pub(crate) async fn report(&self) -> ClusterReport {
        let (servers, view) = (self.owners.peers.ring.servers(), self.views.view());
        let members = join_all(servers.indices().map(|server| self.state_of(server, &view))).await;
        ClusterReport { view: ViewReport::from(&*view), members }
    }

    async fn state_of(&self, server: ServerIndex, view: &View) -> MemberState {
        let peers = &self.owners.peers;
        if server == peers.me {
            let (is_done, left) = self.progress();
            return MemberState::Follows { is_done, left };
        }
        let Some(standing) = self.followed(server).await else {
            let (_, since) = peers.shown(server);
            return MemberState::Silent { since_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX) };
        };
        let epoch = standing.view.epoch;
        if view.disks.get(peers.name(server)).is_some_and(|disk| *disk != standing.disk) {
            MemberState::OtherDisk
        } else if epoch < view.epoch {
            MemberState::Behind { epoch }
        } else {
            MemberState::Follows { is_done: standing.is_done, left: standing.left }
        }
    }
}
