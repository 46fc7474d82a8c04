//! What a [sweep](super::sweep), the garbage collection of one register's pages, remembers: the pages that it must
//! keep, and has not reached yet.
//!
//! A sweep visits pages in the order of their ids, so all parents come before their children. Each kept page marks its
//! children, and a mark is removed when the sweep passes it.
//!
//! A level of a large tree may have more pages than there is memory for marks. The level then keeps the marks of its
//! lowest ids, up to a *horizon*. At the horizon, the sweep marks the next pages by reading the parents again. It needs
//! no list of the parents, because every parent that is still stored is kept. It lists only the pages that have no
//! parent.

use std::collections::{BTreeMap, BTreeSet};

use dkvs_proto::page::{Page, PageId};

#[derive(Debug)]
pub(super) struct Marks {
    /// The sweep has passed this page, and all before it.
    pub(super) passed: Option<PageId>,
    /// The root of the register's newest tree. It is updated with each change.
    pub(super) root: Option<PageId>,
    /// The roots that later trees build on. A sweep may not visit new pages, so only these lead it to their old
    /// children.
    pub(super) bases: BTreeSet<PageId>,
    levels: BTreeMap<u8, Level>,
    /// Most marks in a level.
    pub(super) count_max: usize,
    /// Whether another sweep has to follow.
    pub(super) leaves_garbage: bool,
    /// Whether the changes since the sweep began have left so much garbage that it must run unthrottled.
    pub(super) is_overtaken: bool,
}

#[derive(Debug, Default)]
struct Level {
    kept: BTreeMap<PageId, KeptAs>,
    /// The marks of this id and all later ones are dropped.
    horizon: Option<PageId>,
}

/// Why a page is kept. If several reasons apply, the one listed last wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeptAs {
    /// The page is pinned by a read or a transfer under way, and may be absent.
    Pinned,
    /// The page was stored during the sweep.
    New,
    /// The state or a stored page refers to the page, so it must be on the disk.
    Reachable,
}

/// The sweep has reached the horizon of this level.
pub(super) struct Horizon(pub(super) u8);

impl Marks {
    pub(super) fn new(root: Option<PageId>) -> Self {
        Self {
            passed: None,
            root,
            bases: root.into_iter().collect(),
            levels: BTreeMap::new(),
            count_max: usize::MAX,
            leaves_garbage: false,
            is_overtaken: false,
        }
    }

    pub(super) fn keep(&mut self, ids: impl IntoIterator<Item = PageId>, reason: KeptAs) {
        for id in ids.into_iter().filter(|id| Some(*id) > self.passed) {
            let level = self.levels.entry(id.level()).or_default();
            if level.horizon.is_some_and(|horizon| id >= horizon) {
                continue;
            }
            let kept = level.kept.entry(id).or_insert(reason);
            *kept = reason.max(*kept);
            if level.kept.len() > self.count_max {
                level.horizon = level.kept.pop_last().map(|(last, _)| last);
            }
        }
    }

    /// Marks the pages that need no parent.
    pub(super) fn keep_roots(&mut self, pinned: Vec<PageId>) {
        self.keep(self.bases.clone().into_iter().chain(self.root), KeptAs::Reachable);
        self.keep(pinned, KeptAs::Pinned);
    }

    pub(super) fn keep_children(&mut self, page: &Page) {
        self.keep(page.children().map(|child| child.id), KeptAs::Reachable);
    }

    pub(super) fn reason(&self, id: PageId) -> Option<KeptAs> {
        self.levels.get(&id.level())?.kept.get(&id).copied()
    }

    /// Passes the marks before `next`, or all marks if that is `None`. Adds the reachable ones to `skipped`.
    pub(super) fn skip_to(&mut self, next: Option<PageId>, skipped: &mut Vec<PageId>) -> Result<(), Horizon> {
        // Higher levels have lower ids.
        while let Some(mut entry) = self.levels.last_entry() {
            let level = entry.get_mut();
            while let Some(first) = level.kept.first_entry() {
                if next.is_some_and(|next| *first.key() >= next) {
                    return Ok(());
                }
                let (id, reason) = first.remove_entry();
                self.passed = Some(id);
                if reason == KeptAs::Reachable {
                    skipped.push(id);
                }
            }
            match level.horizon {
                Some(horizon) if next.is_some_and(|next| next < horizon) => return Ok(()),
                Some(horizon) => return Err(Horizon(horizon.level())),
                None => drop(entry.remove()),
            }
        }
        Ok(())
    }

    /// Passes the page that the sweep has just skipped to.
    pub(super) fn pass(&mut self, id: PageId) {
        self.passed = Some(id);
        if let Some(level) = self.levels.get_mut(&id.level()) {
            // A page that is kept only for its pin may be garbage once the pin ends.
            self.leaves_garbage |= level.kept.remove(&id) == Some(KeptAs::Pinned);
        }
    }

    /// Clears a level's horizon, so that it accepts marks again. The caller must then redo all marks that the level may
    /// have dropped.
    pub(super) fn lift(&mut self, Horizon(level): &Horizon) {
        self.levels.remove(level);
    }
}
