//! Sends an admin request to one server, and checks that the answer comes from that server.
//!
//! Admin requests name no recipient, and a stale host name may resolve to another server of the ring. So a request for
//! a server's own data is sent together with a status request. A status identifies its sender, because it lists all
//! servers except the sender.

use std::sync::Arc;

use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::CallOptions;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::client::Failure;
use dkvs_proto::message::{Answer, Refusal, Request};
use futures::future::{BoxFuture, join};
use tokio::time::Instant;

use crate::driver::Driver;
use crate::error::{Error, QuorumKind, unexpected_answer};
use crate::failure_reason::FailureReason;
use crate::routing::snapshot::Snapshot;

/// The server to inspect, by name or by index in the current ring. A membership change may change the
/// index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerRef {
    /// The index in the current ring.
    Index(ServerIndex),
    /// The name.
    Name(ServerName),
}

impl From<ServerIndex> for ServerRef {
    fn from(server: ServerIndex) -> Self {
        Self::Index(server)
    }
}

impl From<&ServerName> for ServerRef {
    fn from(server: &ServerName) -> Self {
        Self::Name(server.clone())
    }
}

/// Whether a request has failed because another server has answered it.
pub fn has_met_another(error: &Error) -> bool {
    matches!(error, Error::Connect { reason: FailureReason::AnotherServer, .. })
}

impl Driver {
    /// Sends an admin request to one server. A scan goes over TCP.
    pub fn ask_admin<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        server: ServerIndex,
        request: AdminRequest,
    ) -> BoxFuture<'a, Result<AdminAnswer, Error>> {
        Box::pin(async move {
            if !snapshot.knows(server) {
                return Err(Error::Usage(format!("there is no server {server}")));
            }
            let may_be_another = snapshot.name(server).ip().is_none() && asks_for_own_data(&request);
            let answer = self.call_admin(snapshot, server, request);
            if !may_be_another {
                return answer.await;
            }
            match join(answer, self.call_admin(snapshot, server, AdminRequest::Status)).await {
                (_, Err(error)) if has_met_another(&error) => Err(error),
                (answer, _) => answer,
            }
        })
    }

    /// Looks up a server's index in the latest ring.
    pub async fn find(&self, server: ServerRef) -> Result<(Arc<Snapshot>, ServerIndex), Error> {
        let name = match server {
            ServerRef::Index(server) => return Ok((self.snapshot(), server)),
            ServerRef::Name(name) => name,
        };
        let on_ring = || {
            let snapshot = self.snapshot();
            let index = snapshot.ring.servers().position(&name);
            index.map(|index| (snapshot, index))
        };
        if let Some(found) = on_ring() {
            return Ok(found);
        }
        self.refresh().await?;
        let reason = "it is not in the cluster".into();
        on_ring().ok_or_else(|| Error::Connect { server: name.to_string(), reason })
    }

    async fn call_admin(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        request: AdminRequest,
    ) -> Result<AdminAnswer, Error> {
        let failed =
            |reason: FailureReason| Error::Connect { server: snapshot.name(server).to_string(), reason };
        let no_answer = |reason: FailureReason| {
            snapshot.look_again(server);
            failed(reason)
        };
        let to = snapshot.address_of(server).map_err(|error| no_answer(error.to_string().into()))?;
        let options = CallOptions::until(Instant::now() + self.timeout());
        let answer = if matches!(request, AdminRequest::Scan { .. }) {
            self.endpoint().call_by_stream(to, &Request::Admin(request), options).await
        } else {
            self.endpoint().call(to, &Request::Admin(request), options).await
        };
        match answer.map_err(|error| no_answer(FailureReason::from(&error)))? {
            Answer::Admin(AdminAnswer::Refused(refusal @ Refusal::WrongRing { .. })) => {
                Err(snapshot.failed(server, QuorumKind::Read, Failure::Refused(refusal)).1)
            }
            Answer::Admin(AdminAnswer::Refused(refusal)) => Err(failed(FailureReason::from(&refusal))),
            Answer::Admin(AdminAnswer::Status(status))
                if status.ring == snapshot.ring.id()
                    && status.peers.iter().any(|peer| peer.server == server) =>
            {
                Err(no_answer(FailureReason::AnotherServer))
            }
            Answer::Admin(answer) => Ok(answer),
            Answer::Client(_) | Answer::Replica(_) => {
                Err(unexpected_answer(snapshot.name(server).to_string()))
            }
        }
    }
}

/// Whether the sender of the answer must be verified, because the answer describes that server's own data.
fn asks_for_own_data(request: &AdminRequest) -> bool {
    match request {
        AdminRequest::Scan { after, .. } => after.is_none(),
        AdminRequest::Explain { .. }
        | AdminRequest::ExplainRegister { .. }
        | AdminRequest::Registers
        | AdminRequest::Lag
        | AdminRequest::Activity => true,
        AdminRequest::Ring
        | AdminRequest::Status
        | AdminRequest::Cluster
        | AdminRequest::DiskCapacity
        | AdminRequest::Memory
        | AdminRequest::EvictionGoal(_)
        | AdminRequest::RegisterCounts
        | AdminRequest::Change(_)
        | AdminRequest::Recover { .. }
        | AdminRequest::RecoverRegisters { .. }
        | AdminRequest::OldNumbers
        | AdminRequest::Revoked
        | AdminRequest::Revoke(_)
        | AdminRequest::Renumber { .. } => false,
    }
}

/// The error for an answer that does not fit its request.
pub fn nonsense(snapshot: &Snapshot, server: ServerIndex) -> Error {
    Error::UnexpectedAnswer {
        server: snapshot.name(server).to_string(),
        reason: "it answered another question".into(),
    }
}
