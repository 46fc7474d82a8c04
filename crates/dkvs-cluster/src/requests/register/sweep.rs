//! Background proposals, for registers that no client touches: repair, expiry and tombstone GC. A *sweep* here is one
//! periodic pass for the last two. It is unrelated to the sweep of a collection's pages.
//!
//! Tombstone GC is simpler than for quorum keys, because each acceptor keeps a *fence*, the highest ballot of a
//! tombstone that it has removed, and rejects late messages up to that ballot. The first owner of a tombstone leads its
//! collection, once the tombstone is older than any command that could be repeated:
//!
//! ```text
//!   Settle   all owners accept the tombstone under one new ballot
//!   Erase    all other servers confirm that they hold no copy, in this view: any of them may become an owner again
//!   Forget   each owner removes the tombstone if it still has that ballot
//! ```
//! Nothing is collected during a membership change, while a server is down, or just after its return: it may be
//! repeating the commit of a pop, whose outcome only the tombstone knows.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::state::time_at;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Backoff;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::client::OwnerAnswer;
use dkvs_proto::message::register::{RegisterAsk, Settled, Tombstone};
use dkvs_proto::message::replica::Ask;
use dkvs_replica::Totals;
use dkvs_replica::registers::Due;
use futures::stream::{self, StreamExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{CALL_MAX, Registers};
use crate::shared::gc_schedule::{CALLS_AT_ONCE, GcSchedule, batch_keys};
use crate::shared::millis::ms;

/// Time between two sweeps while tombstone GC is off.
const SWEEP_PAUSE: Duration = Duration::from_secs(10);

/// The time that a server gets after an outage to repeat its undecided commits, unless no request may take that long.
const RETURN_GRACE: Duration = Duration::from_secs(10);

/// A sweep that wakes up this late shows that this server was frozen. It has then seen no other server go down.
const FROZEN_MIN: Duration = Duration::from_secs(1);

const REPAIR_PAUSE: Duration = Duration::from_millis(200);

const BUSY_PAUSE: Duration = Duration::from_millis(20);

impl Registers {
    /// Repairs corrupt states by *reproposing* them, which writes the newest state to all owners again, until dropped.
    pub(super) async fn repair_corrupt(self: &Rc<Self>) {
        let peers = &self.owners.peers;
        let replica = &self.owners.replica;
        let is_own = |name: &Bytes| self.group(name).owners.contains(&peers.me);
        let mut backoff = Backoff::new(REPAIR_PAUSE, SWEEP_PAUSE);
        loop {
            let repair = async |names: Vec<Bytes>| self.repropose(&names).await.iter().any(Option::is_some);
            // A corrupt register appears in the index only after a commit, and this call also waits for that commit.
            let _ = replica.count_damaged_registers().await;
            if self.for_each_due(Due::Damaged, 1, is_own, repair).await {
                match timeout(backoff.pause(), replica.register_damage_news.notified()).await {
                    Ok(()) => backoff.reset(),
                    Err(_) => backoff.grow(),
                }
            } else {
                if replica.damaged_registers() > 0 {
                    let _ = replica.count_damaged_registers().await;
                }
                replica.register_damage_news.notified().await;
                backoff.reset();
            }
        }
    }

    /// Expires values and collects tombstones, until dropped.
    pub(super) async fn sweep(self: &Rc<Self>) {
        let peers = &self.owners.peers;
        let interval = self.config.reap_interval;
        let mut schedule = GcSchedule::default();
        let mut awake_since = Instant::now();
        loop {
            let due = Instant::now() + if interval.is_zero() { SWEEP_PAUSE } else { interval };
            sleep_until(due).await;
            if due.elapsed() > FROZEN_MIN {
                awake_since = Instant::now();
            }
            let has_time_slot = schedule.next_interval(peers);
            if self.owners.replica.register_totals() == Totals::default() {
                continue;
            }
            let Some(now) = self.confirmed_time().map(|time| time.earliest) else { continue };
            let is_proposer = |name: &Bytes| self.is_proposer(name);
            let expire =
                async |names: Vec<Bytes>| self.repropose_removed(&names).await.iter().any(Option::is_some);
            self.for_each_due(Due::Expiring, self.expired_before(), is_proposer, expire).await;
            let may_collect = !interval.is_zero() && has_time_slot && !peers.ring.is_changing();
            if may_collect && awake_since.elapsed() >= self.return_grace() && self.have_all_been_up() {
                self.collect_all(now, &mut schedule).await;
            }
        }
    }

    fn return_grace(&self) -> Duration {
        RETURN_GRACE.min(self.config.timeout_max)
    }

    fn have_all_been_up(&self) -> bool {
        let peers = &self.owners.peers;
        peers.others().all(|other| peers.is_up(other) && peers.unchanged_for(other) >= self.return_grace())
    }

    /// Collects the old tombstones whose first owner is this server, if there are enough of them for this *time slot*,
    /// the interval in which this server may call all others.
    async fn collect_all(self: &Rc<Self>, now: WallMs, schedule: &mut GcSchedule) {
        let peers = &self.owners.peers;
        let until = now.saturating_sub(ms(self.config.timeout_max));
        let is_first = |name: &Bytes| self.group(name).owners.first() == Some(&peers.me);
        let batch = RefCell::new(Vec::new());
        let add_page = async |names: Vec<Bytes>| {
            batch.borrow_mut().extend(names);
            let is_full = batch.borrow().len() >= batch_keys(peers);
            !is_full || self.collect(batch.take(), until).await
        };
        self.for_each_due(Due::Deleted, until, is_first, add_page).await;
        let rest = batch.take();
        if rest.len() >= schedule.keys_min(peers) && self.collect(rest, until).await {
            schedule.note_cycle(peers);
        }
    }

    /// Passes the due registers to `work` page by page, for as long as it succeeds. Returns whether any register was
    /// due, or may be due because the index could not be read.
    async fn for_each_due(
        &self,
        due: Due,
        until: WallMs,
        is_wanted: impl Fn(&Bytes) -> bool,
        work: impl AsyncFn(Vec<Bytes>) -> bool,
    ) -> bool {
        let mut after = None;
        let mut has_any = false;
        loop {
            let (names, next) = match self.owners.replica.due_registers((due, until), after, &is_wanted).await
            {
                Ok(page) => page,
                Err(error) => {
                    tracing::debug!(%error, ?due, "cannot read the registers that are due now");
                    return true;
                }
            };
            has_any |= !names.is_empty();
            if !names.is_empty() && !work(names).await || next.is_none() {
                return has_any;
            }
            after = next;
        }
    }

    /// Collects the tombstones among `names` that were deleted before `until`. Returns whether all servers took part.
    async fn collect(self: &Rc<Self>, names: Vec<Bytes>, until: WallMs) -> bool {
        let settled = self.repropose_removed(&names).await;
        let is_everywhere = |name: &Bytes, Settled { holders, .. }: &Settled| {
            self.group(name).owners.iter().all(|owner| holders.contains(owner))
        };
        let tombstone = |(name, settled): (Bytes, Option<Settled>)| {
            let is_old = |settled: &Settled| settled.deleted.is_some_and(|time| time < time_at(until));
            let ballot = settled.filter(|settled| is_old(settled) && is_everywhere(&name, settled))?.ballot;
            Some(Tombstone { name, ballot })
        };
        let tombstones: Vec<Tombstone> = names.into_iter().zip(settled).filter_map(tombstone).collect();
        let groups: Vec<_> = tombstones.iter().map(|tombstone| self.group(&tombstone.name)).collect();
        let of = |server: ServerIndex, is_owner: bool| -> Vec<Tombstone> {
            let wanted = tombstones
                .iter()
                .zip(&groups)
                .filter(|(_, group)| group.owners.contains(&server) == is_owner);
            wanted.map(|(tombstone, _)| tombstone.clone()).collect()
        };
        let erase = |server| {
            let names: Vec<Bytes> = of(server, false).into_iter().map(|tombstone| tombstone.name).collect();
            if names.is_empty() { None } else { Some(RegisterAsk::Erase(names)) }
        };
        let forget = |server| {
            let owned = of(server, true);
            if owned.is_empty() { None } else { Some(RegisterAsk::Forget(owned)) }
        };
        // This server forgets last, so that it still finds the tombstones if the cycle fails.
        !tombstones.is_empty()
            && self.have_all_been_up()
            && self.ask_others(erase).await
            && self.ask_others(forget).await
            && self.forget(&tombstones).await.is_ok()
    }

    /// Sends each other server the request that `ask` returns for it, if any. Returns whether all those requests
    /// succeeded.
    async fn ask_others(&self, ask: impl Fn(ServerIndex) -> Option<RegisterAsk>) -> bool {
        let peers = &self.owners.peers;
        let call = async |(server, ask): (ServerIndex, RegisterAsk)| {
            let deadline = Instant::now() + CALL_MAX;
            loop {
                match peers.ask(server, Ask::Register(ask.clone()), deadline).await {
                    // Retry, because in a large busy cluster some overloaded server would otherwise fail every cycle.
                    Err(OwnerAnswer::Refused(Refusal::Overloaded))
                        if Instant::now() + BUSY_PAUSE < deadline =>
                    {
                        sleep(BUSY_PAUSE).await;
                    }
                    answer => return answer.is_ok(),
                }
            }
        };
        let asks = peers.others().filter_map(|server| Some((server, ask(server)?)));
        stream::iter(asks).map(call).buffer_unordered(CALLS_AT_ONCE).all(std::future::ready).await
    }
}
