//! The client that a machine's watchers share, and the end of their watches.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs::{Client, Error, Watch};
use rand::RngExt;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::client::Recorded;
use crate::host::Host;
use crate::plan::DATACENTERS;
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::trace::now;

const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The chance of a move to a new client at each look, during the faults.
const MOVES: f64 = 0.02;

/// The time that a watcher has to reach the final state.
const CATCH_UP: Duration = Duration::from_secs(15);

pub(super) struct Station {
    pub(super) shared: Arc<Shared>,
    pub(super) host: Host,
    /// The token tells that there is a new one.
    client: RefCell<(Arc<Recorded>, CancellationToken)>,
    /// The witness of the final states, which shares nothing with the watchers.
    auditor: RefCell<Arc<Recorded>>,
    /// They tell that nobody writes quorum keys any more, and then registers.
    audits: [CancellationToken; 2],
}

impl Station {
    pub(super) async fn start(shared: Arc<Shared>, host: Host) -> Result<Self, Error> {
        let first = Recorded::for_watches(shared.clone(), host, 0).await?;
        let client = RefCell::new((first.clone(), CancellationToken::new()));
        Ok(Self { shared, host, client, auditor: first.into(), audits: Default::default() })
    }

    pub(super) fn client(&self) -> (Client, CancellationToken) {
        let (recorded, replaced) = &*self.client.borrow();
        (recorded.client().clone(), replaced.clone())
    }

    /// Replaces the client and begins the audits, each in its time.
    pub(super) async fn tend(&self) -> Result<(), Error> {
        let shared = &self.shared;
        let mut random = seed::random(shared.plan.seed, "watch moves", self.host as u64);
        for number in 1.. {
            sleep(LOOK_PAUSE).await;
            let wanted = &self.audits[..shared.watch_audits_wanted.load(Ordering::Relaxed)];
            if let Some(audit) = wanted.last().filter(|audit| !audit.is_cancelled()) {
                self.auditor.replace(Recorded::for_watches(shared.clone(), self.host, number).await?);
                audit.cancel();
            } else if !shared.is_healed() && random.random_bool(MOVES) || self.client.borrow().0.is_stranded()
            {
                let next = Recorded::for_watches(shared.clone(), self.host, number).await?;
                let home = pick(&DATACENTERS, &mut random);
                if next.client().ring().datacenter_named(home).is_some() {
                    // Otherwise it takes the nearest.
                    let _ = next.client().set_datacenter(home).await;
                }
                shared.trace.note(now(), format_args!("the watchers of host {} move", self.host));
                self.client.replace((next, CancellationToken::new())).1.cancel();
            }
        }
        Ok(())
    }

    /// Watches for ever. `resume` gets the last state, and `seen` each one.
    pub(super) async fn follow<T: Send + 'static>(
        &self,
        resume: impl Fn(&Client, Option<&T>) -> Watch<T>,
        seen: impl Fn(&T),
    ) {
        let mut last = None;
        loop {
            let (client, replaced) = self.client();
            let mut states = resume(&client, last.as_ref());
            while let Some(Some(state)) = replaced.run_until_cancelled(states.next()).await {
                match state {
                    Ok(state) => seen(last.insert(state)),
                    Err(error) => self
                        .shared
                        .trace
                        .note(now(), format_args!("a watcher of host {}: {error}", self.host)),
                }
            }
            sleep(LOOK_PAUSE).await;
        }
    }

    /// Once that audit has begun, repeats `is_level` until the watcher has the final state, or has had its time.
    /// `None` is a failed read.
    pub(super) async fn audit(&self, number: usize, is_level: impl AsyncFn(Client) -> Option<bool>) {
        self.audits[number].cancelled().await;
        let end = Instant::now() + self.shared.plan.wait_max(CATCH_UP);
        let client = self.auditor.borrow().client().clone();
        while !is_level(client.clone()).await.is_some_and(|is_level| is_level || Instant::now() >= end) {
            sleep(LOOK_PAUSE).await;
        }
    }
}
