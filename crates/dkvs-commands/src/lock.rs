//! A lock with a queue. It is stored as a string: a header, and one line for each *contender*, a client that holds or
//! awaits the lock. The first contender holds it.
//!
//! ```text
//!   dkvs-lock 1
//!   ID TTL_MS SINCE LABEL
//! ```
//! The holder's lease is the register's own expiry, so it has the same guarantees about clocks. Waiters have no lease,
//! and renew nothing. If the holder dies, the whole queue expires, and the surviving waiters rejoin in their old order.

use bytes::Bytes;
use dkvs_core::register::{VALUE_LEN_MAX, Value};
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use crate::error::CommandError;
use crate::reply::{Class, Reply};
use crate::slot::Slot;
use crate::tree::Pager;

const HEADER: &str = "dkvs-lock 1\n";

/// A command for a lock. Most reply with the contender's [`LockStanding`] afterwards: whether it
/// holds the lock, waits, or is not in the queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockCommand {
    /// Takes the lock, or a place in its queue. It is idempotent.
    Join {
        /// The contender's unique id.
        id: u64,
        /// The lease, from the moment at which the contender gets the lock.
        ttl_ms: u64,
        /// When rejoining after the queue has expired, the register's version at the first join, which restores the
        /// order. Otherwise 0.
        since: u64,
        /// A description of the contender, for observers.
        #[serde(with = "wire::text")]
        label: String,
        /// Whether the contender joins the queue if the lock is held.
        waits: bool,
    },
    /// Restarts the holder's lease.
    Renew(u64),
    /// Releases the lock, or leaves the queue. Replies with the previous standing.
    Leave(u64),
    /// Replies with the contender's standing, and changes nothing.
    Standing(u64),
    /// Replies with the holder's label, or nil.
    Holder,
}

/// Where a contender is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockStanding {
    /// Not in the queue.
    Outside = 0,
    /// Behind the holder.
    Waiting = 1,
    /// The contender holds the lock.
    Holding = 2,
}

/// One line of a lock, parsed for observers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    /// The contender's unique id.
    pub id: u64,
    /// The lease that the contender has requested.
    pub ttl_ms: u64,
    /// A description of the contender, for observers.
    pub label: String,
}

impl Contender {
    /// The holder, and then the waiters. `None` if the string is not a lock.
    #[must_use]
    pub fn all_in(value: &[u8]) -> Option<Vec<Self>> {
        let lines = str::from_utf8(value.strip_prefix(HEADER.as_bytes())?).ok()?.lines();
        if !(1..=LockCommand::CONTENDERS_MAX).contains(&lines.clone().count()) {
            return None;
        }
        lines.map(Self::parse).collect()
    }

    fn parse(line: &str) -> Option<Self> {
        let [id, ttl_ms, _since, label] = Vec::from_iter(line.splitn(4, ' '))[..] else { return None };
        Some(Self {
            id: u64::from_str_radix(id, 16).ok()?,
            ttl_ms: ttl_ms.parse().ok()?,
            label: label.into(),
        })
    }
}

impl LockStanding {
    /// The standing that a reply encodes.
    #[must_use]
    pub fn of(reply: &Reply) -> Option<Self> {
        [Self::Outside, Self::Waiting, Self::Holding].into_iter().find(|standing| standing.reply() == *reply)
    }

    fn at(place: Option<usize>) -> Self {
        match place {
            None => Self::Outside,
            Some(0) => Self::Holding,
            Some(_) => Self::Waiting,
        }
    }

    /// Undoes [`LockStanding::of`].
    #[must_use]
    pub fn reply(self) -> Reply {
        Reply::Integer(self as i64)
    }
}

impl LockCommand {
    /// The longest queue, with its holder. Each change writes all of it.
    pub(crate) const CONTENDERS_MAX: usize = 1_024;

    /// The longest label, in bytes.
    pub const LABEL_LEN_MAX: usize = 256;

    /// Whether a text can be a label: a short line.
    #[must_use]
    pub fn is_label(text: &str) -> bool {
        text.len() <= Self::LABEL_LEN_MAX && !text.contains(char::is_control)
    }

    pub(crate) fn class(&self) -> Class {
        match self {
            Self::Join { .. } | Self::Renew(_) | Self::Leave(_) => Class::Short,
            Self::Standing(_) | Self::Holder => Class::Read,
        }
    }

    pub(crate) fn run(&self, slot: &mut Slot, pager: Option<&Pager<'_>>) -> Result<Reply, CommandError> {
        let value = slot.string(pager)?.unwrap_or(Bytes::from_static(HEADER.as_bytes()));
        let lines = str::from_utf8(&value).ok().and_then(|text| text.strip_prefix(HEADER));
        let lines = lines.ok_or(CommandError::WrongType)?;
        let (Self::Join { id, .. } | Self::Renew(id) | Self::Leave(id) | Self::Standing(id)) = self else {
            let label = lines.lines().next().and_then(|holder| holder.splitn(4, ' ').nth(3));
            return Ok(Reply::copy_or_nil(label.map(str::as_bytes)));
        };
        let id = format!("{id:016x}");
        let mut place = lines.lines().position(|line| line.starts_with(&id));
        let queue = || Vec::from_iter(lines.lines());
        match (self, place) {
            (Self::Join { label, .. }, _) if !Self::is_label(label) => return Err(CommandError::TooLong),
            (Self::Join { ttl_ms, since, label, waits, .. }, None) if *waits || lines.is_empty() => {
                place = join(slot, queue(), &format!("{id} {ttl_ms} {since} {label}"), *since)?;
            }
            (Self::Join { .. } | Self::Renew(_), Some(0)) => store(slot, &queue(), true)?,
            (Self::Leave(_), Some(place)) => {
                let mut queue = queue();
                queue.remove(place);
                store(slot, &queue, place == 0)?;
            }
            _ => {}
        }
        Ok(LockStanding::at(place).reply())
    }
}

/// Inserts a contender into the queue. Returns its position, or `None` if the queue is full.
fn join<'a>(
    slot: &mut Slot,
    mut queue: Vec<&'a str>,
    line: &'a str,
    since: u64,
) -> Result<Option<usize>, CommandError> {
    if queue.len() >= LockCommand::CONTENDERS_MAX {
        return Ok(None);
    }
    // A contender that rejoins goes before the waiters that first joined later, but never before the holder.
    let is_younger =
        |other: &str| since > 0 && number(other, 2).is_ok_and(|other| other == 0 || other > since);
    let place = (1..queue.len()).find(|place| is_younger(queue[*place])).unwrap_or(queue.len());
    queue.insert(place, line);
    store(slot, &queue, place == 0).map(|()| Some(place))
}

fn store(slot: &mut Slot, queue: &[&str], begins_lease: bool) -> Result<(), CommandError> {
    let Some(holder) = queue.first() else {
        slot.replace(None);
        return Ok(());
    };
    let expires = if begins_lease { Some(slot.after(number(holder, 1)?)) } else { slot.expires() };
    let text = format!("{HEADER}{}\n", queue.join("\n"));
    if text.len() > VALUE_LEN_MAX {
        return Err(CommandError::TooLong);
    }
    slot.replace(Some(Value { expires, ..Value::string(text) }));
    Ok(())
}

fn number(line: &str, column: usize) -> Result<u64, CommandError> {
    line.split(' ').nth(column).and_then(|text| text.parse().ok()).ok_or(CommandError::WrongType)
}

#[cfg(test)]
mod tests {
    use super::LockCommand::{Holder, Leave, Renew, Standing};
    use super::LockStanding::{Holding, Outside, Waiting};
    use super::*;

    fn joins(id: u64, since: u64) -> LockCommand {
        LockCommand::Join { id, ttl_ms: 100 * id, since, label: format!("host {id}"), waits: true }
    }

    #[test]
    fn only_a_new_holder_or_a_renewal_begins_a_lease() {
        let tries = LockCommand::Join { id: 9, ttl_ms: 1, since: 0, label: String::new(), waits: false };
        let steps = [
            (joins(1, 0), Holding, Some(100)),
            (joins(2, 0), Waiting, Some(100)),
            (joins(3, 0), Waiting, Some(100)),
            (joins(2, 0), Waiting, Some(100)),
            (tries, Outside, Some(100)),
            (Renew(2), Waiting, Some(100)),
            (Renew(1), Holding, Some(106)),
            (Leave(3), Waiting, Some(106)),
            (Leave(1), Holding, Some(208)),
            (Renew(1), Outside, Some(208)),
            (Standing(2), Holding, Some(208)),
            (Leave(2), Holding, None),
        ];
        let mut slot = Slot::new(None, 0);
        for (command, standing, expires) in steps {
            assert_eq!(
                (command.run(&mut slot, None), slot.expires()),
                (Ok(standing.reply()), expires),
                "{command:?}"
            );
            slot.now += 1;
        }
        assert_eq!(slot.value, None);
    }

    #[test]
    fn those_who_join_again_keep_their_order_in_format_1() {
        let mut slot = Slot::new(None, 0);
        for (id, since) in [(1, 90), (2, 0), (3, 80), (4, 70)] {
            joins(id, since).run(&mut slot, None).unwrap();
        }
        let stored = "dkvs-lock 1\n0000000000000001 100 90 host 1\n0000000000000004 400 70 host 4\n\
                      0000000000000003 300 80 host 3\n0000000000000002 200 0 host 2\n";
        assert_eq!(slot.string(None), Ok(Some(stored.into())));
        assert_eq!(Holder.run(&mut slot, None), Ok(Reply::Bulk("host 1".into())));
    }

    #[test]
    fn other_values_and_full_queues_stay_as_they_are() {
        let mut slot = Slot::new(Some(Value::string("data")), 0);
        assert_eq!(
            (joins(1, 0).run(&mut slot, None), slot.is_changed),
            (Err(CommandError::WrongType), false)
        );
        let mut slot = Slot::new(None, 0);
        let admitted = (1..).take_while(|id| joins(*id, 0).run(&mut slot, None) != Ok(Outside.reply()));
        assert_eq!(admitted.count(), LockCommand::CONTENDERS_MAX);
    }
}
