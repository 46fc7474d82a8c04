//! `XCLAIM` and `XAUTOCLAIM`: a consumer takes over entries that have been pending for too long.
//!
//! - An entry moves only if it has been idle for the given time, and the claim restarts that time. So of two consumers
//!   that claim it at once, only one gets it.
//! - A claim counts as a delivery, unless it has `JUSTID` or sets the count with `RETRYCOUNT`.
//! - A pending entry that was deleted or trimmed from the stream is dropped instead, whatever its idle time.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use super::entries::write_entry;
use super::id::{IdRange, StreamId};
use super::layout::{Group, Pending, split_id};
use super::pending::{taken_count_max, within_read_limit};
use super::records::first;
use super::stream::Stream;
use crate::collections::table::size;
use crate::error::{CommandError, ParseError};
use crate::items::{Item, ItemWriter, Word};
use crate::reply::{Reply, Shape};
use crate::words::{integer, is};

/// `XAUTOCLAIM` examines this many pending entries for each one that is requested.
const ATTEMPTS_PER_CLAIM: usize = 10;

/// The default `COUNT` of `XAUTOCLAIM`, and the highest that Redis accepts.
const DEFAULT_COUNT: usize = 100;
const COUNT_MAX: i64 = i64::MAX / 16;

/// `XAUTOCLAIM` stops after examining this many bytes of entries. Its cursor then leads to the rest.
const SCANNED_LEN_MAX: usize = 8 << 20;

/// A delivery time that is more than this far in the future was stamped by a wrong clock.
const AHEAD_MS_MAX: u64 = 1_000;

/// `XCLAIM`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    claimant: Claimant,
    #[serde(with = "wire::list")]
    ids: Vec<StreamId>,
    delivered: DeliveryTime,
    /// `RETRYCOUNT`
    deliveries: Option<u64>,
    /// Whether it also takes entries that are not pending.
    is_forced: bool,
    /// `LASTID`
    last_delivered_min: StreamId,
}

/// `XAUTOCLAIM`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AutoClaim {
    claimant: Claimant,
    ids: IdRange,
    count: usize,
}

/// The arguments that `XCLAIM` and `XAUTOCLAIM` share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Claimant {
    name: Word,
    idle_ms_min: u64,
    /// `JUSTID`. Such a claim does not count as a delivery.
    wants_only_ids: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum DeliveryTime {
    /// `IDLE`
    Ago(i64),
    /// `TIME`
    At(i64),
}

impl Claim {
    pub(super) fn parse(consumer: &Bytes, idle: &[u8], words: &[Bytes]) -> Result<Self, ParseError> {
        let mut claim = Self {
            claimant: Claimant::new(consumer, number_or(idle, "Invalid min-idle-time argument for XCLAIM")?),
            ids: words.iter().map_while(|word| StreamId::parse(word).ok()).collect(),
            delivered: DeliveryTime::Ago(0),
            deliveries: None,
            is_forced: false,
            last_delivered_min: StreamId::ZERO,
        };
        let mut options = words[claim.ids.len()..].iter();
        while let Some(option) = options.next() {
            let unknown = || ParseError::ClaimOption(String::from_utf8_lossy(option).into_owned());
            let mut value = || options.next().ok_or_else(unknown);
            match &option.to_ascii_uppercase()[..] {
                b"FORCE" => claim.is_forced = true,
                b"JUSTID" => claim.claimant.wants_only_ids = true,
                b"LASTID" => claim.last_delivered_min = StreamId::parse(value()?)?,
                b"IDLE" => {
                    let ms = number_or(value()?, "Invalid IDLE option argument for XCLAIM")?;
                    claim.delivered = DeliveryTime::Ago(ms);
                }
                b"TIME" => {
                    let time = number_or(value()?, "Invalid TIME option argument for XCLAIM")?;
                    claim.delivered = DeliveryTime::At(time);
                }
                b"RETRYCOUNT" => {
                    let count = number_or(value()?, "Invalid RETRYCOUNT option argument for XCLAIM")?;
                    claim.deliveries = u64::try_from(count).ok();
                }
                _ => return Err(unknown()),
            }
        }
        Ok(claim)
    }

    pub(super) fn run(&self, stream: &mut Stream<'_>, group: Group<'_>) -> Result<Reply, CommandError> {
        let Self { claimant, .. } = self;
        let now = stream.now;
        stream.put_group(Group {
            last_delivered: group.last_delivered.max(self.last_delivered_min),
            ..group
        })?;
        // The stream does not show this command's own changes, so an id that is named twice finds its first claim here.
        let mut claimed = BTreeMap::new();
        let mut reply = stream.new_reply();
        for &id in &self.ids {
            let Some(record) = stream.entry(id)? else {
                stream.remove_pending(group, id)?;
                continue;
            };
            let deliveries = match claimed.get(&id).copied().or(stream.pending(group, id)?) {
                Some(pending) if pending.idle_ms(now) >= claimant.idle_ms_min => pending.deliveries,
                Some(pending) => {
                    correct_time(stream, group, pending)?;
                    continue;
                }
                None if self.is_forced => 1,
                None => continue,
            };
            let pending = claimant.pending(id, self.delivered.resolve(now), deliveries);
            claimed
                .insert(id, Pending { deliveries: self.deliveries.unwrap_or(pending.deliveries), ..pending });
            claimant.show(record, &mut reply)?;
        }
        claimant.take(stream, group, claimed.into_values().collect())?;
        Ok(Reply::Items(Shape::Array, reply.finish()))
    }
}

impl AutoClaim {
    pub(super) fn parse(
        consumer: &Bytes,
        idle: &[u8],
        first: &[u8],
        mut options: &[Bytes],
    ) -> Result<Self, ParseError> {
        let claimant =
            Claimant::new(consumer, number_or(idle, "Invalid min-idle-time argument for XAUTOCLAIM")?);
        let mut claim = Self { claimant, ids: IdRange::parse(first, b"+")?, count: DEFAULT_COUNT };
        while let Some(option) = options.split_off_first() {
            if is(option, "JUSTID") {
                claim.claimant.wants_only_ids = true;
            } else if is(option, "COUNT")
                && let Some(count) = options.split_off_first()
            {
                let count = integer(count).filter(|count| (1..=COUNT_MAX).contains(count));
                claim.count = size(count.ok_or(ParseError::Other("COUNT must be > 0"))?);
            } else {
                return Err(ParseError::Syntax);
            }
        }
        Ok(claim)
    }

    /// Replies with the next cursor, the claimed entries, and the ids of pending entries that the stream no longer has.
    pub(super) fn run(&self, stream: &mut Stream<'_>, group: Group<'_>) -> Result<Reply, CommandError> {
        let Self { claimant, .. } = self;
        let count = self.count.min(taken_count_max(&claimant.name));
        let mut rest = stream.records.with_ids(group.section, self.ids)?;
        let mut claimed = Vec::new();
        let mut shown = stream.new_reply();
        let mut deleted = Vec::new();
        let mut scanned_len = 0;
        let scanned = within_read_limit(stream, first(&rest, count * ATTEMPTS_PER_CLAIM))?;
        for pending in stream.read_pending(group, scanned)? {
            if claimed.len() + deleted.len() == count || scanned_len > SCANNED_LEN_MAX {
                break;
            }
            rest.start += 1;
            let entry = stream.entry(pending.id)?;
            scanned_len += entry.map_or(0, <[u8]>::len);
            match entry {
                None => deleted.push(pending.id),
                Some(_) if pending.idle_ms(stream.now) < claimant.idle_ms_min => {
                    correct_time(stream, group, pending)?;
                }
                Some(record) => {
                    claimed.push(claimant.pending(pending.id, stream.now, pending.deliveries));
                    claimant.show(record, &mut shown)?;
                }
            }
        }
        let mut reply = stream.new_reply();
        reply.push_text(if rest.is_empty() { StreamId::ZERO } else { stream.id_at(rest.start)? })?;
        reply.push(Item::Array(claimed.len()))?;
        reply.extend(shown.finish().iter())?;
        reply.push(Item::Array(deleted.len()))?;
        for id in deleted {
            stream.remove_pending(group, id)?;
            reply.push_text(id)?;
        }
        claimant.take(stream, group, claimed)?;
        Ok(Reply::Items(Shape::Array, reply.finish()))
    }
}

impl Claimant {
    fn new(name: &Bytes, idle_ms_min: i64) -> Self {
        Self { name: name.into(), idle_ms_min: idle_ms_min.max(0).unsigned_abs(), wants_only_ids: false }
    }

    /// An entry as it is pending after the claim.
    fn pending(&self, id: StreamId, delivered: WallMs, deliveries_before: u64) -> Pending<'_> {
        let deliveries = deliveries_before.saturating_add((!self.wants_only_ids).into());
        Pending { id, consumer: &self.name, delivered, deliveries }
    }

    fn take(
        &self,
        stream: &mut Stream<'_>,
        group: Group<'_>,
        claimed: Vec<Pending<'_>>,
    ) -> Result<(), CommandError> {
        let consumer = stream.see_consumer(group, &self.name)?;
        if !claimed.is_empty() {
            stream.mark_active(group, consumer)?;
        }
        claimed.into_iter().try_for_each(|pending| stream.put_pending(group, consumer.section, pending))
    }

    fn show(&self, record: &[u8], reply: &mut ItemWriter) -> Result<(), CommandError> {
        if self.wants_only_ids { reply.push_text(split_id(record)?.0) } else { write_entry(record, reply) }
    }
}

impl DeliveryTime {
    /// A time before 1970 or in the future counts as now.
    fn resolve(self, now: WallMs) -> WallMs {
        let time = match self {
            Self::Ago(ms) => u64::try_from(ms).ok().and_then(|ms| now.checked_sub(ms)),
            Self::At(time) => u64::try_from(time).ok(),
        };
        time.map_or(now, |time| time.min(now))
    }
}

/// Resets a delivery time that lies in the future, because a wrong clock stamped it, to now. Otherwise nobody could
/// claim the entry until that time has come.
fn correct_time(stream: &mut Stream<'_>, group: Group<'_>, pending: Pending<'_>) -> Result<(), CommandError> {
    if pending.delivered.saturating_sub(stream.now) <= AHEAD_MS_MAX {
        return Ok(());
    }
    let corrected = Pending { delivered: stream.now, ..pending };
    stream.records.put(group.section.by_id(pending.id), &corrected.payload())
}

fn number_or(text: &[u8], error: &'static str) -> Result<i64, ParseError> {
    integer(text).ok_or(ParseError::Other(error))
}
