//! Counts the acceptors' votes. A [`Group`] has the acceptors of a register, and says which of them are a quorum.

use smallvec::SmallVec;

use super::Ballot;
use crate::ring::groups::Group;
use crate::ring::servers::ServerIndex;

/// The acceptors' answers to one request: a phase of Paxos, or a client's read.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The acceptors that have voted, each with the ballot of its state.
    votes: SmallVec<[(ServerIndex, Option<Ballot>); 3]>,
    failed: SmallVec<[ServerIndex; 3]>,
}

impl Tally {
    /// Counts a vote.
    pub fn add(&mut self, server: ServerIndex, held: Option<Ballot>) {
        self.votes.push((server, held));
    }

    /// Notes that an acceptor will not vote.
    pub fn fail(&mut self, server: ServerIndex) {
        self.failed.push(server);
    }

    /// The acceptors that have voted.
    pub fn voters(&self) -> impl Iterator<Item = ServerIndex> {
        self.votes.iter().map(|(server, _)| *server)
    }

    /// Whether an acceptor has voted or failed.
    #[must_use]
    pub fn has_heard(&self, server: ServerIndex) -> bool {
        self.failed.contains(&server) || self.voters().any(|voter| voter == server)
    }

    /// Whether a quorum has voted.
    #[must_use]
    pub fn is_won(&self, group: &Group) -> bool {
        group.is_quorum(|server| self.voters().any(|voter| voter == server))
    }

    /// Whether too few acceptors are left for a quorum.
    #[must_use]
    pub fn is_lost(&self, group: &Group) -> bool {
        !group.is_quorum(|server| !self.failed.contains(&server))
    }

    /// Whether a quorum holds the state with this ballot, or holds no state if `ballot` is `None`. Only then may a
    /// command that changes nothing be answered from that state. Otherwise the state must be accepted again.
    #[must_use]
    pub fn has_decided(&self, group: &Group, ballot: Option<Ballot>) -> bool {
        group.is_quorum(|server| self.votes.contains(&(server, ballot)))
    }
}
