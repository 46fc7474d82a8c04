//! Chooses the client's [own datacenter](super::home): by its name, or by probes.

use std::time::Duration;

use dkvs_core::ring::servers::{ServerIndex, ServerName};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::driver::Driver;
use crate::error::{Error, OwnerReport};
use crate::routing::distance::NEAR;
use crate::routing::home::Home;
use crate::routing::snapshot::Snapshot;

/// How many servers of each datacenter are probed. Several are, because some may be down.
const PROBED_MAX: usize = 3;

impl Driver {
    /// Replaces the nearest datacenter by a chosen one, for all clones.
    pub async fn set_datacenter(&self, name: &str) -> Result<(), Error> {
        let has_it = |snapshot: &Snapshot| snapshot.ring.datacenter_named(name).is_some();
        if !has_it(&self.snapshot()) {
            self.refresh().await?;
        } else if self.snapshot().lacks_defaults() {
            self.learn_defaults(Instant::now() + self.timeout()).await;
        }
        let _asked = self.inner.asked.lock().await;
        let snapshot = self.snapshot();
        if !has_it(&snapshot) {
            snapshot
                .ring
                .servers()
                .check_datacenter(name)
                .map_err(|fault| Error::Usage(fault.to_string()))?;
        }
        self.replace_snapshot(snapshot.with_home(Home::set_by_user(name)));
        Ok(())
    }

    /// The datacenter that was chosen or found, if any.
    #[must_use]
    pub fn datacenter(&self) -> Option<String> {
        let snapshot = self.snapshot();
        if !snapshot.ring.has_datacenters() {
            return None;
        }
        snapshot.home.name().map(String::from)
    }

    /// Chooses the nearest datacenter, unless the client has one. A tie goes to the datacenter of `contacts`.
    pub(crate) async fn find_home(&self, contacts: &[ServerName], deadline: Instant) -> Result<(), Error> {
        let is_undecided = |snapshot: &Snapshot| snapshot.home.is_undecided(&snapshot.ring);
        if is_undecided(&self.snapshot()) && self.snapshot().lacks_defaults() {
            self.learn_defaults(deadline).await;
        }
        let start = Instant::now();
        let found = async {
            let _asked = self.inner.asked.lock().await;
            let snapshot = self.snapshot();
            if is_undecided(&snapshot) {
                let name = snapshot.ring.datacenters()[usize::from(self.nearest(&snapshot, contacts).await?)]
                    .as_str();
                self.replace_snapshot(snapshot.with_home(Home::found(name)));
            }
            Some(())
        };
        timeout_at(deadline, found).await.ok().flatten().ok_or_else(|| {
            let snapshot = self.snapshot();
            let silent = probed(&snapshot).map(|(_, server)| (server, OwnerReport::TimedOut));
            snapshot.unavailable(silent.collect(), start)
        })
    }

    async fn nearest(&self, snapshot: &Snapshot, contacts: &[ServerName]) -> Option<u8> {
        let ring = &snapshot.ring;
        let contact = contacts.iter().find_map(|name| ring.datacenter_of(ring.servers().position(name)?));
        let preferred = contact.unwrap_or_default();
        let probe = |(datacenter, server)| async move {
            let took = self.probe(snapshot, server, NEAR).await?.took;
            Some((if took < NEAR { Duration::ZERO } else { took }, datacenter != preferred, datacenter))
        };
        let probes: FuturesUnordered<_> = probed(snapshot).map(probe).collect();
        let mut answers = probes.filter_map(std::future::ready);
        let mut best = answers.next().await?;
        // The other probes get a moment to beat the first answer, unless that is near and from `preferred`.
        let until = Instant::now() + NEAR;
        while best != (Duration::ZERO, false, preferred)
            && let Ok(Some(next)) = timeout_at(until, answers.next()).await
        {
            best = best.min(next);
        }
        Some(best.2)
    }
}

/// Some servers of each datacenter, with its number.
fn probed(snapshot: &Snapshot) -> impl Iterator<Item = (u8, ServerIndex)> {
    let ring = &snapshot.ring;
    (0..).take(ring.datacenters().len()).flat_map(move |datacenter| {
        let mut there: Vec<_> =
            ring.servers().indices().filter(|&it| ring.datacenter_of(it) == Some(datacenter)).collect();
        snapshot.suspects_last(&mut there);
        there.into_iter().take(PROBED_MAX).map(move |server| (datacenter, server))
    })
}
