//! Collects a page of keys, and decides when the page has cost enough.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs_driver::error::Error;
use tokio::time::Instant;

use super::READ_LEN_MAX;
use super::search::Search;
use super::summary::{KeyKind, Summary};

/// A page scans no further after this many keys, or after this time. The time also bounds the scan of tombstones.
const SCANNED_MAX: usize = 50_000;
const SCAN_TIME_MAX: Duration = Duration::from_millis(500);

/// A page reads no further key after this time.
const READ_TIME_MAX: Duration = Duration::from_secs(2);

/// A page scans no further once it has this many groups. It cannot drop one, because the sums would then be wrong.
const GROUPS_MAX: usize = 5_000;

/// Some keys of a space.
#[derive(Debug, Default)]
pub struct SummaryPage {
    /// The list may be empty although the listing goes on.
    pub keys: Vec<Summary>,
    /// A grouped search counts this page's keys by their group. A group's size is the sum over all pages.
    pub groups: BTreeMap<Bytes, usize>,
    /// A grouped search goes on when `keys` is full, and counts the further keys without a group here.
    pub keys_left_out: usize,
    /// The number of keys that were compared with the search.
    pub scanned: usize,
    /// The cursor of the next page; `None` at the end.
    pub next: Option<String>,
}

/// A page that is being filled.
pub(super) struct PartialList<'a> {
    pub(super) page: SummaryPage,
    pub(super) search: Search<'a>,
    /// The bytes that were fetched for this page.
    pub(super) read_len: usize,
    /// The bytes in the names of its groups.
    groups_len: usize,
    limit: usize,
    start: Instant,
}

impl<'a> PartialList<'a> {
    pub(super) fn new(search: Search<'a>, limit: usize) -> Self {
        Self {
            page: SummaryPage::default(),
            search,
            read_len: 0,
            groups_len: 0,
            limit,
            start: Instant::now(),
        }
    }

    /// Counts a matching key if the page does not list it. Returns whether it has done so.
    pub(super) fn try_count(&mut self, key: &[u8]) -> bool {
        if let Some(group) = self.search.names.group_of(key) {
            self.count_in(group);
        } else if self.is_full() && self.search.names.is_grouped() {
            self.page.keys_left_out += 1;
        } else {
            return false;
        }
        true
    }

    fn count_in(&mut self, group: &[u8]) {
        if let Some(count) = self.page.groups.get_mut(group) {
            *count += 1;
        } else {
            self.groups_len += group.len();
            self.page.groups.insert(Bytes::copy_from_slice(group), 1);
        }
    }

    /// Lists or counts a key that was read, unless it is gone or of another kind.
    pub(super) fn add(&mut self, key: &Bytes, read: Result<Option<Summary>, Error>) -> Result<(), Error> {
        let summary = match read {
            // One unreadable key must not hide all others.
            Err(error) if error.is_corruption() || matches!(error, Error::Usage(_) | Error::Rejected(_)) => {
                Some(Summary {
                    error: Some(error.to_string()),
                    ..Summary::new(key.clone(), KeyKind::Unreadable)
                })
            }
            read => read?,
        };
        if let Some(summary) = summary
            && self.search.kind.is_none_or(|kind| kind == summary.kind)
            && !self.try_count(key)
        {
            self.page.keys.push(summary);
        }
        Ok(())
    }

    /// Returns how many more matching keys the page takes. A grouped search takes any number, because it counts.
    pub(super) fn free(&self) -> usize {
        if self.search.names.is_grouped() {
            usize::MAX
        } else {
            self.limit.saturating_sub(self.page.keys.len())
        }
    }

    fn is_full(&self) -> bool {
        self.page.keys.len() >= self.limit
    }

    pub(super) fn may_read(&self) -> bool {
        self.free() > 0
            && self.read_len + self.groups_len < READ_LEN_MAX
            && self.start.elapsed() < READ_TIME_MAX
    }

    pub(super) fn may_scan(&self) -> bool {
        self.may_read()
            && self.page.scanned < SCANNED_MAX
            && self.page.groups.len() < GROUPS_MAX
            && self.start.elapsed() < SCAN_TIME_MAX
    }
}
