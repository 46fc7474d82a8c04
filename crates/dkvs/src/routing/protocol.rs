//! Waits until the cluster speaks the protocol of a feature.
//!
//! A *protocol* is a number that rises with releases. A cluster speaks one once all its servers have *met*, that is,
//! have been in contact and agreed on a view, and all run a release that has the feature. A new cluster takes a moment
//! for that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::Command;
use dkvs_core::membership::features::{
    BUNDLES_PROTOCOL, ITEMS_PROTOCOL, LONG_VALUES_PROTOCOL, MERGING_PROTOCOL, PAGE_COMMITS_PROTOCOL,
    PAGED_STRINGS_PROTOCOL, PAGES_PROTOCOL, REGISTERS_PROTOCOL,
};
use dkvs_core::register::bundle::bundle_len_max;
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::Client;
use crate::error::{Error, OwnerReport};
use crate::routing::snapshot::{Outcome, Snapshot};

/// How often the client asks whether the cluster speaks the protocol yet.
const ASK_PAUSE: Duration = Duration::from_millis(25);

/// The protocol rises within this time of the last server's upgrade.
const UPGRADE_MAX: Duration = Duration::from_secs(3);

impl Client {
    /// A snapshot of a cluster that has registers.
    pub(crate) async fn with_registers(&self, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        self.speaking(REGISTERS_PROTOCOL, "the registers", deadline).await
    }

    /// A snapshot of a cluster that has items.
    pub(crate) async fn with_items(&self, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        self.speaking(ITEMS_PROTOCOL, "the items", deadline).await
    }

    /// A snapshot of a cluster that has large collections.
    pub(crate) async fn with_pages(&self, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        self.speaking(PAGES_PROTOCOL, "large collections", deadline).await
    }

    /// A snapshot of a cluster that has counters and collections that merge.
    pub(crate) async fn with_merging(&self, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        self.speaking(MERGING_PROTOCOL, "the keys that merge", deadline).await
    }

    /// A snapshot of a cluster that has bundles.
    pub(crate) async fn with_bundles(&self, deadline: Instant) -> Result<Arc<Snapshot>, Error> {
        self.speaking(BUNDLES_PROTOCOL, "the databases 16 to 31", deadline).await
    }

    /// Fails unless the cluster has strings above 8 MiB, and elements above 1 MiB.
    pub(crate) async fn with_long_values(&self, deadline: Instant) -> Result<(), Error> {
        // A new cluster gets all features at once.
        self.with_registers(self.allow_for_start(deadline)).await?;
        self.with_protocol(LONG_VALUES_PROTOCOL, "strings above 8 MiB and elements above 1 MiB").await
    }

    /// Fails unless the cluster speaks `protocol`. Unlike the functions above, it refreshes the ring only once and does
    /// not wait.
    pub(crate) async fn with_protocol(&self, protocol: u16, features: &str) -> Result<(), Error> {
        let is_spoken = || self.snapshot().ring.features().speaks(protocol);
        if !is_spoken() {
            self.refresh().await?;
        }
        let advice = "need all servers to have met, and to run this release: start or upgrade the others";
        if is_spoken() { Ok(()) } else { Err(Error::Usage(format!("{features} {advice}"))) }
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.snapshot().ring.features().speaks(PAGES_PROTOCOL)
    }

    pub(crate) fn has_paged_strings(&self) -> bool {
        self.snapshot().ring.features().speaks(PAGED_STRINGS_PROTOCOL)
    }

    /// The bytes that a bundle of this cluster may have, as far as the client knows.
    #[doc(hidden)]
    #[must_use]
    pub fn bundle_len_max(&self) -> u64 {
        bundle_len_max(self.snapshot().ring.features())
    }

    pub(crate) fn has_long_values(&self) -> bool {
        self.snapshot().ring.features().speaks(LONG_VALUES_PROTOCOL)
    }

    /// Encodes a command in a form that all servers know. In an older cluster, a scan is sent without its `COUNT`.
    pub(crate) fn encode_command(&self, command: &Command) -> Bytes {
        if let Command::Collection(command) = command
            && let Some(uncounted) = command.uncounted_scan()
            && !self.snapshot().ring.features().speaks(PAGE_COMMITS_PROTOCOL)
        {
            return uncounted.encode();
        }
        command.encode()
    }

    async fn speaking(
        &self,
        protocol: u16,
        feature: &str,
        deadline: Instant,
    ) -> Result<Arc<Snapshot>, Error> {
        let snapshot = self.snapshot();
        if snapshot.ring.features().speaks(protocol) {
            Ok(snapshot)
        } else {
            Box::pin(self.await_feature(protocol, feature, deadline)).await
        }
    }

    async fn await_feature(
        &self,
        protocol: u16,
        feature: &str,
        deadline: Instant,
    ) -> Result<Arc<Snapshot>, Error> {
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
            if snapshot.ring.features().speaks(protocol) {
                return Ok(snapshot);
            }
            // Epoch 0 is the list in `servers.txt`. A later epoch means that the servers have agreed on a view.
            let has_met = snapshot.epoch > 0;
            if Instant::now() + ASK_PAUSE < deadline && !(has_met && start.elapsed() > UPGRADE_MAX) {
                sleep(ASK_PAUSE).await;
                continue;
            }
            let reason = match (has_answer, has_met) {
                (false, _) => {
                    let silent = snapshot.ring.servers().indices().map(|at| (at, OwnerReport::TimedOut));
                    return Err(snapshot.unavailable(silent.collect(), start));
                }
                (true, false) => {
                    "they need all servers to have met once: start the others, or upgrade older ones"
                }
                (true, true) => {
                    "a server is of an older release, or was: upgrade all, and let any membership change end"
                }
            };
            return Err(Error::Connect { server: feature.into(), reason: reason.into() });
        }
    }
}
