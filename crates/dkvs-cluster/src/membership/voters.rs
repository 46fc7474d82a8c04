//! Keeps a membership change from relying on a server whose disk has lost votes on registers. That happens when a disk
//! is restored from an older copy.
//!
//! Such a server neither sends nor receives registers. A change may leave it out only if the servers that do vote are a
//! quorum of every key's owners, in both layouts. In the old layout, that ensures that some voter has each decided
//! state. In the new one, it ensures that a quorum receives the state. Without these quorums the command is refused,
//! and a change that is under way waits.

use dkvs_core::membership::view::View;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::join::join_all_local;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::register::Voting;
use dkvs_proto::message::{Answer, Request};
use tokio::time::sleep;

use super::disks::Standings;
use super::{ANSWER_MAX, FINISH_POLL, Membership};

impl Membership {
    /// Whether this server has lost votes, and no membership change needs it to vote. Such a server does not delay the
    /// transfer of registers.
    pub(crate) fn is_left_out(&self) -> bool {
        let is_needed = self.owners.peers.ring.is_changing() && !self.is_dispensable.get();
        self.owners.replica.voting() == Voting::No && !is_needed
    }

    /// During a change, keeps track of whether the others can do without this server's vote.
    pub(super) async fn watch_voters(&self) {
        let peers = &self.owners.peers;
        let mut has_warned = false;
        while peers.ring.is_changing() && peers.ring.features().has_met() {
            if self.owners.replica.voting() == Voting::No {
                let all =
                    join_all_local(peers.ring.servers().indices().map(|server| self.voting_of(server))).await;
                let voting = |server: ServerIndex| all[server.as_usize()];
                self.is_dispensable.set(peers.ring.has_quorums(|server| voting(server) == Some(Voting::Yes)));
                if !has_warned && !peers.ring.has_quorums(|server| voting(server) != Some(Voting::No)) {
                    has_warned = true;
                    tracing::error!(
                        "the membership change waits, because too few owners of some registers vote: abort it, or let \
                         all servers vote with what they hold: dkvs-client cluster recover --registers"
                    );
                }
            }
            sleep(FINISH_POLL).await;
        }
    }

    /// Checks that enough servers vote for the change to `next` to end. A change that retires a lost disk is always
    /// allowed, because that disk cannot come back.
    pub(super) async fn check_voters(&self, next: &View, standings: &Standings) -> Result<(), String> {
        let peers = &self.owners.peers;
        if !next.lost.is_empty() || !peers.ring.features().has_met() {
            return Ok(());
        }
        // A server that does not answer counts as a voter.
        let without_vote = async |name: &ServerName| {
            let voting = self.voting_of(peers.ring.servers().position(name)?).await?;
            if voting == Voting::No { Some(name.clone()) } else { None }
        };
        let non_voters: Vec<_> =
            join_all_local(standings.keys().map(without_vote)).await.into_iter().flatten().collect();
        let Some(first) = non_voters.first() else { return Ok(()) };
        let ring = Ring::of(next).map_err(|error| error.to_string())?;
        if ring.has_quorums(|server| !non_voters.contains(&ring.servers()[server].name)) {
            return Ok(());
        }
        Err(format!(
            "{first} does not vote on registers, and the change would lose some without it: first do what \
             `dkvs-client status` advises"
        ))
    }

    async fn voting_of(&self, server: ServerIndex) -> Option<Voting> {
        let peers = &self.owners.peers;
        if server == peers.me {
            return Some(self.owners.replica.voting());
        }
        let answer = peers.call(server, &Request::Admin(AdminRequest::Registers), ANSWER_MAX).await?;
        if let Answer::Admin(AdminAnswer::Registers(report)) = answer { Some(report.voting) } else { None }
    }
}
