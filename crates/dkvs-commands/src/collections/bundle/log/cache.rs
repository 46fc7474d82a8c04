//! Keeps the newest [`Log`] of each bundle, so that the next version costs only its new records.
//!
//! It affects only speed. Page ids tell whether a version continues the one that is known, and any other is folded from
//! its first record. That includes the version after one whose commit was folded early, and then refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use dkvs_proto::page::Page;
use parking_lot::Mutex;

use super::fold::Fold;
use super::head::{find_records, parts_in};
use super::{LAP_MS, Log};
use crate::error::CommandError;
use crate::tree::{PageCache, Pager};

/// A reader that takes long keeps a fold from dropping records. Once the fold has this many times the bytes of the log,
/// the other readers leave it, and begin a new one.
const FOLD_RATIO_MAX: usize = 4;

/// The folded logs of all bundles. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct LogCache {
    logs: Arc<Mutex<BTreeMap<u8, Log>>>,
    /// The cache that has no more use for a record's page once it is folded.
    pages: Option<PageCache>,
}

impl LogCache {
    /// A cache for readers that also use `pages`.
    #[must_use]
    pub fn beside(pages: PageCache) -> Self {
        Self { logs: Arc::default(), pages: Some(pages) }
    }

    /// The number of bundles that have had a log lately.
    #[must_use]
    pub fn count(&self) -> usize {
        self.logs.lock().len()
    }

    /// The log of a version of the bundle `db` with this head, if it has one.
    pub(crate) fn open(
        &self,
        db: u8,
        head: Option<&Page>,
        pager: &Pager<'_>,
    ) -> Result<Option<Log>, CommandError> {
        let Some(head) = head.filter(|head| parts_in(head).next().is_some()) else {
            let _ended = self.logs.lock().remove(&db);
            return Ok(None);
        };
        let known = self.logs.lock().get(&db).cloned();
        if known.as_ref().is_some_and(|known| known.head.id() == head.id()) {
            return Ok(known);
        }
        // No lock is held while pages are read, because a long step waits for them.

        let len_max =
            FOLD_RATIO_MAX * parts_in(head).map(|part| part.len).sum::<usize>().max(pager.limits.lap_len);
        let continued = match known.filter(|known| known.fold.lock().len <= len_max) {
            Some(known) => self.extend(head, known.fold, Some(known.last.header.number), pager)?,
            None => None,
        };
        let log = match continued {
            Some(log) => log,
            None => self.extend(head, Arc::default(), None, pager)?.ok_or(CommandError::Malformed)?,
        };
        self.keep(db, &log);
        Ok(Some(log))
    }

    /// Adds the records below `head` to a fold that has those up to `known`. `None` if it is that of another log.
    fn extend(
        &self,
        head: &Page,
        fold: Arc<Mutex<Fold>>,
        known: Option<u64>,
        pager: &Pager<'_>,
    ) -> Result<Option<Log>, CommandError> {
        let mut links = Vec::new();
        find_records(head, known.unwrap_or(0), pager, &mut links);
        pager.check()?;
        let (oldest, newest) =
            parts_in(head).next().zip(links.last().copied()).ok_or(CommandError::Malformed)?;
        let mut previous = known.map(|_| links.remove(0));
        if previous.is_some_and(|shared| fold.lock().record_at(shared).is_none()) {
            return Ok(None);
        }
        let pages = Vec::from_iter(links.iter().filter_map(|link| pager.read(link.id)));
        pager.check()?;

        let mut locked = fold.lock();
        for (page, link) in pages.into_iter().zip(&links) {
            locked.push(page, previous.replace(*link)).ok_or(CommandError::Malformed)?;
        }
        let ends = locked.record(oldest.key).cloned().zip(locked.record_at(newest).cloned());
        locked.prune();
        drop(locked);
        if let Some(cache) = &self.pages {
            cache.remove(&Vec::from_iter(links.iter().map(|link| link.id)));
        }
        Ok(ends.map(|(first, last)| Log { head: head.clone(), fold, first, last }))
    }

    fn keep(&self, db: u8, log: &Log) {
        let mut logs = self.logs.lock();
        if logs.get(&db).is_some_and(|known| known.follows(log) && !log.follows(known)) {
            return;
        }
        // Other front ends have ended the logs that this one has not read for long.
        logs.retain(|_, other| other.head.id().made_at() + 2 * LAP_MS >= log.head.id().made_at());
        logs.insert(db, log.clone());
    }
}
