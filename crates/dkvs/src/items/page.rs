//! Reads one page of a range. This is a get's quorum read applied to many keys at once, using a
//! [scan](dkvs_driver::read::scan).
//!
//! ```text
//!   client ──> A   sort keys, digests and values ──┐
//!          ──> B   sort keys and digests ──────────┴── equal: the item is on the page, unless it is deleted
//!                                                      not equal: a get decides, with read repair
//! ```
//! So R owners hold each item as the page shows it, and each deletion that it omits. With R + W > N no later read
//! returns an older state. An owner's answer is bounded, so a page sends further requests until it is full or half of
//! its timeout has passed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::item::{Direction, ItemName, SortRange};
use dkvs_core::quorum::Quorum;
use dkvs_core::ring::servers::ServerName;
use dkvs_driver::Driver;
use dkvs_driver::error::{Error, OwnerReport, QuorumKind, no_read_quorum};
use dkvs_driver::failure_reason::FailureReason;
use dkvs_driver::quorum_keys::got::Got;
use dkvs_driver::read::direct::Question;
use dkvs_driver::read::scan::QuorumScan;
use dkvs_driver::routing::snapshot::{Chosen, Snapshot};
use dkvs_proto::message::client::{ClientAnswer, ClientRequest, Token};
use dkvs_proto::message::range::{OwnRange, ReadRange};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use tokio::time::Instant;

use super::cursor::RangeCursor;
use super::merge::{ItemVerdict, MergedRanges, merge};

/// The maximum of concurrent gets for items on which the owners differ.
const GETS_MAX: usize = 32;

/// A page is full once it has this many bytes of sort keys and values.
const PAGE_LEN: usize = 1 << 20;

/// An item that has a value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Item {
    /// Its sort key.
    pub sort_key: Bytes,
    /// Its siblings and their context, as a get returns them.
    pub got: Got,
}

/// The first items of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ItemPage {
    /// The items, in the direction of the range. May be empty although more pages follow.
    pub items: Vec<Item>,
    /// The [cursor](super::Range::cursor) of the next page; `None` at the end of the range.
    pub next: Option<RangeCursor>,
}

/// The read of a page, with checked bounds.
pub(super) struct PageRead {
    pub(super) driver: Driver,
    pub(super) partition_key: Bytes,
    /// The sort keys that are not read yet.
    pub(super) rest: SortRange,
    pub(super) direction: Direction,
    pub(super) items_max: usize,
    pub(super) chosen: Chosen,
    pub(super) timeout: Duration,
}

/// A page that is being filled.
struct PartialPage {
    items: Vec<Item>,
    /// Bytes of their sort keys and values.
    len: usize,
    /// Halfway to the deadline. A request that starts later might not finish in time.
    half_time: Instant,
    deadline: Instant,
}

/// What a quorum of owners has answered.
struct RangeAnswers {
    /// One answer for each owner. The first answer has the values.
    ranges: Vec<OwnRange>,
    owners: Arc<[ServerName]>,
}

impl PageRead {
    pub(super) fn run(mut self) -> BoxFuture<'static, Result<ItemPage, Error>> {
        Box::pin(async move {
            let start = Instant::now();
            let half_time = start + self.timeout / 2;
            let mut page =
                PartialPage { items: Vec::new(), len: 0, half_time, deadline: start + self.timeout };
            self.driver.with_items(page.deadline).await?;
            loop {
                let answers = self.ask(self.items_max - page.items.len(), page.deadline).await?;
                let Some(reached) = self.add(&mut page, answers).await? else {
                    return Ok(ItemPage { items: page.items, next: None });
                };
                if page.is_full(self.items_max) || Instant::now() >= page.half_time {
                    let next = RangeCursor::new(&self.partition_key, self.direction, &reached);
                    return Ok(ItemPage { items: page.items, next: Some(next) });
                }
                self.rest = self.rest.beyond(&reached, self.direction);
            }
        })
    }

    /// Adds items to the page until it is full or out of time. Returns the last sort key that was consumed, or `None`
    /// at the end of the range.
    async fn add(
        &self,
        page: &mut PartialPage,
        RangeAnswers { ranges, owners }: RangeAnswers,
    ) -> Result<Option<Bytes>, Error> {
        let MergedRanges { items, reached } = merge(ranges, self.direction);
        let differing = items.iter().filter(|(_, verdict)| *verdict == ItemVerdict::Differing);
        let names: Vec<Bytes> = differing.map(|(sort_key, _)| self.name(sort_key)).collect();
        let deadline = page.deadline;
        let get = |name| {
            let left = deadline.saturating_duration_since(Instant::now());
            self.driver.get_within(name, self.chosen, Some(false), left)
        };
        let mut gets = stream::iter(names).map(get).buffered(GETS_MAX);

        page.items.reserve(items.len().min(self.items_max));
        let mut items = items.into_iter();
        while let Some((sort_key, verdict)) = items.next() {
            let (got, is_late) = match verdict {
                ItemVerdict::Agreed(copy) => {
                    (Got::of(copy.values, copy.context, owners.clone(), Vec::new()), false)
                }
                ItemVerdict::Differing => {
                    let got = gets.next().await.expect("each differing item has a get")?;
                    (got, Instant::now() >= page.half_time)
                }
            };
            let sort_key = if got.live() > 0 {
                page.push(Item { sort_key, got });
                &page.items[page.items.len() - 1].sort_key
            } else {
                &sort_key
            };
            if items.len() > 0 && (is_late || page.is_full(self.items_max)) {
                return Ok(Some(sort_key.clone()));
            }
        }
        Ok(reached)
    }

    /// Asks a quorum for the next `items_max` items. Follows a membership change.
    async fn ask(&self, items_max: usize, deadline: Instant) -> Result<RangeAnswers, Error> {
        let now = Instant::now();
        let left = deadline.saturating_duration_since(now);
        let _permit = self.driver.window(QuorumKind::Read).enter(now, left).await?;
        loop {
            let snapshot = self.driver.snapshot();
            match self.ask_in(&snapshot, items_max, deadline).await {
                Ok(answers) => return Ok(answers),
                Err(error) => self.driver.follow(&snapshot, error, deadline).await?,
            }
        }
    }

    /// Asks a quorum of the owners in one view.
    async fn ask_in(
        &self,
        snapshot: &Snapshot,
        items_max: usize,
        deadline: Instant,
    ) -> Result<RangeAnswers, Error> {
        let start = Instant::now();
        let quorums = snapshot.quorums(self.chosen)?;
        let order = self.driver.owner_order(snapshot);
        let name = self.name(&[]);
        let needed = quorums.total(Quorum::r);
        if Instant::now() >= deadline {
            // The calls would time out at once, and healthy owners would be suspected.
            return Err(no_read_quorum(needed, Vec::new(), start));
        }
        let scan = QuorumScan {
            snapshot,
            readers_without: &|failed| order.readers_without(snapshot, &name, &quorums, failed),
            with_values: true,
            needed,
            deadline,
        };
        let request = |question| self.request(snapshot, question, items_max);
        let answers = scan.run(&self.driver, request, |answer| self.range_in(answer)).await?;
        let owners = answers.iter().map(|(owner, _)| snapshot.name(*owner)).collect();
        let ranges = answers.into_iter().map(|(_, range)| range).collect();
        Ok(RangeAnswers { ranges, owners })
    }

    fn request(&self, snapshot: &Snapshot, question: Question, items_max: usize) -> ClientRequest {
        ClientRequest::ReadRange(ReadRange {
            ring: snapshot.ring.id(),
            owner: question.owner,
            partition_key: self.partition_key.clone(),
            start: self.rest.start.clone(),
            end: self.rest.end.clone().map(Token),
            direction: self.direction,
            items_max: u32::try_from(items_max).unwrap_or(u32::MAX),
            with_values: question.with_values,
        })
    }

    /// Rejects an answer that claims more items, but does not end with an item of the unread range. The client would
    /// otherwise repeat the same request forever.
    fn range_in(&self, answer: ClientAnswer) -> Result<OwnRange, OwnerReport> {
        let has_advanced =
            |range: &OwnRange| range.items.last().is_some_and(|last| self.rest.contains(&last.sort_key));
        if let ClientAnswer::Range(range) = answer
            && (!range.has_more || has_advanced(&range))
        {
            return Ok(range);
        }
        Err(OwnerReport::Failed(FailureReason::UnexpectedAnswer))
    }

    fn name(&self, sort_key: &[u8]) -> Bytes {
        ItemName { partition_key: &self.partition_key, sort_key }.encode()
    }
}

impl PartialPage {
    fn push(&mut self, item: Item) {
        self.len += item.sort_key.len() + item.got.siblings().iter().flatten().map(Bytes::len).sum::<usize>();
        self.items.push(item);
    }

    fn is_full(&self, items_max: usize) -> bool {
        self.items.len() == items_max || self.len >= PAGE_LEN
    }
}
