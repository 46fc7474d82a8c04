//! The records of a stream. This format is stored on disk, so it must never change.
//!
//! A record is an *address* and a payload. Each group and each consumer has a *section*: a numbered range of addresses,
//! with one *head* record, then records by name, then records by id. The stream's own section follows them, and then
//! one record with its counters, which also keeps an empty stream alive.
//!
//! | section of | its head | by name | by id |
//! |---|---|---|---|
//! | a group | [`Group`] | [`Consumer`] | [`Pending`] |
//! | a consumer | no payload | | its pending ids, without a payload |
//! | the stream | | the section of a group | an entry's fields and values, as [`Items`](crate::Items) |
//!
//! ```text
//!   record    fields of its address
//!   head      20 bits section | 0 | 43 bits 0
//!   by name   20 bits section | 0 | 43 bits of the name's hash, odd | u64 length | name
//!   by id     20 bits section | 1 | 43 bits of the id's time        | u64 time | u64 sequence
//! ```
//! Integers are big-endian, and have 64 bits in payloads. A tree searches by the first eight bytes, so it finds a
//! record on one path, however many entries are pending. New entries lie beside the counters, so `XADD` writes one path
//! too.

use std::ops::Range;

use dkvs_core::causal::hlc::WallMs;
use dkvs_proto::page::key_of;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::id::StreamId;
use crate::error::CommandError;

const SECTION_SHIFT: u32 = 44;
const BY_ID: u64 = 1 << 43;

/// An address has only 43 bits for an id's time, so times from this one on lose their low bits, and neighboring
/// milliseconds share their first eight bytes. Until the year 2109, only ids that producers choose are that high.
const EXACT_MS_END: u64 = 1 << 42;

/// The number of sections that a new group or consumer probes.
const PROBES_MAX: u64 = 256;

/// The stored form of a number that is unknown or was never set.
const UNSET: u64 = u64::MAX;

pub(super) const COUNTERS_ADDRESS: [u8; 8] = u64::MAX.to_be_bytes();

/// The start of a record, by which it is found. No address is a prefix of another.
pub(super) type Address = Vec<u8>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Section(u64);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Counters {
    pub(super) last_id: StreamId,
    /// The highest id that `XDEL` has removed.
    pub(super) deleted_max: StreamId,
    /// How many entries were ever added.
    pub(super) added: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Group<'a> {
    pub(super) section: Section,
    pub(super) name: &'a [u8],
    pub(super) last_delivered: StreamId,
    /// How many of the entries that were ever added the group has passed, if that is known.
    pub(super) entries_read: Option<u64>,
}

#[derive(Clone, Copy)]
pub(super) struct Consumer<'a> {
    pub(super) section: Section,
    pub(super) name: &'a [u8],
    /// When the consumer last requested entries.
    pub(super) seen: WallMs,
    /// When the consumer last received entries.
    pub(super) active: Option<WallMs>,
}

/// An entry that was delivered, and is not acknowledged yet.
#[derive(Clone, Copy)]
pub(super) struct Pending<'a> {
    pub(super) id: StreamId,
    pub(super) consumer: &'a [u8],
    pub(super) delivered: WallMs,
    pub(super) deliveries: u64,
}

impl Section {
    pub(super) const STREAM: Self = Self((1 << 20) - 2);

    /// The candidate sections for a new name in this section. The name gets the first that has no head yet.
    pub(super) fn candidates(self, name: &[u8]) -> impl Iterator<Item = Self> + use<> {
        let hash = xxh3_64_with_seed(name, self.0).to_be_bytes();
        (0..PROBES_MAX).map(move |probe| Self(xxh3_64_with_seed(&hash, probe) % Self::STREAM.0))
    }

    pub(super) fn of_record(record: &[u8]) -> Self {
        Self(key_of(record) >> SECTION_SHIFT)
    }

    pub(super) fn head(self) -> Address {
        join(&[self.keys().start], &[])
    }

    pub(super) fn by_name(self, name: &[u8]) -> Address {
        join(&[self.keys().start | (xxh3_64(name) % BY_ID) | 1, name.len() as u64], name)
    }

    pub(super) fn by_id(self, id: StreamId) -> Address {
        let time = if id.ms < EXACT_MS_END { id.ms } else { EXACT_MS_END | id.ms >> 22 };
        join(&[self.keys().start | BY_ID | time, id.ms, id.sequence], &[])
    }

    /// The first eight bytes of all its records.
    pub(super) fn keys(self) -> Range<u64> {
        self.0 << SECTION_SHIFT..(self.0 + 1) << SECTION_SHIFT
    }

    /// The first eight bytes of its records by name.
    pub(super) fn name_keys(self) -> Range<u64> {
        self.keys().start + 1..self.keys().start + BY_ID
    }

    /// Reads the record by which the stream finds a group.
    pub(super) fn decode(record: &[u8]) -> Result<Self, CommandError> {
        let ([number], _) = split(split_name(record)?.1)?;
        Self::numbered(number)
    }

    pub(super) fn payload(self) -> Vec<u8> {
        join(&[self.0], &[])
    }

    fn numbered(number: u64) -> Result<Self, CommandError> {
        if number < Self::STREAM.0 { Ok(Self(number)) } else { Err(CommandError::Malformed) }
    }
}

impl Counters {
    pub(super) fn decode(record: &[u8]) -> Result<Self, CommandError> {
        let payload = record.strip_prefix(&COUNTERS_ADDRESS).ok_or(CommandError::Malformed)?;
        let ([ms, sequence, deleted_ms, deleted_sequence, added], _) = split(payload)?;
        Ok(Self {
            last_id: StreamId::new(ms, sequence),
            deleted_max: StreamId::new(deleted_ms, deleted_sequence),
            added,
        })
    }

    pub(super) fn payload(self) -> Vec<u8> {
        let Self { last_id, deleted_max, added } = self;
        join(&[last_id.ms, last_id.sequence, deleted_max.ms, deleted_max.sequence, added], &[])
    }
}

impl<'a> Group<'a> {
    pub(super) fn decode(record: &'a [u8]) -> Result<Self, CommandError> {
        let ([_, ms, sequence, entries_read], name) = split(record)?;
        Ok(Self {
            section: Section::of_record(record),
            name,
            last_delivered: StreamId::new(ms, sequence),
            entries_read: if_set(entries_read),
        })
    }

    pub(super) fn payload(self) -> Vec<u8> {
        let StreamId { ms, sequence } = self.last_delivered;
        join(&[ms, sequence, self.entries_read.unwrap_or(UNSET)], self.name)
    }
}

impl<'a> Consumer<'a> {
    pub(super) fn decode(record: &'a [u8]) -> Result<Self, CommandError> {
        let (name, payload) = split_name(record)?;
        let ([section, seen, active], _) = split(payload)?;
        Ok(Self { section: Section::numbered(section)?, name, seen, active: if_set(active) })
    }

    pub(super) fn payload(self) -> Vec<u8> {
        join(&[self.section.0, self.seen, self.active.unwrap_or(UNSET)], &[])
    }
}

impl<'a> Pending<'a> {
    pub(super) fn decode(record: &'a [u8]) -> Result<Self, CommandError> {
        let (id, payload) = split_id(record)?;
        let ([delivered, deliveries], consumer) = split(payload)?;
        Ok(Self { id, consumer, delivered, deliveries })
    }

    pub(super) fn payload(self) -> Vec<u8> {
        join(&[self.delivered, self.deliveries], self.consumer)
    }

    /// The time since the delivery. It is 0 while a clock that is behind has not reached the delivery time.
    pub(super) fn idle_ms(self, now: WallMs) -> u64 {
        now.saturating_sub(self.delivered)
    }
}

/// The id and the payload of a record by id.
pub(super) fn split_id(record: &[u8]) -> Result<(StreamId, &[u8]), CommandError> {
    let ([key, ms, sequence], payload) = split(record)?;
    if key & BY_ID == 0 { Err(CommandError::Malformed) } else { Ok((StreamId::new(ms, sequence), payload)) }
}

fn split_name(record: &[u8]) -> Result<(&[u8], &[u8]), CommandError> {
    let ([_, len], rest) = split(record)?;
    usize::try_from(len).ok().and_then(|len| rest.split_at_checked(len)).ok_or(CommandError::Malformed)
}

/// Undoes [`join`].
fn split<const N: usize>(bytes: &[u8]) -> Result<([u64; N], &[u8]), CommandError> {
    let (numbers, rest) = bytes.split_at_checked(N * size_of::<u64>()).ok_or(CommandError::Malformed)?;
    Ok((std::array::from_fn(|index| key_of(&numbers[index * size_of::<u64>()..])), rest))
}

fn join(numbers: &[u64], rest: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(size_of_val(numbers) + rest.len());
    for number in numbers {
        bytes.extend_from_slice(&number.to_be_bytes());
    }
    bytes.extend_from_slice(rest);
    bytes
}

fn if_set(number: u64) -> Option<u64> {
    if number == UNSET { None } else { Some(number) }
}
