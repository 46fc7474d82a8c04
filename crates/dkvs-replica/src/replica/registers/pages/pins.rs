//! *Pins* protect a tree from the sweep, which deletes unused pages, while the tree is read, pulled from other owners,
//! or uploaded by a front end.
//!
//! A page is pinned *before* it is looked up, and a sweep keeps each pinned page that it has not deleted yet. So a page
//! that a lookup has found stays, with its whole subtree, and its parent may be stored later. No rule depends on time:
//! a caller that returns after its pin has ended looks its pages up again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_net::Lease;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::replica::Cause;
use dkvs_proto::page::{Page, PageId};
use tokio::time::Instant;

use super::Pages;
use super::marks::KeptAs;
use crate::disk::collection::PageKeys;
use crate::replica::{Replica, ReplicaError};

/// A pin that nobody holds lasts this long after its last use.
const LINGER: Duration = Duration::from_secs(10);

/// Most pins of a server.
const PINS_MAX: usize = 65_536;

/// Fewer pages than this are looked up one by one, without trying a scan.
const SCANNED_IDS_MIN: usize = 64;

/// Protects the stored parts of one tree from the sweep.
#[derive(Debug)]
pub struct Pin {
    name: Bytes,
    root: PageId,
    used: Cell<Instant>,
    /// When pages were last stored under this pin.
    stored: Cell<Option<Instant>>,
    /// Whether its last user was a repair of the root.
    is_for_repair: Cell<bool>,
    /// The *tops*: the roots of the pinned subtrees, and whether each is known to be stored.
    tops: RefCell<BTreeMap<PageId, bool>>,
}

impl Pin {
    /// The name of the register.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// The root of the tree.
    pub fn root(&self) -> PageId {
        self.root
    }

    /// Whether the pin stays, because it was used lately. The pin of a failed repair ends at once. Otherwise each
    /// sweep would ask for its page again and so renew it, even after the last tree has dropped the page.
    fn lingers(&self) -> bool {
        let has_failed = self.is_for_repair.get() && !self.has(self.root);
        !has_failed && self.used.get().elapsed() < LINGER
    }

    fn has(&self, id: PageId) -> bool {
        self.tops.borrow().get(&id) == Some(&true)
    }
}

impl Pages {
    /// The tops of all pinned subtrees of a register.
    pub(super) fn pinned(&self, name: &Bytes) -> Vec<PageId> {
        self.pins_of(name).flat_map(|pin| Vec::from_iter(pin.tops.borrow().keys().copied())).collect()
    }

    fn pins_of(&self, name: &Bytes) -> impl Iterator<Item = &Rc<Pin>> {
        let from = (name.clone(), PageId::from_bytes([0; _]));
        self.pins.range(from..).take_while(move |((other, _), _)| other == name).map(|(_, pin)| pin)
    }

    fn add_tops(&self, pin: &Pin, ids: &[PageId]) {
        pin.used.set(Instant::now());
        for id in ids {
            pin.tops.borrow_mut().entry(*id).or_insert(false);
        }
        if let Some(marks) = self.sweep_of(&pin.name) {
            marks.borrow_mut().keep(ids.iter().copied(), KeptAs::Pinned);
        }
    }
}

impl Replica {
    /// Pins the tree below `root`, which need not be stored yet.
    pub fn pin(&self, name: &Bytes, root: PageId) -> Result<Rc<Pin>, ReplicaError> {
        let pages = &mut self.state.borrow_mut().registers.pages;
        let key = (name.clone(), root);
        if pages.pins.len() >= PINS_MAX && !pages.pins.contains_key(&key) {
            return Err(ReplicaError::Refused(Refusal::Overloaded));
        }
        let new = || {
            Rc::new(Pin {
                name: name.clone(),
                root,
                used: Cell::new(Instant::now()),
                stored: Cell::new(None),
                is_for_repair: Cell::new(false),
                tops: RefCell::default(),
            })
        };
        let pin = pages.pins.entry(key).or_insert_with(new).clone();
        pin.is_for_repair.set(false);
        pages.add_tops(&pin, &[root]);
        Ok(pin)
    }

    /// Pins a page that could not be read, whatever an earlier lookup has found.
    pub fn pin_lost(&self, name: &Bytes, id: PageId) -> Result<Rc<Pin>, ReplicaError> {
        let pin = self.pin(name, id)?;
        pin.tops.borrow_mut().insert(id, false);
        pin.is_for_repair.set(true);
        Ok(pin)
    }

    /// The pin of a tree that a pull or an upload has completed.
    pub fn whole_pin(&self, name: &Bytes, root: PageId) -> Option<Rc<Pin>> {
        let pins = &self.state.borrow().registers.pages.pins;
        pins.get(&(name.clone(), root)).filter(|pin| pin.has(root)).cloned()
    }

    /// Whether an upload or a pull has stored pages of this register within this time.
    pub fn is_receiving(&self, name: &Bytes, within: Duration) -> bool {
        let is_recent = |pin: &Rc<Pin>| pin.stored.get().is_some_and(|stored| stored.elapsed() < within);
        self.state.borrow().registers.pages.pins_of(name).any(is_recent)
    }

    /// Ends the pins, and the sweeps' lists of page ids, that were not used for a while.
    pub fn release_pins(&self) {
        let pages = &mut self.state.borrow_mut().registers.pages;
        pages.pins.retain(|_, pin| Rc::strong_count(pin) > 1 || pin.lingers());
        pages.sweeps.retain(|_, marks| marks.strong_count() > 0);
        pages.inventories.drop_old();
    }

    /// Pins these pages, and returns those that are absent or corrupt.
    pub async fn lacking_pages(&self, pin: &Pin, mut ids: Vec<PageId>) -> Result<Vec<PageId>, ReplicaError> {
        ids.retain(|id| !pin.has(*id));
        self.state.borrow().registers.pages.add_tops(pin, &ids);
        if ids.is_empty() {
            return Ok(ids);
        }
        // Wait for pending deletions. It does no harm to report a page as lacking that is still being written, but a
        // page that is being deleted must not be reported as stored.
        let commit = self.state.borrow().registers.pages.deletion_commit;
        self.done(commit).await?;
        let keys = PageKeys::of(&pin.name);
        let lookups = self.read(move |contents| {
            // A refill asks for pages in their order, so one scan usually spares all lookups.
            if ids.len() >= SCANNED_IDS_MIN && keys.has_none_around(contents, &ids) {
                return Ok(ids.into_iter().map(|id| (id, false)).collect());
            }
            ids.into_iter().map(|id| Ok((id, matches!(keys.read(contents, id)?, Ok(Some(_)))))).collect()
        });
        let lookups: Vec<_> = lookups.await?;
        pin.tops.borrow_mut().extend(lookups.iter().copied().filter(|(_, is_stored)| *is_stored));
        Ok(lookups.into_iter().filter(|(_, is_stored)| !is_stored).map(|(id, _)| id).collect())
    }

    /// Stores pages whose children were found or stored under this pin. Returns the commit.
    pub fn store_pages(&self, pin: &Pin, pages: &[Page], cause: Cause) -> Result<u64, ReplicaError> {
        self.admit(&Lease::unlimited(), cause)?;
        let children = || pages.iter().flat_map(Page::children).map(|child| child.id);
        if !children().all(|child| pin.has(child)) {
            return Err(ReplicaError::Refused(Refusal::invalid("a page came before its children")));
        }
        let mut tops = pin.tops.borrow_mut();
        for child in children() {
            tops.remove(&child);
        }
        tops.extend(pages.iter().map(|page| (page.id(), true)));
        pin.used.set(Instant::now());
        pin.stored.set(Some(pin.used.get()));
        let state = &mut *self.state.borrow_mut();
        self.stage_pages(state, &pin.name, pages);
        // Perhaps no state will ever name these pages, and then only a sweep frees them.
        self.stage_unswept(state, &pin.name);
        Ok(state.registers.pages.commit)
    }
}
