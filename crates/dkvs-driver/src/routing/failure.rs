//! Turns a coordinator's failure into an [`Error`] that names the servers.

use std::time::Duration;

use dkvs_core::quorum::route::RouteReply;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::{Failure, OwnerAnswer, QuorumMissed};

use crate::error::{Error, OwnerReport, QuorumKind, QuorumReport};
use crate::failure_reason::FailureReason;
use crate::quorum_keys::context::Context;
use crate::routing::snapshot::Snapshot;

impl Snapshot {
    /// Maps a coordinator's failure to its effect on the route, and to the error to return if no other server succeeds.
    pub(crate) fn failed(
        &self,
        server: ServerIndex,
        kind: QuorumKind,
        failure: Failure,
    ) -> (RouteReply, Error) {
        let refusal = match failure {
            Failure::Quorum(missed) => return (RouteReply::Coordinated, self.missed(kind, missed)),
            Failure::Refused(refusal) => refusal,
        };
        let refused =
            |refusal| Error::Refused { server: self.name(server), reason: FailureReason::from(refusal) };
        if refusal == Refusal::AnotherServer {
            self.addresses.look_again(server);
        }
        let elsewhere =
            |theirs| Error::WrongRing { server: self.name(server), theirs, ours: self.ring.id().to_string() };
        match refusal {
            Refusal::Overloaded
            | Refusal::Stopping
            | Refusal::NotOwner
            | Refusal::AnotherServer
            | Refusal::Storage(_)
            | Refusal::DiskFull { .. }
            | Refusal::NoVote
            | Refusal::Damaged => (RouteReply::Unable, refused(&refusal)),
            Refusal::BadContext | Refusal::TooLong { .. } | Refusal::Invalid(_) => {
                (RouteReply::Refused, refused(&refusal))
            }
            Refusal::WrongRing { ring } => (RouteReply::Refused, elsewhere(ring.to_string())),
            Refusal::TooManySiblings { siblings, siblings_max, context } => {
                let server = self.name(server);
                let context = Context(context.0);
                (RouteReply::Refused, Error::TooManySiblings { server, siblings, siblings_max, context })
            }
        }
    }

    /// Turns a coordinator's report of a missed quorum into an error.
    pub fn missed(&self, kind: QuorumKind, missed: QuorumMissed) -> Error {
        let owner = |(server, answer): (ServerIndex, OwnerAnswer)| {
            let report = match answer {
                OwnerAnswer::Ok => OwnerReport::Ok,
                OwnerAnswer::TimedOut => OwnerReport::TimedOut,
                OwnerAnswer::Refused(refusal) => OwnerReport::Failed(FailureReason::from(&refusal)),
                OwnerAnswer::NoStream { port } => OwnerReport::NoStream { port },
                OwnerAnswer::Closed => OwnerReport::Closed,
            };
            (self.name(server), report)
        };
        let report = QuorumReport {
            kind,
            needed: missed.needed.into(),
            owners: missed.owners.into_iter().filter(|(server, _)| self.knows(*server)).map(owner).collect(),
            waited: Duration::from_millis(missed.waited_ms.into()),
            stand_ins: self.stand_ins(missed.stand_ins),
        };
        if kind == QuorumKind::Write { Error::Unknown(report) } else { Error::Unavailable(report) }
    }
}
