//! Replication lag: the age of this server's oldest write that another datacenter may lack. Writes up to that age could
//! be lost if this datacenter were destroyed.
//!
//! ```text
//!   a write is in flight     until a relay acknowledges it
//!   it is in a hint          until a pass over the hints has delivered it
//!   nobody knows             after a start or a dropped hint, until anti-entropy has compared all partitions
//! ```
//! A server stores its lags periodically. After a restart it counts from the stored values, which covers the writes
//! whose hints were lost in a crash.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::merkle::PartitionSet;
use dkvs_proto::message::admin::LagReport;
use dkvs_replica::Target;
use tokio::time::Instant;

use crate::shared::millis::ms;

/// Milliseconds since the server's start. A write from before the start has a negative time.
type Ms = i64;

/// The lags of all other datacenters. They outlive a ring.
pub(crate) struct Lags {
    start: Instant,
    /// For each datacenter, the time up to which it had all writes, as stored before the restart. `None` on a new disk,
    /// which has no earlier writes.
    stored: Option<BTreeMap<String, Ms>>,
    by_name: RefCell<BTreeMap<String, Rc<RefCell<Lag>>>>,
    crossings: Cell<u64>,
}

#[derive(Default)]
struct Lag {
    in_flight: BTreeSet<(Ms, u64)>,
    hinted: BTreeMap<Target, Hinted>,
    unsure: Option<Unsure>,
}

struct Hinted {
    oldest: Ms,
    /// The oldest write among the hints that were stored since the last pass over the hints began.
    oldest_new: Option<Ms>,
}

/// The writes that a datacenter may lack, although they are neither in flight nor in a hint.
struct Unsure {
    oldest: Ms,
    /// When it became unknown what the datacenter lacks. Anti-entropy passes that began earlier cannot resolve that
    /// doubt.
    noted: Ms,
    /// The partitions that anti-entropy has compared since `noted`.
    compared: PartitionSet,
}

/// A write in flight, until dropped.
pub(crate) struct Crossing {
    lag: Rc<RefCell<Lag>>,
    entry: (Ms, u64),
}

impl Drop for Crossing {
    fn drop(&mut self) {
        self.lag.borrow_mut().in_flight.remove(&self.entry);
    }
}

impl Lags {
    /// Creates the tracker. `stored` is the last result of [`Lags::reached`], or `None` if the disk is new.
    pub(crate) fn new(stored: Option<&[(String, WallMs)]>, now: WallMs) -> Self {
        let before_start = |(name, time): &(String, WallMs)| {
            (name.clone(), -Ms::try_from(now.saturating_sub(*time)).unwrap_or(Ms::MAX))
        };
        let stored = stored.map(|stored| stored.iter().map(before_start).collect());
        Self { start: Instant::now(), stored, by_name: RefCell::default(), crossings: Cell::new(0) }
    }

    /// Starts tracking the other datacenters of a new ring, and drops those that are gone.
    pub(crate) fn enter(&self, datacenters: &BTreeSet<&str>, is_changing: bool) {
        let by_name = &mut *self.by_name.borrow_mut();
        let now = self.ms(Instant::now());
        by_name.retain(|name, _| datacenters.contains(name.as_str()));
        for &name in datacenters {
            by_name.entry(name.into()).or_insert_with(|| {
                let oldest = self.stored.as_ref().and_then(|stored| stored.get(name)).copied().unwrap_or(now);
                let unsure = Unsure { oldest, noted: now, compared: PartitionSet::empty() };
                // The datacenter may lack writes from before this server's restart, or from before the datacenter
                // joined.
                let unsure = if self.stored.is_some() || is_changing { Some(unsure) } else { None };
                Rc::new(RefCell::new(Lag { unsure, ..Lag::default() }))
            });
        }
    }

    /// Notes a write, made at `since`, that is on its way to a datacenter.
    pub(crate) fn begin(&self, datacenter: &str, since: Instant) -> Option<Crossing> {
        let lag = self.by_name.borrow().get(datacenter)?.clone();
        let entry = (self.ms(since), self.crossings.replace(self.crossings.get() + 1));
        lag.borrow_mut().in_flight.insert(entry);
        Some(Crossing { lag, entry })
    }

    /// Notes that a write is in a committed hint.
    pub(crate) fn hinted(&self, datacenter: &str, target: Target, since: Instant) {
        let since = self.ms(since);
        self.with(datacenter, |lag| {
            let hinted = lag.hinted.entry(target).or_insert(Hinted { oldest: since, oldest_new: None });
            hinted.oldest = hinted.oldest.min(since);
            hinted.oldest_new = Some(hinted.oldest_new.map_or(since, |oldest| oldest.min(since)));
        });
    }

    pub(crate) fn begin_pass(&self, target: Target) {
        for lag in self.by_name.borrow().values() {
            lag.borrow_mut().hinted.entry(target).and_modify(|hinted| hinted.oldest_new = None);
        }
    }

    /// Records that a pass has delivered all hints for `target` that existed when it began.
    pub(crate) fn end_pass(&self, target: Target) {
        for lag in self.by_name.borrow().values() {
            let hinted = &mut lag.borrow_mut().hinted;
            if let Some(oldest) = hinted.remove(&target).and_then(|hinted| hinted.oldest_new) {
                hinted.insert(target, Hinted { oldest, oldest_new: Some(oldest) });
            }
        }
    }

    /// Notes a write that only anti-entropy can bring to a datacenter.
    pub(crate) fn dropped(&self, datacenter: &str, since: Instant) {
        let since = self.ms(since);
        let noted = self.ms(Instant::now());
        self.with(datacenter, |lag| match &mut lag.unsure {
            Some(unsure) if unsure.compared.is_empty() => {
                unsure.oldest = unsure.oldest.min(since);
                unsure.noted = noted;
            }
            unsure => {
                let oldest = unsure.as_ref().map_or(since, |unsure| unsure.oldest.min(since));
                *unsure = Some(Unsure { oldest, noted, compared: PartitionSet::empty() });
            }
        });
    }

    /// Whether a datacenter's lag is in doubt until a complete pass of anti-entropy has run.
    pub(crate) fn is_unsure(&self, datacenter: &str) -> bool {
        self.with(datacenter, |lag| lag.unsure.is_some()).unwrap_or(false)
    }

    /// Records a complete pass of anti-entropy over the `shared` partitions. `all` lists, for each server of the
    /// datacenter, the partitions that it shares with this one.
    pub(crate) fn compared(
        &self,
        datacenter: &str,
        began: Instant,
        shared: &PartitionSet,
        all: &[&PartitionSet],
    ) {
        let began = self.ms(began);
        self.with(datacenter, |lag| {
            let Some(unsure) = lag.unsure.as_mut().filter(|unsure| unsure.noted <= began) else { return };
            unsure.compared = PartitionSet::of(|it| unsure.compared.contains(it) || shared.contains(it));
            let open = PartitionSet::of(|it| !unsure.compared.contains(it));
            if !all.iter().any(|shared| shared.overlaps(&open)) {
                lag.unsure = None;
            }
        });
    }

    /// The current lags. `has_hints` says whether a target still has hints.
    pub(crate) fn report(&self, has_hints: impl Fn(Target) -> bool) -> Vec<LagReport> {
        let now = self.ms(Instant::now());
        let report = |(name, lag): (&String, &Rc<RefCell<Lag>>)| {
            let Lag { in_flight, hinted, unsure } = &mut *lag.borrow_mut();
            hinted.retain(|target, _| has_hints(*target));
            let times = in_flight.first().map(|(since, _)| *since).into_iter();
            let times =
                times.chain(hinted.values().map(|it| it.oldest)).chain(unsure.as_ref().map(|it| it.oldest));
            LagReport {
                datacenter: name.clone(),
                lag_ms: times.min().map_or(0, |oldest| now.abs_diff(oldest)),
            }
        };
        self.by_name.borrow().iter().map(report).collect()
    }

    /// For each datacenter, the time before which it has all writes. `put_max`, the time allowed for a put, is
    /// subtracted, because a put in flight is not part of the lag yet.
    pub(crate) fn reached(lags: &[LagReport], now: WallMs, put_max: Duration) -> Vec<(String, WallMs)> {
        let now = now.saturating_sub(ms(put_max));
        lags.iter().map(|lag| (lag.datacenter.clone(), now.saturating_sub(lag.lag_ms))).collect()
    }

    fn with<A>(&self, datacenter: &str, act: impl FnOnce(&mut Lag) -> A) -> Option<A> {
        self.by_name.borrow().get(datacenter).map(|lag| act(&mut lag.borrow_mut()))
    }

    fn ms(&self, time: Instant) -> Ms {
        Ms::try_from(time.saturating_duration_since(self.start).as_millis()).unwrap_or(Ms::MAX)
    }
}
