//! Reads and deletes ranges of items.
//!
//! A page goes into the history as a get of each item that it could have. So all invariants of gets check the items
//! that it shows. The [`RecordedPage`] itself tells their order, and which ones it has left out.

use std::time::Duration;

use dkvs::items::{Item, ItemPage, Range, RangeCursor};
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Worker, open, with_quorum};
use crate::history::{Action, Outcome, RecordedPage};
use crate::names::split;
use crate::plan::{KeyPlan, Plan, QuorumPlan, SORT_KEYS};
use crate::seed::pick;
use crate::trace::now;

type Narrow = fn(Range, &'static str) -> Range;

/// Each kind of bound, with the sort keys that it keeps.
type Bound = (Narrow, fn(&str, &str) -> bool);

const LOWER: [Bound; 3] = [
    (Range::min, |key, bound| key >= bound),
    (Range::above, |key, bound| key > bound),
    (Range::prefix, |key, bound| key.starts_with(bound)),
];
const UPPER: [Bound; 2] = [(Range::max, |key, bound| key <= bound), (Range::below, |key, bound| key < bound)];

/// The hexadecimal digits after the sort key in a cursor.
const CHECKSUM_DIGITS: usize = 16;

/// A range that a worker is about to read or delete.
pub(crate) struct RangePlan<'a> {
    /// The items within the bounds, in the direction of the range.
    pub(crate) keys: Vec<&'a KeyPlan>,
    partition_key: &'a str,
    bounds: Vec<(Narrow, &'static str)>,
    is_reverse: bool,
    /// Of each page.
    limit: usize,
    quorum: QuorumPlan,
    timeout: Duration,
}

impl<'a> RangePlan<'a> {
    /// Draws a range in the partition of `item`.
    pub(crate) fn draw(plan: &'a Plan, item: &'a KeyPlan, quorum: QuorumPlan, random: &mut StdRng) -> Self {
        let (partition_key, _) = keys_of(item);
        let mut keys: Vec<_> = plan.keys.iter().filter(|key| keys_of(key).0 == partition_key).collect();
        let mut ends = [*pick(&SORT_KEYS, random), *pick(&SORT_KEYS, random)];
        ends.sort_unstable();
        let mut bounds = Vec::new();
        for (kinds, end) in [&LOWER[..], &UPPER].into_iter().zip(ends) {
            if random.random_bool(0.25) {
                let (narrow, keeps) = *pick(kinds, random);
                keys.retain(|key| keeps(keys_of(key).1, end));
                bounds.push((narrow, end));
            }
        }
        let is_reverse = random.random_bool(0.5);
        if is_reverse {
            keys.reverse();
        }
        let limit = *pick(&[1, 2, 3, 100], random);
        Self { keys, partition_key, bounds, is_reverse, limit, quorum, timeout: plan.timeout }
    }

    fn range(&self, worker: &Worker, cursor: Option<RangeCursor>) -> Range {
        let all = worker.recorded.client.items(self.partition_key.to_owned()).range();
        let range = self.bounds.iter().fold(all, |range, (narrow, key)| narrow(range, key));
        let range = if self.is_reverse { range.reverse() } else { range };
        let range = with_quorum(range, self.quorum, self.quorum.r, (Range::n, Range::r, Range::scope));
        let range = with_quorum(range, self.quorum, self.quorum.w, (Range::n, Range::w, Range::scope));
        cursor.into_iter().fold(range, Range::cursor).limit(self.limit).timeout(self.timeout)
    }
}

impl Worker {
    /// Reads page after page, until the range ends or a page fails.
    pub(crate) async fn read_range(&mut self, plan: &RangePlan<'_>) {
        self.recorded.find_home().await;
        let RangePlan { quorum, timeout, limit, .. } = *plan;
        let mut rest = &plan.keys[..];
        let mut cursor = None;
        loop {
            let home = self.recorded.home();
            let gets: Vec<_> =
                rest.iter().map(|key| self.call(key, quorum, quorum.r, timeout, Action::Read)).collect();
            let page = plan.range(self, cursor).page().await;
            for (&id, key) in gets.iter().zip(rest) {
                self.check_home(id, quorum, quorum.r, home);
                match page.as_ref().map(|page| page.items.iter().find(|item| is_item(key, item))) {
                    Ok(Some(item)) => self.has_read(id, key, Ok(&item.got)),
                    Ok(None) => self.recorded.shared.recorder.returned(id, now(), Outcome::NotShown),
                    Err(error) => self.has_read(id, key, Err(error)),
                }
            }
            let Ok(ItemPage { items, next, .. }) = page else { return };
            let passed = next.as_ref().map_or(rest.len(), |next| passed_by(next, rest));
            let name =
                |item: &Item| format!("{}/{}", plan.partition_key, String::from_utf8_lossy(&item.sort_key));
            let shown = items.iter().map(name).collect();
            let page =
                RecordedPage { passed: gets[..passed].to_vec(), shown, limit, goes_on: next.is_some() };
            self.recorded.shared.trace.note(now(), format_args!("client {} gets {page:?}", self.number));
            self.recorded.shared.recorder.with(|history| history.pages.push(page));
            if next.is_none() || passed == 0 {
                return;
            }
            (rest, cursor) = (&rest[passed..], next);
        }
    }

    /// Deletes the first page of a range.
    pub(crate) async fn delete_range(&mut self, plan: &RangePlan<'_>) {
        self.recorded.find_home().await;
        let RangePlan { quorum, timeout, .. } = *plan;
        let worker = &*self;
        let send = |item: &Item, delete| {
            let key =
                plan.keys.iter().find(|key| is_item(key, item)).expect("a delete stays within its bounds");
            let write = worker.recorded.shared.recorder.new_write();
            let context = Some(open(item.got.context()));
            let action = Action::Write { value: None, write, context, ttl_ms: None };
            worker.send(worker.call(key, quorum, quorum.w, timeout, action), key, quorum, write, delete)
        };
        if let Err(stopped) = plan.range(self, None).delete_page_by(send).await {
            self.has_failed(&stopped.error);
        }
    }
}

fn keys_of(item: &KeyPlan) -> (&str, &str) {
    split(&item.name).expect("all keys of this run are items")
}

fn is_item(key: &KeyPlan, item: &Item) -> bool {
    item.sort_key == keys_of(key).1
}

/// How many of the items lie at or before a cursor; 0 if it names none of them.
fn passed_by(cursor: &RangeCursor, items: &[&KeyPlan]) -> usize {
    let text = cursor.to_string();
    let hex = |key: &KeyPlan| keys_of(key).1.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
    items.iter().position(|key| hex(key) == text[..text.len() - CHECKSUM_DIGITS]).map_or(0, |last| last + 1)
}
