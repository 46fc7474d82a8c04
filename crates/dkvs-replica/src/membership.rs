//! Durable membership state: the current view, this server's Paxos votes on the next one, and its disk ID.
//!
//! ```text
//!   KEY            VALUE                                 REMARK
//!   meta/"view"    the view                              absent in epoch 0, where `servers.txt` applies
//!   meta/"votes"   the view's epoch, and the votes in it
//!   meta/"disk"    the disk ID                           drawn at the first start
//!   meta/"counts"  each disk's tombstone GC count        for rollback detection
//!   meta/"reached" for each other datacenter, a time     it has this server's earlier writes
//!   meta/"revoked" the names of revoked clients          absent while there are none
//! ```
//! Each of these entries is a *note*. A disk's *GC count* says how often it has taken part in tombstone GC. Other
//! servers store it too, so a disk that was restored from a backup shows by its lower count.
//! [`dkvs_core::membership::view`] and [`dkvs_core::membership::paxos`] have the rules. [`Replica::note`] syncs each
//! note before any message reports it. Otherwise a restarted server could vote twice, or resume an obsolete layout.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::membership::paxos::{Ballot, TooLate, Votes};
use dkvs_core::membership::view::{DiskId, View};
use dkvs_core::ring::placement;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_core::ring::{Ring, RingId};
use dkvs_proto::message::Refusal;
use dkvs_proto::message::view::{ViewReport, VoteAnswer};
use dkvs_storage::{Contents, Store, StoreError};
use rand::Rng;
use rand::rngs::StdRng;
use tokio::sync::Notify;

use crate::disk::note::read_note;
use crate::replica::{Replica, ReplicaError};

const VIEW: &[u8] = b"view";
const VOTES: &[u8] = b"votes";
const DISK: &[u8] = b"disk";
const COUNTS: &[u8] = b"counts";
const REACHED: &[u8] = b"reached";
const REVOKED: &[u8] = b"revoked";

/// The stored votes: epoch, promised ballot, accepted proposal.
type VotesKept = (u64, Ballot, Option<(Ballot, ViewReport)>);

/// The membership state that was stored before this start.
#[derive(Debug, Default)]
pub struct Notes {
    /// The stored view; `None` in epoch 0.
    pub view: Option<View>,
    /// For each other datacenter, a time before which it has all writes of this server.
    pub reached: Vec<(String, WallMs)>,
    /// The names of revoked clients.
    pub revoked: Vec<String>,
    votes: Option<(u64, Votes)>,
    disk: Option<DiskId>,
    counts: Vec<(DiskId, u64)>,
}

impl Notes {
    /// Reads the notes.
    ///
    /// # Errors
    /// When a note is corrupt: a server must not guess the membership.
    pub fn read(contents: &dyn Contents) -> Result<Self, StoreError> {
        let view_of = |report: &ViewReport| View::try_from(report).ok();
        let votes_of = |(epoch, promised, accepted): VotesKept| {
            let accepted = match accepted {
                Some((ballot, report)) => Some((ballot, view_of(&report)?)),
                None => None,
            };
            Some((epoch, Votes { promised, accepted }))
        };
        Ok(Self {
            view: read_note(contents, VIEW, |report| view_of(&report))?,
            // This note only feeds a metric, so its corruption is ignored.
            reached: read_note(contents, REACHED, Some).ok().flatten().unwrap_or_default(),
            revoked: read_note(contents, REVOKED, Some)?.unwrap_or_default(),
            votes: read_note(contents, VOTES, votes_of)?,
            disk: read_note(contents, DISK, Some)?,
            counts: read_note(contents, COUNTS, Some)?.unwrap_or_default(),
        })
    }
}

/// The stored view; `None` before the first membership change.
///
/// # Errors
/// When the store cannot be read, or a note is corrupt.
pub async fn view_in(store: &impl Store) -> Result<Option<View>, StoreError> {
    Ok(store.read(Notes::read).await?.view)
}

/// A server's membership status in a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seat {
    /// The server is a member, with this index.
    Member(ServerIndex),
    /// The view lists the server's name, but with another disk.
    OtherDisk,
    /// The server has left, or has not joined.
    Outside,
}

/// One server's membership state.
pub struct Views {
    replica: Rc<Replica>,
    /// The server's name.
    pub name: ServerName,
    random: RefCell<StdRng>,
    state: RefCell<ViewState>,
    /// Signals that a newer view is durable and the server must enter it.
    pub news: Notify,
}

struct ViewState {
    view: Rc<View>,
    /// The epoch of the last view written, and its commit.
    written: (u64, u64),
    votes: Votes,
    /// The ring id of the proposal that this server has accepted since its start.
    accepted_ring: Option<RingId>,
    /// The disk ID, and its commit.
    disk: Option<(DiskId, u64)>,
    /// How often each disk has taken part in tombstone GC.
    counts: BTreeMap<DiskId, u64>,
}

impl Views {
    /// Creates the state of a server that starts in `view`.
    pub fn new(replica: Rc<Replica>, name: ServerName, view: View, kept: Notes, random: StdRng) -> Self {
        let votes = kept.votes.filter(|(epoch, _)| *epoch == view.epoch).map(|(_, votes)| votes);
        let state = ViewState {
            written: (view.epoch, 0),
            votes: votes.unwrap_or_default(),
            accepted_ring: None,
            disk: kept.disk.map(|disk| (disk, 0)),
            counts: kept.counts.into_iter().collect(),
            view: Rc::new(view),
        };
        Self { replica, name, random: RefCell::new(random), state: RefCell::new(state), news: Notify::new() }
    }

    /// The newest view that this server knows.
    pub fn view(&self) -> Rc<View> {
        self.state.borrow().view.clone()
    }

    /// This server's disk ID. The first call draws and persists it.
    pub async fn disk(&self) -> Result<DiskId, ReplicaError> {
        let (disk, commit) = {
            let state = &mut *self.state.borrow_mut();
            match state.disk {
                Some(known) => known,
                None => {
                    let disk = DiskId::from_bits(self.random());
                    *state.disk.insert((disk, self.replica.note(DISK, &disk)?))
                }
            }
        };
        self.replica.done(commit).await?;
        Ok(disk)
    }

    /// This server's disk ID, if it has been drawn.
    pub fn known_disk(&self) -> Option<DiskId> {
        self.state.borrow().disk.map(|(disk, _)| disk)
    }

    // ---------------------------------------------------------------------------------- rollback detection

    /// Gives this disk a new ID, which no view names. So it never serves again, not even after a restart.
    pub fn retire_disk(&self) -> Result<(), ReplicaError> {
        self.replica.note(DISK, &DiskId::from_bits(self.random())).map(drop)
    }

    /// This disk's ID and GC count: how often it has taken part in tombstone GC.
    pub async fn own_count(&self) -> Result<(DiskId, u64), ReplicaError> {
        let disk = self.disk().await?;
        Ok((disk, self.count_of(disk)))
    }

    /// The highest GC count known for a disk.
    pub fn count_of(&self, disk: DiskId) -> u64 {
        self.state.borrow().counts.get(&disk).copied().unwrap_or_default()
    }

    /// The counts of all disks.
    pub fn counts(&self) -> Vec<(DiskId, u64)> {
        self.state.borrow().counts.iter().map(|(disk, count)| (*disk, *count)).collect()
    }

    /// Increments and persists this disk's GC count.
    pub async fn count(&self) -> Result<(DiskId, u64), ReplicaError> {
        let (disk, count) = self.own_count().await?;
        let next = count.saturating_add(1);
        self.note_counts(&[(disk, next)]).await?;
        Ok((disk, next))
    }

    /// Persists GC counts. A count never decreases.
    pub async fn note_counts(&self, counts: &[(DiskId, u64)]) -> Result<(), ReplicaError> {
        for (disk, count) in counts {
            let state = &mut *self.state.borrow_mut();
            let known = state.counts.entry(*disk).or_default();
            *known = (*known).max(*count);
        }
        let commit = self.replica.note(COUNTS, &self.counts())?;
        Ok(self.replica.done(commit).await?)
    }

    /// Persists, for each other datacenter, a time before which it has all writes of this server.
    pub async fn note_reached(&self, reached: &[(String, WallMs)]) -> Result<(), ReplicaError> {
        let commit = self.replica.note(REACHED, &reached)?;
        Ok(self.replica.done(commit).await?)
    }

    /// Persists the names of revoked clients.
    pub async fn note_revoked(&self, names: &[String]) -> Result<(), ReplicaError> {
        let commit = self.replica.note(REVOKED, &names)?;
        Ok(self.replica.done(commit).await?)
    }

    /// A random number.
    pub fn random(&self) -> u64 {
        self.random.borrow_mut().next_u64()
    }

    /// This server's membership status in a view.
    pub fn seat(&self, view: &View, ring: &Ring) -> Seat {
        let is_other = |disk: &DiskId| self.state.borrow().disk.is_none_or(|(own, _)| own != *disk);
        match ring.servers().position(&self.name) {
            None => Seat::Outside,
            Some(_) if view.disks.get(&self.name).is_some_and(is_other) => Seat::OtherDisk,
            Some(me) if placement::members(ring).any(|member| member == me) => Seat::Member(me),
            Some(_) => Seat::Outside,
        }
    }

    /// Persists and adopts a decided view, if it is newer.
    pub async fn learn(&self, view: View) -> Result<(), ReplicaError> {
        view.servers().map_err(Refusal::invalid)?;
        let commit = {
            let state = &mut *self.state.borrow_mut();
            if view.epoch <= state.view.epoch || view.epoch < state.written.0 {
                return Ok(());
            }
            if view.epoch > state.written.0 {
                state.written = (view.epoch, self.replica.note(VIEW, &ViewReport::from(&view))?);
            }
            // The task that wrote the view may have been cancelled when the server left the previous ring, so every
            // caller waits for the commit.
            state.written.1
        };
        self.replica.done(commit).await?;
        let state = &mut *self.state.borrow_mut();
        if view.epoch > state.view.epoch {
            state.view = Rc::new(view);
            state.votes = Votes::default();
            state.accepted_ring = None;
            self.news.notify_one();
        }
        Ok(())
    }

    /// A ballot above the highest that this server has promised.
    pub fn next_ballot(&self) -> Ballot {
        self.state.borrow().votes.promised.next(self.random())
    }

    /// The proposal for the next view that this server has accepted. It may not be decided.
    pub fn accepted(&self) -> Option<View> {
        self.state.borrow().votes.accepted.as_ref().map(|(_, view)| view.clone())
    }

    /// The accepted proposal, if its ring has this id. Only the ring of a decided view is ever used, so seeing its id
    /// proves the decision.
    pub fn accepted_as(&self, ring: RingId) -> Option<View> {
        if self.state.borrow().accepted_ring != Some(ring) {
            return None;
        }
        self.accepted()
    }

    /// The Paxos acceptor for the successor of `ring`: a promise without `view`, an accept with it.
    ///
    /// # Errors
    /// When the successor is known already.
    pub async fn vote(
        &self,
        ring: &Ring,
        ballot: Ballot,
        view: Option<View>,
    ) -> Result<VoteAnswer, ReplicaError> {
        let (answer, commit) = {
            let state = &mut *self.state.borrow_mut();
            if state.view.epoch != ring.epoch() {
                // The server is about to enter a newer view, in which this vote would count for another successor.
                return Err(ReplicaError::Refused(Refusal::WrongRing { ring: ring.id() }));
            }
            let voted = match view {
                None => state.votes.promise(ballot).map(|accepted| {
                    let accepted = accepted.map(|(ballot, view)| Box::new((*ballot, ViewReport::from(view))));
                    VoteAnswer::Promised(accepted)
                }),
                Some(view) => state.votes.accept(ballot, view).map(|()| VoteAnswer::Accepted),
            };
            let answer = match voted {
                Ok(answer) => answer,
                Err(TooLate(later)) => return Ok(VoteAnswer::TooLate(later)),
            };
            let Votes { promised, accepted } = &state.votes;
            state.accepted_ring = accepted.as_ref().map(|(_, view)| RingId::of_view(view));
            let accepted = accepted.as_ref().map(|(ballot, view)| (*ballot, ViewReport::from(view)));
            let votes: VotesKept = (state.view.epoch, *promised, accepted);
            (answer, self.replica.note(VOTES, &votes)?)
        };
        self.replica.done(commit).await?;
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use dkvs_core::membership::view::Layout;
    use dkvs_core::ring::servers;
    use dkvs_fake_disk::Disk;
    use futures::FutureExt;
    use rand::SeedableRng;

    use super::*;
    use crate::replica::tests::{Life, open, play};

    fn view(epoch: u64) -> View {
        let servers = servers::parse("a 1 1\nb 1 1\nc 1 1", "servers.txt").unwrap();
        View { epoch, ..View::first(Layout { copies: 3, servers }) }
    }

    async fn start(disk: &Disk) -> (Life, Views) {
        let life = open(disk).await;
        let notes = life.read(Notes::read).await.unwrap();
        let (name, view) = (ServerName::new("a", 1).unwrap(), notes.view.clone().unwrap_or(view(0)));
        let views = Views::new(life.replica.clone(), name, view, notes, StdRng::seed_from_u64(1));
        (life, views)
    }

    /// Entering a view cancels the previous ring's tasks. One of them may be learning the next view.
    #[test]
    fn a_view_is_learned_though_the_task_that_wrote_it_has_ended() {
        play(async {
            let (_life, views) = start(&Disk::new(1)).await;
            assert!(views.learn(view(1)).now_or_never().is_none(), "it waits for the commit");
            views.learn(view(1)).await.unwrap();
            assert_eq!(*views.view(), view(1));
        });
    }

    #[test]
    fn a_vote_and_a_view_outlive_a_power_cut_right_after_them() {
        play(async {
            let disk = Disk::new(1);
            let (life, views) = start(&disk).await;
            views.vote(&Ring::of(&view(0)).unwrap(), views.next_ballot(), Some(view(1))).await.unwrap();
            drop(life);
            disk.cut_power(0, true);
            let (life, views) = start(&disk).await;
            assert_eq!(views.accepted(), Some(view(1)));
            views.learn(view(1)).await.unwrap();
            drop(life);
            disk.cut_power(0, true);
            assert_eq!(*start(&disk).await.1.view(), view(1));
        });
    }

    /// A server that joins has no vote, so it remembers none of its own ballots.
    #[test]
    fn no_two_attempts_have_the_same_ballot() {
        play(async {
            let (_life, views) = start(&Disk::new(1)).await;
            assert_ne!(views.next_ballot(), views.next_ballot());
        });
    }
}
