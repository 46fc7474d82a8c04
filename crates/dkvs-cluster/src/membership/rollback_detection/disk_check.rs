//! The check that a disk has lost no vote on a register, and no write of a quorum key.
//!
//! A quorum that includes such a disk may miss what it has acknowledged. The view's disk ids expose an empty disk, but
//! an older copy has the right id. So each disk counts its commits with votes, and the time up to its last write. The
//! other servers, its *witnesses*, store that vote counter:
//!
//! ```text
//!   all the time:   votes carry the counter, and a server sends each rise: to its neighbors within a second,
//!                   and to the others round robin
//!   at the start:   ask all others for it ──> one knows a higher one: this server votes no more, and its quorum keys
//!                                             count in no read until they are repaired
//! ```
//! A server takes no request until each witness has answered or is absent. To vote, it also needs the confirmations
//! that [`dkvs_core::membership::witnesses`] demands. It asks the remaining witnesses when they come back. Until
//! then it sends them no counter, because a new value would overwrite the old one, which is their evidence.
//!
//! A lone server has no witnesses. On a new or copied disk it may be a member that has forgotten its cluster, so it
//! votes only when the members have had time to [push their view](crate::membership) to it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::membership::view::DiskId;
use dkvs_core::membership::witnesses::{Testimony, is_confirmed};
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::join::join_all_local;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::{RegisterAsk, VoteCount, Voting};
use dkvs_proto::message::replica::Ask;
use dkvs_replica::membership::Views;
use futures::StreamExt;
use futures::stream::{self, select_all};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::witness::{Counter, check_own_disk, highest_seen};
use crate::shared::owners::Owners;
use crate::shared::peers::ROUND_ROBIN_PINGS;

/// Timeout of a call that tells the counter. The witness has to store it.
const TELL_MAX: Duration = Duration::from_secs(2);

const ASK_PAUSE: Duration = Duration::from_millis(50);

/// How many witnesses are asked concurrently after a start. These first requests are not paced, because clients wait
/// for them.
pub(super) const WITNESSES_AT_ONCE: usize = 8;

/// A check that takes longer is reported as overdue. Servers that start together have reached each other by then.
const OVERDUE_AFTER: Duration = Duration::from_secs(10);

/// Before this much time has passed, a server that is down may simply be starting later than this one, and one on
/// another ring may be about to learn this view.
const STUCK_AFTER: Duration = Duration::from_secs(3);

/// The check of this server's disk, on one ring.
pub(crate) struct DiskCheck {
    owners: Rc<Owners>,
    views: Rc<Views>,
    ping_interval: Duration,
    /// The servers' disks, indexed by `ServerIndex`.
    disks: Vec<Option<DiskId>>,
    /// Each witness's latest answer, indexed by `ServerIndex`.
    testimonies: RefCell<Vec<Testimony>>,
    is_overdue: Cell<bool>,
    start: Instant,
}

impl DiskCheck {
    pub(crate) fn new(owners: Rc<Owners>, views: Rc<Views>, ping_interval: Duration) -> Self {
        let servers = owners.peers.ring.servers();
        let view = views.view();
        Self {
            disks: servers.iter().map(|entry| view.disks.get(&entry.name).copied()).collect(),
            testimonies: RefCell::new(vec![Testimony::Awaited; servers.len()]),
            is_overdue: Cell::new(false),
            start: Instant::now(),
            owners,
            views,
            ping_interval,
        }
    }

    /// Asks each witness that has yet to confirm the disk. Returns when all have answered or are absent, or one has
    /// shown a rollback.
    pub(super) async fn hear_all(&self) {
        // Servers store no counters before they have met.
        if self.owners.peers.ring.features().has_met() {
            self.testimonies.borrow_mut().fill(Testimony::Awaited);
            self.hear_until(|all| !all.contains(&Testimony::Awaited)).await;
        }
    }

    /// Waits until this server's disk is confirmed and may vote, which may never happen.
    pub(crate) async fn confirm(&self) {
        let replica = &self.owners.replica;
        if replica.voting() == Voting::Checking && self.owners.peers.others().next().is_none() {
            self.await_members().await;
        } else if replica.voting() == Voting::Checking {
            let mut confirmed = pin!(self.await_confirmations());
            if timeout(OVERDUE_AFTER, &mut confirmed).await.is_err() {
                self.is_overdue.set(true);
                confirmed.await;
            }
        }
        if replica.voting() != Voting::Yes {
            std::future::pending::<()>().await;
        }
    }

    /// The witnesses that this server has long been waiting for, without voting.
    pub(crate) fn overdue_witnesses(&self) -> Vec<ServerName> {
        let peers = &self.owners.peers;
        let is_overdue = self.is_overdue.get() && self.owners.replica.voting() == Voting::Checking;
        let missing = peers.others().filter(|&server| is_overdue && !self.has_confirmed(server));
        missing.map(|server| peers.name(server).clone()).collect()
    }

    /// Whether the check waits for a server that is down, so that it will not end in a moment.
    pub(crate) fn is_stuck(&self) -> bool {
        let peers = &self.owners.peers;
        let is_missed = |server| !self.has_confirmed(server) && !peers.is_up(server);
        self.start.elapsed() >= STUCK_AFTER && peers.others().any(is_missed)
    }

    /// This disk's vote counter, as far as it is synced.
    pub(crate) fn vote_count(&self) -> VoteCount {
        VoteCount { disk: self.disk(), count: self.owners.replica.vote_counter() }
    }

    /// This server's disk id, or 0 if it could not be stored. The placeholder is harmless, because such a server cannot
    /// store votes either.
    pub(crate) fn disk(&self) -> DiskId {
        self.views.known_disk().unwrap_or(DiskId::from_bits(0))
    }

    /// The vote counter to send to a server. It is 0 until that server has reported the counter that it had stored for
    /// this disk, so that the stored one is not overwritten first.
    pub(crate) fn vote_count_for(&self, server: ServerIndex, count: VoteCount) -> VoteCount {
        if self.has_confirmed(server) { count } else { VoteCount { count: 0, ..count } }
    }

    /// Raises the vote counter for writes, and sends each rise to the other servers, until dropped.
    pub(crate) async fn tell_counter(&self) {
        let peers = &self.owners.peers;
        let close = self.close_witnesses();
        let tell = async |server| {
            let mut told = 0;
            if !close.contains(&server) && self.has_confirmed(server) {
                sleep(peers.until_visit(server, self.ping_interval * ROUND_ROBIN_PINGS)).await;
            }
            while self.owners.replica.voting() == Voting::Yes {
                if peers.is_up(server) && self.seek_confirmation(server).await {
                    let count = self.vote_count();
                    if count.count > told {
                        let ask = Ask::Register(RegisterAsk::Count(count));
                        let answer = peers.ask(server, ask, Instant::now() + TELL_MAX).await;
                        told = answer.map_or(told, |_| count.count);
                    }
                }
                let interval = self.ping_interval;
                let is_urgent = close.contains(&server) || !self.has_confirmed(server);
                sleep(if is_urgent {
                    interval
                } else {
                    peers.until_visit(server, interval * ROUND_ROBIN_PINGS)
                })
                .await;
            }
        };
        let tick = async {
            // A lone server has nobody to tell.
            while !close.is_empty() {
                sleep(self.ping_interval).await;
                self.owners.replica.tick_counter(self.ping_interval, peers.has_fresh_contact());
            }
        };
        tokio::join!(biased; tick, join_all_local(peers.others().map(tell)));
    }

    /// The disk check of a lone server. If it is really a member, its neighbors ping it within one interval and then
    /// push their view.
    async fn await_members(&self) {
        let owners = &self.owners;
        if owners.replica.may_be_copy() || owners.replica.vote_counter_due() == 0 {
            sleep((self.ping_interval * 3 / 2).saturating_sub(owners.peers.now())).await;
        }
        if owners.peers.check().is_ok() {
            owners.replica.confirm_lone_disk();
        }
    }

    /// Lets the disk vote once enough witnesses have confirmed it. Returns early if one has shown a rollback.
    async fn await_confirmations(&self) {
        let replica = &self.owners.replica;
        self.hear_until(|all| is_confirmed(all, replica.may_be_copy()) && self.has_close_one_confirmed())
            .await;
        if replica.voting() == Voting::Checking {
            replica.confirm_counter();
        }
    }

    /// Asks the other servers until their testimonies are enough, or one has shown a rollback.
    async fn hear_until(&self, is_enough: impl Fn(&[Testimony]) -> bool) {
        let peers = &self.owners.peers;
        let testimonies = &self.testimonies;
        let first_attempts = &Semaphore::new(WITNESSES_AT_ONCE);
        // Each witness is asked again and again, until it confirms. `last` is its previous answer.
        let attempts = |server: ServerIndex| {
            Box::pin(stream::unfold(None, move |last| async move {
                let _permit = match last {
                    Some(Testimony::Confirms) => return None,
                    Some(Testimony::Awaited | Testimony::Absent) => {
                        sleep(peers.stretched(server, ASK_PAUSE)).await;
                        peers.visit(server).await
                    }
                    None if peers.is_large() && !peers.is_neighbor(server) => {
                        first_attempts.acquire().await.ok()
                    }
                    None => None,
                };
                let testimony = self.testimony_of(server).await;
                testimonies.borrow_mut()[server.as_usize()] = testimony;
                Some(((), Some(testimony)))
            }))
        };
        let mut attempts = select_all(peers.successors().map(attempts));
        while self.owners.replica.voting() == Voting::Checking {
            let all: Vec<_> = peers.others().map(|server| testimonies.borrow()[server.as_usize()]).collect();
            // The attempts end when all witnesses have confirmed, which is always enough.
            if is_enough(&all) || attempts.next().await.is_none() {
                return;
            }
        }
    }

    /// Whether a server has confirmed the disk. If it has not, asks it first, paced like other background calls.
    async fn seek_confirmation(&self, server: ServerIndex) -> bool {
        self.has_confirmed(server) || {
            let _visit = self.owners.peers.visit(server).await;
            self.testimony_of(server).await == Testimony::Confirms
        }
    }

    /// Asks a witness, unless it has confirmed already. This server stops voting if the witness knows of votes that the
    /// disk has lost.
    async fn testimony_of(&self, server: ServerIndex) -> Testimony {
        if !self.has_confirmed(server)
            && let Err(testimony) = self.hear_witness(server).await
        {
            return testimony;
        }
        if self.has_confirmed(server) { Testimony::Confirms } else { Testimony::Absent }
    }

    async fn hear_witness(&self, server: ServerIndex) -> Result<(), Testimony> {
        let peers = &self.owners.peers;
        let replica = &self.owners.replica;
        let silence = |reason| match reason {
            OwnerAnswer::Refused(Refusal::Overloaded) => Testimony::Awaited,
            OwnerAnswer::Refused(Refusal::WrongRing { .. }) if self.start.elapsed() < STUCK_AFTER => {
                Testimony::Awaited
            }
            OwnerAnswer::Refused(_)
            | OwnerAnswer::TimedOut
            | OwnerAnswer::NoStream { .. }
            | OwnerAnswer::Closed
            | OwnerAnswer::Ok => Testimony::Absent,
        };
        let ask_counter =
            async || highest_seen(peers, server, Counter::Votes, self.disk()).await.map_err(silence);
        let heard = ask_counter().await?;
        if heard > replica.vote_counter_due() {
            replica.lose_vote();
            return Err(Testimony::Absent);
        }
        check_own_disk(peers, server).await.map_err(silence)?;
        // Ask again, because the witness may have switched to its proper disk only after it reported the counter.
        if ask_counter().await? != heard {
            return Err(Testimony::Awaited);
        }
        if let Some(disk) = self.disks[server.as_usize()] {
            replica.hear_witness(disk, heard);
        }
        Ok(())
    }

    /// The *close* witnesses, which are sent each rise of the counter promptly: the neighbors, which this server pings
    /// all the time, plus further servers until two other machines are covered.
    fn close_witnesses(&self) -> BTreeSet<ServerIndex> {
        let peers = &self.owners.peers;
        let mut hosts = BTreeSet::from([peers.name(peers.me).host()]);
        let elsewhere = peers
            .neighbors()
            .chain(peers.successors())
            .filter(|&server| hosts.insert(peers.name(server).host()));
        elsewhere.take(2).chain(peers.neighbors()).collect()
    }

    /// Whether a close witness has confirmed the disk. Witnesses on this machine may have been rolled back with it, so
    /// they count only if there is no other machine.
    fn has_close_one_confirmed(&self) -> bool {
        let peers = &self.owners.peers;
        let close = self.close_witnesses();
        let has_one_host = close.iter().all(|&server| peers.shares_host(server));
        let counts = |server| has_one_host || !peers.shares_host(server);
        // If all witnesses are close ones, the majority that the caller demands is enough.
        close.len() == peers.others().count()
            || close.into_iter().any(|server| counts(server) && self.has_confirmed(server))
    }

    fn has_confirmed(&self, server: ServerIndex) -> bool {
        self.disks[server.as_usize()].is_some_and(|disk| self.owners.replica.is_confirmed_by(disk))
    }
}
