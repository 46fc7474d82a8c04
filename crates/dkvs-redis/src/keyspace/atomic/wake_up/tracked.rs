//! The *follower* of a bundle: a task that finds the writes of other front ends to the [tracked](crate::tracking) keys,
//! which clients cache.
//!
//! The follower works in passes. Each pass reads the current state, and looks up two kinds of keys in it: those that
//! were tracked since the last pass, and those that differ from the last pass's state. The tracking table has an
//! *entry* for each key and client, with the key's *revision* as the client has read it. Each write changes the
//! revision, so an entry with another revision than its key is stale.
//!
//! The bundle's [states](super::states) only signal that a pass is due. They may be older than a client's read, so a
//! comparison with them would invalidate keys that have not changed.
//!
//! # Invariants
//! - An entry that a pass has checked has the revision of that pass's state. So a key that is created and deleted
//!   between two passes does no harm.
//! - If the follower fails, all keys of the bundle are invalidated.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use dkvs::register::{BUNDLES, Value};
use dkvs_commands::transaction::{AttemptPages, BundleComparer};
use dkvs_core::keyspace::RegisterName;
use dkvs_driver::RegisterDriver;
use dkvs_transaction::failure::Failure;
use futures::future::join_all;
use tokio::time::sleep;

use super::READ_PAUSE;
use super::states::{States, outlast_outage};
use crate::keyspace::atomic::Registers;
use crate::tracking::{Serial, Tracking};

/// The pause after a pass, in which the keys for the next one gather.
const ROUND_PAUSE: Duration = Duration::from_millis(2);

/// A follower without keys keeps its watch this long. The next read of a hot key would need it again.
const LINGER: Duration = Duration::from_secs(10);

/// The keys that one attempt looks up.
const LOOKUPS_MAX: usize = 128;

struct TrackedKeys<'a> {
    tracking: &'a Tracking,
    db: u8,
    register: RegisterDriver,
    comparer: BundleComparer,
    /// The state of the last pass.
    state: Option<Value>,
    /// Entries are numbered by *serials*. The last pass has checked all entries up to this one.
    last_serial: Serial,
}

impl Registers {
    /// Follows each bundle while it has tracked keys. It never returns.
    pub(crate) async fn follow_tracked_keys(self: Arc<Self>) {
        join_all(BUNDLES.map(|db| self.follow_bundle(db))).await;
    }

    async fn follow_bundle(&self, db: u8) {
        let tracking = &*self.tracking;
        loop {
            if !tracking.has_keys_in(db) {
                tracking.until_added(db).await;
            }
            let register = self.cluster.register_named(&RegisterName::of_bundle(db), None);
            let comparer = BundleComparer::default();
            let keys = TrackedKeys { tracking, db, register, comparer, state: None, last_serial: 0 };
            // Boxed, to keep the task of idle bundles small.
            if let Err(failure) = Box::pin(keys.follow()).await {
                tracing::debug!(db, error = failure.text(), "cannot follow the tracked keys of a bundle");
                tracking.invalidate_bundle(db).await;
                sleep(READ_PAUSE).await;
            }
        }
    }
}

impl TrackedKeys<'_> {
    /// Returns once the bundle has had no tracked keys for a while.
    async fn follow(mut self) -> Result<(), Failure> {
        let mut states = States::new(self.register.clone());
        self.pass().await?;
        let mut linger = Box::pin(sleep(LINGER));
        loop {
            tokio::select! {
                biased;
                () = &mut linger => {
                    if !self.tracking.has_keys_in(self.db) {
                        return Ok(());
                    }
                    linger.set(sleep(LINGER));
                    continue;
                }
                state = states.next() => {
                    let is_change = state? != self.state;
                    if is_change && self.pass().await? {
                        states.note_awaited_change();
                    } else {
                        states.note_other_state(is_change);
                    }
                }
                () = self.tracking.until_added(self.db) => drop(self.pass().await?),
            }
            sleep(ROUND_PAUSE).await;
        }
    }

    /// Runs one pass. Returns whether a tracked key may have changed since the last pass.
    async fn pass(&mut self) -> Result<bool, Failure> {
        // The serial is read first, so that the state is no older than the reads of these entries.
        let last_serial = self.tracking.last_serial();
        let state = outlast_outage(|| self.register.open()).await?.slot.value;
        let changed = self.changed_orders(state.as_ref()).await;
        let has_changed = changed.as_ref().is_none_or(|orders| !orders.is_empty());

        // If the states could not be compared, all entries are checked, and not only the new ones.
        let first_serial = if changed.is_some() { self.last_serial + 1 } else { 0 };
        let mut orders = self.tracking.orders_of(self.db, first_serial..=last_serial).await;
        orders.extend(changed.into_iter().flatten());
        self.state = state;
        self.last_serial = last_serial;
        for orders in Vec::from_iter(orders).chunks(LOOKUPS_MAX) {
            self.compare(orders).await?;
        }
        Ok(has_changed)
    }

    /// The directory positions (*orders*) of the tracked keys that differ from the last pass. `None` if any key may
    /// differ.
    async fn changed_orders(&mut self, after: Option<&Value>) -> Option<BTreeSet<u64>> {
        let Self { tracking, db, register, comparer, state, last_serial } = self;
        // The first pass has no earlier state to compare with, and checks all entries as new ones.
        if *last_serial == 0 || state.as_ref() == after {
            return Some(BTreeSet::new());
        }
        let is_tracked = |orders| tracking.has_key_among(*db, orders);
        let compare =
            |pages: AttemptPages| ready(comparer.changed_keys(state.as_ref(), after, is_tracked, &pages));
        // After an outage, the owners may have deleted the pages of the earlier state. Any key may differ then.
        register.open_known(after.cloned()).reader.run(compare).await.ok()?
    }

    /// Looks up the keys with these orders, and invalidates the entries that have another revision.
    async fn compare(&self, orders: &[u64]) -> Result<(), Failure> {
        let keys = self.tracking.keys_with(self.db, orders);
        let mut opened = self.register.open_known(self.state.clone());
        let snapshot = opened.snapshot();
        let look_up = |pages: AttemptPages| {
            let mut copy = snapshot.working_copy(&pages);
            let sightings = Vec::from_iter(keys.iter().map(|key| copy.sight(key)));
            ready(copy.discard().map(|()| sightings))
        };
        for (key, sighting) in keys.iter().zip(opened.reader.run(look_up).await?) {
            self.tracking.compare(self.db, key, sighting?.revision, self.last_serial);
        }
        tokio::task::yield_now().await;
        Ok(())
    }
}
