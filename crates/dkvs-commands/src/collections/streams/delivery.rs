//! `XREADGROUP` on one stream: gives a consumer new entries, or its pending ones again.

use serde::{Deserialize, Serialize};

use super::entries::{list_entries, write_entry};
use super::id::{IdRange, StreamId};
use super::lag::Extent;
use super::layout::{Consumer, Group, Pending, split_id};
use super::pending::{taken_count_max, within_read_limit};
use super::records::first;
use super::stream::Stream;
use crate::error::CommandError;
use crate::items::{Item, Word};
use crate::reply::{Reply, Shape};

/// Limits the entries of one delivery. Otherwise a consumer without `COUNT` would meet the limits of a change or
/// a reply, and could never drain a long backlog.
const DELIVERY_LEN_MAX: usize = 8 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(super) consumer: Word,
    /// Asks for the consumer's pending entries above this id. `None` asks for new ones.
    pub(super) again_after: Option<StreamId>,
    pub(super) count: usize,
    /// `NOACK` sets this: entries count as acknowledged when they are delivered, so they never become pending.
    pub(super) is_acknowledged: bool,
}

impl Delivery {
    /// Runs the delivery. A request for new entries replies nil if there are none.
    pub(super) fn run(&self, stream: &mut Stream<'_>, group: Group<'_>) -> Result<Reply, CommandError> {
        let consumer = stream.see_consumer(group, &self.consumer)?;
        match self.again_after {
            Some(id) => self.deliver_again(stream, group, consumer, id),
            None => self.deliver_new(stream, group, consumer),
        }
    }

    fn deliver_new(
        &self,
        stream: &mut Stream<'_>,
        mut group: Group<'_>,
        consumer: Consumer<'_>,
    ) -> Result<Reply, CommandError> {
        let backlog = stream.entries(IdRange::after(group.last_delivered))?;
        if backlog.is_empty() {
            return Ok(Reply::Nil);
        }
        let extent = Extent::of(stream)?;
        let mut positions = first(&backlog, self.count.min(taken_count_max(consumer.name)));
        while positions.len() > 1 && stream.records.table.is_longer(&positions, DELIVERY_LEN_MAX) {
            positions = first(&positions, positions.len() / 2);
        }
        let records = stream.records.read(positions)?;
        for record in &records {
            let (id, _) = split_id(record)?;
            extent.advance(&mut group, id);
            if !self.is_acknowledged {
                let pending = Pending { id, consumer: consumer.name, delivered: stream.now, deliveries: 1 };
                stream.put_pending(group, consumer.section, pending)?;
            }
        }
        stream.put_group(group)?;
        if !self.is_acknowledged {
            stream.mark_active(group, consumer)?;
        }
        list_entries(stream, &records)
    }

    fn deliver_again(
        &self,
        stream: &mut Stream<'_>,
        group: Group<'_>,
        consumer: Consumer<'_>,
        after: StreamId,
    ) -> Result<Reply, CommandError> {
        let held = stream.records.with_ids(consumer.section, IdRange::after(after))?;
        let mut reply = stream.new_reply();
        let wanted = first(&held, self.count.min(taken_count_max(consumer.name)));
        for pending in stream.read_pending(group, within_read_limit(stream, wanted)?)? {
            if reply.len() > DELIVERY_LEN_MAX {
                break;
            }
            if let Some(record) = stream.entry(pending.id)? {
                write_entry(record, &mut reply)?;
                let deliveries = pending.deliveries.saturating_add(1);
                stream.put_pending(
                    group,
                    consumer.section,
                    Pending { delivered: stream.now, deliveries, ..pending },
                )?;
            } else {
                // The entry was deleted or trimmed.
                reply.push(Item::Array(2))?;
                reply.push_text(pending.id)?;
                reply.push(Item::NilArray)?;
            }
        }
        Ok(Reply::Items(Shape::Array, reply.finish()))
    }
}
