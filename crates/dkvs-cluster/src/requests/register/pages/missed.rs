//! Finds the large collections and bundles whose changes this server has missed, without waiting for a proposal to
//! reveal that.
//!
//! An owner that lacks a tree cannot vote on it. If another server stopped at that point, the key would have no
//! majority until this owner has *pulled* the tree from the others. So when a server starts or resumes after a stall,
//! and when a peer returns, it requests the peer's largest collections. It has those that it owns proposed again, which
//! makes it pull their trees, until it holds each. Until then its health is `filling`. Anti-entropy finds the smaller
//! collections.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::register::VALUE_LEN_MAX;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::register::{Settled, Voting};
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, sleep};

use crate::requests::register::Registers;

const TICK: Duration = Duration::from_millis(500);

/// A sleep that lasts this long shows that the process was stalled.
const STALL_MIN: Duration = Duration::from_secs(2);

const PEERS_AT_ONCE: usize = 8;

/// Smaller collections are ignored, because pulling them delays no client.
const LEN_MIN: u64 = VALUE_LEN_MAX as u64;

/// What this server knows about its large collections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    /// The server has just started or come back, and has not asked its peers yet.
    Unknown,
    Behind,
    UpToDate,
}

pub(in crate::requests::register) struct Missed {
    finding: Cell<Finding>,
    /// The current pause between two polls of the peers, or `None` during a poll.
    pause: Cell<Option<Pause>>,
}

#[derive(Clone, Copy)]
struct Pause {
    since: Instant,
    /// Whether all peers seemed down in the last poll.
    was_alone: bool,
}

impl Missed {
    /// A server that already votes has not restarted but only changed its ring, so it starts as up to date.
    pub(in crate::requests::register) fn new(voting: Voting) -> Self {
        let finding = if voting == Voting::Checking { Finding::Unknown } else { Finding::UpToDate };
        Self { finding: Cell::new(finding), pause: Cell::new(None) }
    }
}

impl Registers {
    /// Whether this server lacks a large collection, or has been pulling one for long.
    pub(crate) fn is_behind(&self) -> bool {
        self.missed.finding.get() == Finding::Behind || self.is_catching_up()
    }

    /// Whether this server has yet to ask its peers what it has missed.
    pub(crate) fn is_unsure(&self) -> bool {
        (self.missed.finding.get() == Finding::Unknown || self.has_come_back()) && self.may_miss_pages()
    }

    /// The voting state that is reported to operators. It stays `Checking` until this server knows what it has missed.
    pub(in crate::requests::register) fn reported_voting(&self) -> Voting {
        let voting = self.owners.replica.voting();
        if voting == Voting::Yes && self.is_unsure() { Voting::Checking } else { voting }
    }

    /// Runs until dropped.
    pub(in crate::requests::register) async fn find_missed(self: &Rc<Self>) {
        if !self.may_miss_pages() {
            return;
        }
        let peers = &self.owners.peers;
        let is_held =
            |settled: &Option<Settled>| settled.as_ref().is_some_and(|it| it.holders.contains(&peers.me));
        let mut asked = BTreeSet::new();
        let mut doubtful = BTreeSet::new();
        loop {
            asked.retain(|server| peers.is_up(*server));
            doubtful.extend(self.ask_for_large(&mut asked).await);
            let names = Vec::from_iter(doubtful);
            let settled = self.repropose(&names).await;
            doubtful =
                names.into_iter().zip(settled).filter(|(_, it)| !is_held(it)).map(|(name, _)| name).collect();
            self.missed.finding.set(if doubtful.is_empty() { Finding::UpToDate } else { Finding::Behind });
            self.missed.pause.set(Some(Pause { since: Instant::now(), was_alone: self.is_alone() }));
            sleep(TICK).await;
            if self.has_come_back() {
                self.missed.finding.set(Finding::Unknown);
                asked.clear();
            }
            self.missed.pause.set(None);
        }
    }

    /// Whether this server was stalled since its last poll, or was cut off in that poll and no longer is.
    fn has_come_back(&self) -> bool {
        let Some(Pause { since, was_alone }) = self.missed.pause.get() else { return false };
        since.elapsed() >= STALL_MIN || was_alone && !self.is_alone()
    }

    fn is_alone(&self) -> bool {
        let peers = &self.owners.peers;
        !peers.others().any(|server| peers.is_up(server))
    }

    fn may_miss_pages(&self) -> bool {
        self.owners.peers.ring.features().has_met() && self.owners.peers.others().next().is_some()
    }

    /// Requests the largest collections from the live peers that are not yet in `asked`. Returns the large ones that
    /// this server owns.
    async fn ask_for_large(&self, asked: &mut BTreeSet<ServerIndex>) -> Vec<Bytes> {
        let peers = &self.owners.peers;
        let due: Vec<_> =
            peers.others().filter(|server| peers.is_up(*server) && !asked.contains(server)).collect();
        let ask = async |server| (server, self.owners.largest_collections(server).await);
        let mut answers = stream::iter(due).map(ask).buffer_unordered(PEERS_AT_ONCE);
        let mut names = Vec::new();
        while let Some((server, answer)) = answers.next().await {
            let Some(sizes) = answer else { continue };
            asked.insert(server);
            let large = sizes.into_iter().filter(|size| size.len >= LEN_MIN).map(|size| size.name);
            names.extend(large.filter(|name| self.own_group(name).is_ok()));
        }
        names
    }
}
