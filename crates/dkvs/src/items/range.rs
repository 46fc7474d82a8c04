//! The builder of a range. It collects bounds and settings, and checks them when the range is read.

use std::time::Duration;

use bytes::Bytes;
use dkvs_core::item::{Direction, ItemError, SORT_KEY_LEN_MAX, SortRange, check_partition_key};
use dkvs_core::quorum::scope::Scope;
use dkvs_driver::error::Error;
use dkvs_driver::into_bytes::IntoBytes;
use dkvs_proto::message::Durability;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::Items;
use super::cursor::RangeCursor;
use super::page::{Item, ItemPage, PageRead};

/// The most items on a page.
const PAGE_ITEMS_MAX: usize = 1_000;

/// Some items of one partition key. All its bounds apply, whatever its direction.
#[must_use = "a range does nothing until it is read or deleted"]
#[derive(Clone, Debug)]
pub struct Range {
    pub(super) items: Items,
    pub(super) settings: RangeSettings,
}

#[derive(Clone, Debug, Default)]
pub(super) struct RangeSettings {
    /// The keys of the bounds as they were given.
    lower: Option<Bytes>,
    upper: Option<Bytes>,
    /// The length of the longest bound or prefix.
    bound_len: usize,
    has_empty_bound: bool,
    /// Whether the caller has asked for the whole partition by name.
    is_all: bool,
    keys: SortRange,
    direction: Direction,
    cursor: Option<RangeCursor>,
    limit: Option<usize>,
    pub(super) n: Option<usize>,
    r: Option<usize>,
    pub(super) w: Option<usize>,
    pub(super) durability: Durability,
    pub(super) timeout: Option<Duration>,
}

impl Range {
    pub(super) fn new(items: Items) -> Self {
        Self { items, settings: RangeSettings::default() }
    }

    /// Only the sort keys that begin with these bytes.
    pub fn prefix<K>(self, prefix: impl IntoBytes<K>) -> Self {
        self.narrow(prefix.into_bytes(), SortRange::with_prefix)
    }

    /// Only this sort key and higher ones.
    pub fn min<K>(self, sort_key: impl IntoBytes<K>) -> Self {
        self.lower(sort_key.into_bytes(), SortRange::at_least)
    }

    /// Only higher sort keys than this one.
    pub fn above<K>(self, sort_key: impl IntoBytes<K>) -> Self {
        self.lower(sort_key.into_bytes(), |keys, key| keys.above(&key))
    }

    /// Only this sort key and lower ones.
    pub fn max<K>(self, sort_key: impl IntoBytes<K>) -> Self {
        self.upper(sort_key.into_bytes(), |keys, key| keys.at_most(&key))
    }

    /// Only lower sort keys than this one.
    pub fn below<K>(self, sort_key: impl IntoBytes<K>) -> Self {
        self.upper(sort_key.into_bytes(), SortRange::below)
    }

    /// The whole partition, in place of bounds. Without it, a [delete](Range::delete) needs a bound or a limit.
    pub fn all(mut self) -> Self {
        self.settings.is_all = true;
        self
    }

    /// Begins with the highest sort key.
    pub fn reverse(mut self) -> Self {
        self.settings.direction = Direction::Reverse;
        self
    }

    /// Returns at most this many items. The limit must be at least 1.
    pub fn limit(mut self, items: usize) -> Self {
        self.settings.limit = Some(items);
        self
    }

    /// Resumes where a [page](Range::page) of the same range has ended.
    pub fn cursor(mut self, cursor: RangeCursor) -> Self {
        self.settings.cursor = Some(cursor);
        self
    }

    /// Sets the number of copies. It must be the one with which the items were written.
    pub fn n(mut self, n: usize) -> Self {
        self.settings.n = Some(n);
        self
    }

    /// Sets the number of copies that must agree. A range is never sloppy.
    pub fn r(mut self, r: usize) -> Self {
        self.settings.r = Some(r);
        self
    }

    /// Sets the datacenters in which N, R and W count.
    pub fn scope(mut self, scope: Scope) -> Self {
        self.items.client.driver.set_scope(scope);
        self
    }

    /// Sets the longest time for each page, and for each delete.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.settings.timeout = Some(timeout);
        self
    }

    /// Reads the first items, up to the limit and at most 1,000. A page ends after about a megabyte, or after half of
    /// its timeout. So it may have fewer items, or none, although the range continues.
    ///
    /// # Errors
    /// [`Error::Usage`] for wrong bounds or a wrong cursor, and [`Error::Unavailable`] if too few owners answer.
    pub async fn page(&self) -> Result<ItemPage, Error> {
        self.settings.page_read(&self.items)?.run().await
    }

    /// Reads the items a page at a time. The stream ends after its first error.
    pub fn stream(self) -> BoxStream<'static, Result<Item, Error>> {
        let pages = stream::try_unfold(Some(self), |rest| async move {
            let Some(range) = rest else { return Ok::<_, Error>(None) };
            let ItemPage { items, next } = range.page().await?;
            let rest = range.after_page(items.len(), next);
            Ok(Some((stream::iter(items).map(Ok), rest)))
        });
        pages.try_flatten().boxed()
    }

    /// The rest of the range after a page of `items` items; `None` at the end of the range or of the limit.
    pub(super) fn after_page(self, items: usize, next: Option<RangeCursor>) -> Option<Self> {
        let limit = self.settings.limit.map(|limit| limit - items);
        if next.is_none() || limit == Some(0) {
            return None;
        }
        Some(Self { items: self.items, settings: RangeSettings { cursor: next, limit, ..self.settings } })
    }

    fn lower(mut self, key: Bytes, bound: fn(SortRange, Bytes) -> SortRange) -> Self {
        self.settings.lower = Some(key.clone());
        self.narrow(key, bound)
    }

    fn upper(mut self, key: Bytes, bound: fn(SortRange, Bytes) -> SortRange) -> Self {
        self.settings.upper = Some(key.clone());
        self.narrow(key, bound)
    }

    fn narrow(mut self, key: Bytes, bound: fn(SortRange, Bytes) -> SortRange) -> Self {
        self.settings.bound_len = self.settings.bound_len.max(key.len());
        self.settings.has_empty_bound |= key.is_empty();
        self.settings.keys = bound(self.settings.keys, key);
        self
    }
}

impl RangeSettings {
    /// Refuses a delete that a forgotten bound or an unset variable would widen.
    pub(super) fn check_delete(&self) -> Result<(), Error> {
        let has_bound = self.bound_len > 0;
        let fault = if self.has_empty_bound {
            "a bound or the prefix is empty: give a key, or leave it out"
        } else if self.is_all && has_bound {
            "all() deletes the whole partition, so it takes no bound"
        } else if !self.is_all && !has_bound && self.limit.is_none() {
            "the range has no bound and no limit: give one, or call all() to delete the whole partition"
        } else {
            return Ok(());
        };
        Err(Error::Usage(format!("{fault}; nothing was deleted")))
    }

    fn page_read(&self, Items { client, partition_key }: &Items) -> Result<PageRead, Error> {
        check_partition_key(partition_key)?;
        self.check_bounds()?;
        if self.limit == Some(0) {
            return Err(Error::Usage("the limit is 0; it must be at least 1".into()));
        }
        Ok(PageRead {
            driver: client.driver.clone(),
            partition_key: partition_key.clone(),
            rest: self.after_cursor(partition_key)?,
            direction: self.direction,
            items_max: self.limit.map_or(PAGE_ITEMS_MAX, |limit| limit.min(PAGE_ITEMS_MAX)),
            chosen: client.driver.chosen(self.n, self.r, None),
            timeout: self.timeout.unwrap_or_else(|| client.timeout()),
        })
    }

    fn check_bounds(&self) -> Result<(), Error> {
        if self.bound_len > SORT_KEY_LEN_MAX {
            return Err(ItemError::SortKey(self.bound_len).into());
        }
        if self.upper.is_some() && self.lower > self.upper {
            let advice = "swap them. Sort keys compare byte by byte, and a reverse range has the same bounds";
            return Err(Error::Usage(format!("the lower bound is above the upper bound: {advice}")));
        }
        Ok(())
    }

    fn after_cursor(&self, partition_key: &[u8]) -> Result<SortRange, Error> {
        let Some(cursor) = &self.cursor else { return Ok(self.keys.clone()) };
        match cursor.sort_key(partition_key, self.direction).filter(|last| self.keys.contains(last)) {
            Some(last) => Ok(self.keys.clone().beyond(&last, self.direction)),
            None => Err(Error::Usage(
                "the cursor was changed, or is of another range: repeat the partition key, bounds and direction of \
                 its page, or begin without a cursor"
                    .into(),
            )),
        }
    }
}
