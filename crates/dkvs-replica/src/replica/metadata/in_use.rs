//! Tracks the keys that operations are using, and the keys that tombstone GC watches.
//!
//! [`dkvs_core::tombstone_gc`] has the rules. This module adds the clock and a guard for each operation. A *watch* on a
//! deleted key ends with any change of that key, and the key then stays out of the current *cycle* of GC.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_core::tombstone_gc::{ForgetStep, WATCHES_MAX, Watches};
use dkvs_metrics::Gauge;
use dkvs_metrics::memory::{self, Share};
use tokio::time::Instant;

/// The keys in use on one server. Clones share them.
#[derive(Clone, Debug)]
pub struct InUse {
    watches: Rc<RefCell<Watches>>,
    gauge: Arc<Gauge>,
    start: Instant,
}

/// A guard for an operation that may hold a record of the key in memory.
#[derive(Debug)]
pub struct UnderWay {
    in_use: InUse,
    key: Bytes,
    number: u64,
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        let now = self.in_use.now();
        self.in_use.watches.borrow_mut().ended(&self.key, self.number, now);
    }
}

impl InUse {
    pub(crate) fn new(message_life: Duration, given: BTreeSet<Bytes>) -> Self {
        let watched_max = memory::scaled(WATCHES_MAX, Share::TombstoneGc);
        Self {
            watches: Rc::new(RefCell::new(Watches::new(message_life, given, watched_max))),
            gauge: Arc::new(Gauge::new(watched_max)),
            start: Instant::now(),
        }
    }

    /// The gauge of the keys that are watched.
    pub fn gauge(&self) -> &Arc<Gauge> {
        &self.gauge
    }

    /// Drops abandoned cycles; see [`Watches::expire`].
    pub fn expire(&self) {
        let watches = &mut *self.watches.borrow_mut();
        watches.expire(self.now());
        self.gauge.set(watches.watched());
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Registers an operation that reads, holds or sends records of this key.
    pub fn begin(&self, key: &Bytes) -> UnderWay {
        let number = self.watches.borrow_mut().begin(key);
        UnderWay { in_use: self.clone(), key: key.clone(), number }
    }

    /// Registers an operation that forwards a record from a message. The record may be older than anything that this
    /// server holds, so this breaks the key's watches.
    pub fn begin_passing_on(&self, key: &Bytes) -> UnderWay {
        self.note_change(key);
        self.begin(key)
    }

    /// Reports a write to the key's record or hints.
    pub(crate) fn note_change(&self, key: &[u8]) {
        self.watches.borrow_mut().changed(key);
    }

    /// Runs a GC phase for a key; see [`Watches::step`].
    pub(crate) fn run_phase(&self, from: ServerIndex, cycle: u64, phase: ForgetStep, key: &Bytes) -> bool {
        let watches = &mut *self.watches.borrow_mut();
        let passes = watches.step(from, cycle, phase, key, self.now());
        self.gauge.set(watches.watched());
        if phase == ForgetStep::Watch && !passes && self.gauge.is_full() {
            self.gauge.was_full();
        }
        passes
    }
}
