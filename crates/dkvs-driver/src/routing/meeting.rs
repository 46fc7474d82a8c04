//! Waits until the servers have *met*, that is, have all been in contact and agreed on a view.
//!
//! A new cluster takes a moment for that, and has only plain quorum keys meanwhile.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::driver::Driver;
use crate::error::{Error, OwnerReport};
use crate::routing::snapshot::{Outcome, Snapshot};

/// How often the client asks whether the servers have met yet.
const ASK_PAUSE: Duration = Duration::from_millis(25);

impl Driver {
    /// A snapshot of a cluster whose servers have met. An error names the `feature` that needs it.
    pub async fn once_met(&self, feature: &str, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        let snapshot = self.snapshot();
        if snapshot.ring.features().has_met() {
            Ok(snapshot)
        } else {
            Box::pin(self.await_meeting(feature, deadline)).await
        }
    }

    /// A snapshot of a cluster that has registers.
    pub async fn with_registers(&self, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        self.once_met("the registers", deadline).await
    }

    /// A snapshot of a cluster that has items.
    pub async fn with_items(&self, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        self.once_met("the items", deadline).await
    }

    async fn await_meeting(&self, feature: &str, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        let start = Instant::now();
        let mut has_answer = false;
        let mut asked = 0;
        loop {
            // The servers are asked round robin, because one that is cut off may not have heard of the view.
            let known = self.snapshot();
            let servers = known.ring.servers();
            let server = servers.indices().nth(asked % servers.len()).expect("a ring has a server");
            asked += 1;
            match timeout_at(deadline, self.outcome(&known, server, deadline)).await {
                Ok(Outcome::Newer | Outcome::Same) => has_answer = true,
                Ok(Outcome::Foreign) => {
                    let server = known.name(server);
                    let ours = known.ring.id().to_string();
                    return Err(Error::WrongRing { server, theirs: "of another cluster".into(), ours });
                }
                Ok(Outcome::Behind) | Err(_) => {}
            }
            let snapshot = self.snapshot();
            if snapshot.ring.features().has_met() {
                return Ok(snapshot);
            }
            if Instant::now() + ASK_PAUSE < deadline {
                sleep(ASK_PAUSE).await;
                continue;
            }
            if !has_answer {
                let silent = snapshot.ring.servers().indices().map(|at| (at, OwnerReport::TimedOut));
                return Err(snapshot.unavailable(silent.collect(), start));
            }
            let reason = "they need all servers to have met once: start the others";
            return Err(Error::Connect { server: feature.into(), reason: reason.into() });
        }
    }
}
