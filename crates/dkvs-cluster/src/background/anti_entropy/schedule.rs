//! Schedules the anti-entropy passes with one peer: periodic passes, extra passes on request, and retries. A *pass*
//! compares the two Merkle trees once, and repairs what differs. A *far* peer is in another datacenter, and a *near*
//! one is in this one.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::repair::Compare;
use dkvs_replica::RecordKind;
use dkvs_replica::anti_entropy::AntiEntropy;
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::exchanges::{ExchangePermits, Halt};
use super::large::Rests;
use super::pass::PassEnd;
use super::{AntiEntropyPass, Unwanted};
use crate::requests::register::Registers;
use crate::shared::datacenters::stagger::Stagger;
use crate::shared::kind::is_trusted_in;
use crate::shared::owners::Owners;

/// Delay before the next pass, after a failed one and after one that repaired something.
const RETRY: Duration = Duration::from_secs(1);
const AFTER_REPAIR: Duration = Duration::from_millis(100);

/// The spacing between the first passes with successive peers. It spreads the load when all servers start at once.
const FIRST_PASS_SPACING: Duration = Duration::from_millis(100);

/// The passes for one kind of record with one peer.
pub(crate) struct AntiEntropySchedule {
    pub(crate) kind: RecordKind,
    pub(crate) server: ServerIndex,
    pub(crate) owners: Rc<Owners>,
    pub(crate) anti_entropy: Rc<AntiEntropy>,
    pub(crate) registers: Rc<Registers>,
    /// One lock is shared by all near peers, and another by all far peers. So this server exchanges each kind of record
    /// with at most one near and one far peer at a time.
    pub(crate) exchange_lock: Rc<Mutex<()>>,
}

/// Repairs a disk that may be an older copy, until dropped. It is up to date after a complete pass with every peer:
/// a lost write may be on any one of them. `schedules` are those of the quorum keys.
pub(crate) async fn repair_older_copy(owners: Rc<Owners>, schedules: Vec<Rc<AntiEntropySchedule>>) {
    loop {
        if owners.replica.check_up_to_date().is_err() {
            // No read counts this server meanwhile, so a peer that is busy or down must not hold up the others.
            join_all(schedules.iter().map(|schedule| schedule.complete_pass())).await;
            owners.replica.note_repaired();
        }
        sleep(RETRY).await;
    }
}

/// The state that carries over from one pass to the next.
#[derive(Default)]
struct PassMemory {
    unwanted: RefCell<Unwanted>,
    rests: Rests,
    stagger: Stagger,
    has_failed: bool,
    /// Whether the last pass that ended has covered every record of both servers.
    was_complete: Cell<bool>,
}

impl AntiEntropySchedule {
    /// Runs until dropped.
    pub(crate) async fn run(self: Rc<Self>) {
        let Self { kind, server, ref owners, ref anti_entropy, .. } = *self;
        let peers = &owners.peers;
        let pair = anti_entropy.with(server);
        // A partner is a peer with which the current membership change needs a complete pass.
        let is_partner = peers.is_partner(server);
        if anti_entropy.interval.is_zero() && !is_partner || pair.shared.is_empty() {
            return;
        }
        // Writes applied on the previous ring enter the Merkle tree only once they are committed.
        while let Err(error) = owners.replica.all_done(false).await {
            tracing::debug!(?server, %error, "cannot compare now");
            sleep(RETRY).await;
        }
        let starts_periodic_passes = peers.me < server;
        let extra_pass = &peers.work(server).anti_entropy[kind];
        let until_visit = || peers.until_visit(server, anti_entropy.interval.max(RETRY / 10));
        let mut needs_extra_pass = is_partner || !extra_pass.is_done.get() || self.is_lag_unknown();
        // A large cluster spreads its first passes, so that a server does not call all peers at once.
        if !is_partner && peers.is_large() {
            let pause = if needs_extra_pass {
                FIRST_PASS_SPACING * peers.positions_ahead(server)
            } else {
                until_visit()
            };
            needs_extra_pass |= timeout(pause, extra_pass.requested.notified()).await.is_ok();
        }
        let mut memory = PassMemory::default();
        loop {
            let mut pause = until_visit();
            extra_pass.is_done.set(!needs_extra_pass);
            if !is_trusted_in(kind, &owners.replica) {
                pause = RETRY;
            } else if (needs_extra_pass || starts_periodic_passes) && peers.is_up(server) {
                // Boxed, because each peer has such a task, and most of them sleep.
                let ended = Box::pin(self.pass(&memory)).await;
                memory.has_failed = ended.is_err();
                let again_in = self.next_extra_pass(ended);
                needs_extra_pass = again_in.is_some();
                pause = again_in.unwrap_or(pause);
            }
            // A pair is settled once it has had the complete pass that the membership change needs.
            let is_unsettled = is_partner && !pair.is_settled.get();
            if is_unsettled {
                pause = pause.min(RETRY);
            }
            // A *whole* pass includes the large partitions that other passes skip for a while.
            let mut needs_whole_pass = is_unsettled || self.is_lag_unknown();
            extra_pass.is_done.set(!(needs_extra_pass || needs_whole_pass));
            needs_whole_pass |= timeout(pause, extra_pass.requested.notified()).await.is_ok();
            if needs_whole_pass {
                needs_extra_pass = true;
                memory.rests.end_all();
            }
        }
    }

    /// Repeats passes until one has covered every record.
    async fn complete_pass(&self) {
        let mut memory = PassMemory::default();
        memory.stagger.is_urgent = true;
        while !self.anti_entropy.with(self.server).shared.is_empty() {
            if self.owners.peers.is_up(self.server) {
                memory.has_failed = Box::pin(self.pass(&memory)).await.is_err();
            }
            if memory.was_complete.get() {
                return;
            }
            memory.rests.end_all();
            sleep(RETRY).await;
        }
    }

    /// Runs one pass. A complete pass is reported to the tracker of how far other datacenters lag behind, and it
    /// counts towards a membership change.
    async fn pass(&self, memory: &PassMemory) -> Result<PassEnd, Halt> {
        let pair = self.anti_entropy.with(self.server);
        let pass = AntiEntropyPass {
            kind: self.kind,
            owners: &self.owners,
            anti_entropy: &self.anti_entropy,
            registers: &self.registers,
            exchange_lock: &self.exchange_lock,
            server: self.server,
            pair,
            stagger: &memory.stagger,
            // After a failed pass, transfers go one at a time.
            exchanges: ExchangePermits::new(memory.has_failed),
            unwanted: &memory.unwanted,
            rests: &memory.rests,
            has_left_out: Cell::new(false),
            has_pushed_runs: Cell::new(false),
            is_ahead: Cell::new(None),
        };
        let began = Instant::now();
        let ended = pass.run().await?;
        if matches!(ended, PassEnd::Later) {
            return Ok(ended);
        }
        memory.was_complete.set(!pass.has_left_out.get() && !pass.has_pushed_runs.get());
        if let Some(datacenter) = self.far_datacenter() {
            memory.stagger.has_led.set(false);
            pass.note_compared(datacenter, began);
        }
        if self.owners.peers.is_partner(self.server) && !pair.is_settled.get() {
            // `Done` makes the peer sync its disk. Send it again here: the pass skips it if the roots agree, and
            // otherwise ignores the reply.
            pair.is_settled.set(!pass.has_left_out.get() && pass.ask(Compare::Done).await.is_ok());
        }
        Ok(ended)
    }

    /// The delay before a follow-up pass. `None` if no follow-up is needed, because the servers agree or the pass
    /// transferred nothing.
    fn next_extra_pass(&self, ended: Result<PassEnd, Halt>) -> Option<Duration> {
        match ended {
            Ok(PassEnd::Agreed | PassEnd::Repaired(0)) => None,
            Ok(PassEnd::Repaired(_)) if !self.anti_entropy.with(self.server).is_far => Some(AFTER_REPAIR),
            Ok(PassEnd::Repaired(_) | PassEnd::Later) => Some(RETRY),
            Err(halt) => {
                tracing::debug!(server = ?self.server, %halt, "an anti-entropy pass could not be finished");
                Some(RETRY)
            }
        }
    }

    /// The name of the peer's datacenter, if that is another one and this kind of record is relayed there.
    fn far_datacenter(&self) -> Option<&str> {
        if !self.anti_entropy.with(self.server).is_far {
            return None;
        }
        self.owners.peers.far_datacenter(self.server)
    }

    /// Whether the lag of the peer's datacenter is unknown until a pass has completed.
    fn is_lag_unknown(&self) -> bool {
        self.far_datacenter().is_some_and(|datacenter| self.owners.lags.is_unsure(datacenter))
    }
}
