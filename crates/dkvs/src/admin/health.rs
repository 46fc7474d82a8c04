//! Health checks.
//!
//! Each server computes its own state. The request is an `Explain` of the empty key.

use std::sync::Arc;
use std::time::Duration;

use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_driver::admin::request::has_met_another;
use dkvs_driver::error::{Error, unexpected_answer};
use dkvs_driver::failure_reason::FailureReason;
use dkvs_driver::routing::snapshot::Snapshot;
use dkvs_net::CallOptions;
use dkvs_net::join::join_all;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
pub use dkvs_proto::message::admin::{MemoryReport, MemorySource};
pub use dkvs_proto::message::health::{Health, HealthState};
use dkvs_proto::message::{Answer, Request};
use futures::future::join5;
use tokio::time::{Instant, sleep, timeout_at};

use crate::admin::inspect::{Lag, Status};
use crate::client::Client;

/// How long a check waits for host names to resolve, and how often it polls meanwhile.
const LOOKUP_TIME_MAX: Duration = Duration::from_millis(500);
const LOOKUP_PAUSE: Duration = Duration::from_millis(5);

/// Time for a new view to reach all live servers. Until then, differing rings are not a fault.
const VIEW_SPREADS: Duration = Duration::from_millis(250);

/// The health of one server, and its status.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerHealth {
    /// An error if the server does not answer, or the client's credential lacks the role `admin`.
    pub health: Result<Health, Error>,
    /// The server's status. It may be an error even if `health` is known, because a long status needs TCP.
    pub status: Result<Status, Error>,
    /// How far the other datacenters may be behind the server. Empty if the server does not report it.
    pub lags: Vec<Lag>,
    /// The size in bytes of the file system with the server's data. `None` if the data is in memory, or the server does
    /// not report it.
    pub disk_capacity: Option<u64>,
    /// The memory of the server's process, if it reports that.
    pub memory: Option<MemoryReport>,
}

impl Client {
    /// Like [`Client::statuses`], but adds the health of each server.
    pub async fn health(&self, timeout: Duration) -> (Arc<Ring>, Vec<ServerHealth>) {
        // If a server is on another ring, it or the client may only be behind. So the client refreshes its ring and
        // checks again: first at once, and then after a new view has had time to spread.
        let mut pauses = [Duration::ZERO, VIEW_SPREADS].into_iter();
        loop {
            let snapshot = self.driver.snapshot();
            let servers = self.health_on(&snapshot, timeout).await;
            let is_elsewhere = |server: &ServerHealth| {
                server.health.as_ref().is_ok_and(|health| health.state == HealthState::OtherRing)
            };
            match pauses.next() {
                Some(pause) if servers.iter().any(is_elsewhere) => sleep(pause).await,
                Some(_) | None => return (snapshot.ring.clone(), servers),
            }
            self.newer_than(&snapshot, timeout).await;
        }
    }
}

/// Waits briefly until all names resolve. A server that the client has just learned of may still be in DNS lookup, and
/// must not be reported as down.
async fn await_addresses(snapshot: &Snapshot) {
    let start = Instant::now();
    let is_missing = |server| snapshot.address_of(server).is_err();
    while snapshot.ring.servers().indices().any(is_missing) && start.elapsed() < LOOKUP_TIME_MAX {
        sleep(LOOKUP_PAUSE).await;
    }
}

impl Client {
    async fn health_on(&self, snapshot: &Snapshot, timeout: Duration) -> Vec<ServerHealth> {
        await_addresses(snapshot).await;
        let deadline = Instant::now() + timeout.min(self.timeout());
        let check = |server| async move {
            let (answer, status, lags, capacity, memory) = join5(
                self.ask_for_health(snapshot, server, deadline),
                self.status_within(snapshot, server, timeout),
                timeout_at(deadline, self.lags_on(snapshot, server)),
                timeout_at(deadline, self.disk_capacity_on(snapshot, server)),
                timeout_at(deadline, self.memory_on(snapshot, server)),
            )
            .await;
            ServerHealth {
                health: judge(&snapshot.ring, answer, &status),
                status,
                lags: lags.unwrap_or_default(),
                disk_capacity: capacity.ok().flatten(),
                memory: memory.ok().flatten(),
            }
        };
        join_all(snapshot.ring.servers().indices().map(check)).await
    }

    async fn ask_for_health(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        deadline: Instant,
    ) -> Result<Health, Error> {
        let failed =
            |reason: FailureReason| Error::Connect { server: snapshot.name(server).to_string(), reason };
        let to = snapshot.address_of(server).map_err(|error| failed(error.to_string().into()))?;
        let request = Request::Admin(AdminRequest::health(snapshot.ring.id()));
        match self.driver.endpoint().call(to, &request, CallOptions::until(deadline)).await {
            Ok(Answer::Admin(AdminAnswer::Health(health))) => Ok(health),
            Ok(Answer::Admin(AdminAnswer::Refused(refusal))) => Err(failed(FailureReason::from(&refusal))),
            Ok(Answer::Admin(_) | Answer::Client(_) | Answer::Replica(_)) => {
                Err(unexpected_answer(snapshot.name(server).to_string()))
            }
            Err(error) => Err(failed(FailureReason::from(&error))),
        }
    }
}

/// A server's health as seen from the client's ring.
fn judge(
    ring: &Ring,
    answer: Result<Health, Error>,
    status: &Result<Status, Error>,
) -> Result<Health, Error> {
    let health = match (answer, status) {
        (_, Err(error)) if has_met_another(error) => return Err(error.clone()),
        (Err(_), Err(error)) => return Err(error.clone()),
        (answer, _) => answer?,
    };
    let ours = ring.id();
    Ok(match status {
        // A server that is excluded from its cluster follows no ring. Its own state says why, so that state is kept.
        Ok(Status { ring: theirs, .. }) if *theirs != ours && !health.state.is_excluded() => {
            Health::new(HealthState::OtherRing, format!("it has {theirs}, and this client {ours}"))
        }
        Ok(_) | Err(_) => health,
    })
}
