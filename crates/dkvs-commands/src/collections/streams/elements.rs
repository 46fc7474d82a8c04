//! A stream as a sequence of *elements*, for exports and imports.
//!
//! Unlike the stored [records](super::layout), elements have no indexes, and no *sections*: the numbered ranges of
//! records that belong to one group or consumer. The number of a section depends on the order in which the names were
//! made, so equal streams may have different records.
//!
//! Consumers and pending entries belong to the last group before them. Exports hold the serialized form, so its names
//! never change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::{ELEMENT_LEN_MAX, Kind, VALUE_LEN_MAX};
use dkvs_proto::page::key_of;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::id::StreamId;
use super::layout::{COUNTERS_ADDRESS, Consumer, Counters, Group, Pending, Section, split_id};
use crate::collections::flat::{Element, Flat};
use crate::error::CommandError;
use crate::items::{BULK_OVERHEAD, Item, Items};
use crate::readable::ReadableBuf;

/// One fact about a stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[allow(missing_docs, reason = "docs/reference/export.md describes the fields")]
pub enum StreamElement {
    Group { name: ReadableBuf, last_delivered_id: EntryId, entries_read: Option<u64> },
    Consumer { name: ReadableBuf, seen: WallMs, active: Option<WallMs> },
    Pending { id: EntryId, consumer: ReadableBuf, delivered: WallMs, deliveries: u64 },
    Entry { id: EntryId, fields: Vec<(ReadableBuf, ReadableBuf)> },
    Counters { last_id: EntryId, max_deleted_id: EntryId, entries_added: u64 },
}

/// An id that is serialized as its text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EntryId(StreamId);

/// Why a sequence of elements is not a valid stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum InvalidStream {
    #[error("an id must be two numbers, such as \"1766076778123-0\"")]
    Id,
    #[error("the ids of the entries, and those of a group's pending entries, must rise from 0-1 on")]
    Order,
    #[error("an entry has no field")]
    NoField,
    #[error("an entry has more than {ELEMENT_LEN_MAX} bytes, or a name more than {VALUE_LEN_MAX}")]
    LongElement,
    #[error("a consumer or a pending entry has no group before it")]
    NoGroup,
    #[error("a pending entry names a consumer that its group lacks")]
    NoConsumer,
    #[error("two groups, or two consumers of a group, have the same name")]
    RepeatedName,
    #[error("it has too many groups and consumers")]
    TooManyNames,
    #[error("it must have \"counters\" exactly once")]
    CountersNotOnce,
    #[error("\"last_id\" or \"entries_added\" is too low for its entries")]
    LowCounters,
}

/// Converts records to elements. The records must arrive in their order.
#[derive(Default)]
pub struct StreamDecoder {
    group: Option<Section>,
}

/// Checks elements, and turns them into records, which the caller sorts by their bytes.
#[derive(Default)]
pub struct StreamEncoder {
    sections: Sections,
    group_names: BTreeSet<NameHash>,
    group: Option<OpenGroup>,
    last_entry: StreamId,
    length: u64,
    counters: Option<Counters>,
}

/// The hash of a name, which is kept instead so that long names take no memory.
type NameHash = u128;

/// The sections that are taken.
#[derive(Default)]
struct Sections(BTreeSet<Section>);

/// The group whose consumers and pending entries are arriving.
struct OpenGroup {
    section: Section,
    /// The section of each consumer named so far. Redis lists a pending entry before its consumer, so either may name
    /// it first.
    named: BTreeMap<NameHash, Section>,
    /// The consumers that have had an element of their own.
    described: BTreeSet<Section>,
    last_pending: StreamId,
}

impl StreamElement {
    /// What a field or a value adds to its entry, beside its bytes. The limit of an entry counts it.
    pub const WORD_OVERHEAD: usize = BULK_OVERHEAD;

    /// What an entry adds to a flat stream, beside its fields and values: the address that its record begins with, and
    /// its end offset.
    pub const ENTRY_OVERHEAD: usize = 3 * size_of::<u64>() + size_of::<u32>();
}

impl EntryId {
    /// `None` after the highest id.
    #[must_use]
    pub fn successor(self) -> Option<Self> {
        self.0.next().map(Self)
    }
}

impl TryFrom<String> for EntryId {
    type Error = InvalidStream;

    fn try_from(text: String) -> Result<Self, InvalidStream> {
        StreamId::parse(text.as_bytes()).map(Self).map_err(|_| InvalidStream::Id)
    }
}

impl From<EntryId> for String {
    fn from(id: EntryId) -> Self {
        id.0.to_string()
    }
}

impl StreamDecoder {
    /// The elements of a flat stream. `None` if the bytes are malformed.
    #[must_use]
    pub fn decode_flat(bytes: &[u8]) -> Option<Vec<StreamElement>> {
        let mut decoder = Self::default();
        let records = Element::all_of(Kind::STREAM, bytes)?;
        records.filter_map(|record| decoder.decode(record.name).transpose()).map(Result::ok).collect()
    }

    /// `None` for a record that is only an index.
    ///
    /// # Errors
    /// If the bytes are not a valid record.
    pub fn decode(&mut self, record: &[u8]) -> Result<Option<StreamElement>, CommandError> {
        let section = Section::of_record(record);
        let is_head = key_of(record) == section.keys().start;
        let is_by_name = section.name_keys().contains(&key_of(record));
        Ok(Some(if record.starts_with(&COUNTERS_ADDRESS) {
            let Counters { last_id, deleted_max, added } = Counters::decode(record)?;
            StreamElement::Counters {
                last_id: EntryId(last_id),
                max_deleted_id: EntryId(deleted_max),
                entries_added: added,
            }
        } else if section == Section::STREAM && !is_by_name {
            decode_entry(record)?
        } else if is_head && record != section.head() {
            // The *head* is the first record of a section. Only that of a group has a payload.
            let Group { name, last_delivered, entries_read, .. } = Group::decode(record)?;
            self.group = Some(section);
            StreamElement::Group {
                name: name.into(),
                last_delivered_id: EntryId(last_delivered),
                entries_read,
            }
        } else if self.group != Some(section) {
            // The record is only an index: a group by its name, or a part of a consumer's section.
            return Ok(None);
        } else if is_by_name {
            let Consumer { name, seen, active, .. } = Consumer::decode(record)?;
            StreamElement::Consumer { name: name.into(), seen, active }
        } else {
            let Pending { id, consumer, delivered, deliveries } = Pending::decode(record)?;
            StreamElement::Pending { id: EntryId(id), consumer: consumer.into(), delivered, deliveries }
        }))
    }
}

impl StreamEncoder {
    /// The flat stream with these records. `None` without any, or beyond 1 MiB.
    #[must_use]
    pub fn flatten(mut records: Vec<&[u8]>) -> Option<Bytes> {
        records.sort_unstable();
        Flat::encode(Kind::STREAM, records.into_iter().map(Element::named), VALUE_LEN_MAX).ok()?
    }

    /// The one or two records of the next element.
    ///
    /// # Errors
    /// If the elements so far cannot form a stream.
    pub fn encode(&mut self, element: &StreamElement) -> Result<Vec<Vec<u8>>, InvalidStream> {
        match *element {
            StreamElement::Group { ref name, last_delivered_id, entries_read } => {
                let section = self.begin_group(&name.0)?;
                let group =
                    Group { section, name: &name.0, last_delivered: last_delivered_id.0, entries_read };
                let index = [Section::STREAM.by_name(group.name), section.payload()].concat();
                Ok(vec![[section.head(), group.payload()].concat(), index])
            }
            StreamElement::Consumer { ref name, seen, active } => {
                let (group, section) = self.name_consumer(&name.0)?;
                if !group.described.insert(section) {
                    return Err(InvalidStream::RepeatedName);
                }
                let consumer = Consumer { section, name: &name.0, seen, active };
                Ok(vec![[group.section.by_name(consumer.name), consumer.payload()].concat(), section.head()])
            }
            StreamElement::Pending { id: EntryId(id), ref consumer, delivered, deliveries } => {
                let (group, holder) = self.name_consumer(&consumer.0)?;
                advance(&mut group.last_pending, id)?;
                let pending = Pending { id, consumer: &consumer.0, delivered, deliveries };
                Ok(vec![[group.section.by_id(id), pending.payload()].concat(), holder.by_id(id)])
            }
            StreamElement::Entry { id: EntryId(id), ref fields } => {
                advance(&mut self.last_entry, id)?;
                self.length += 1;
                Ok(vec![encode_entry(id, fields)?])
            }
            StreamElement::Counters { last_id, max_deleted_id, entries_added } => {
                let counters =
                    Counters { last_id: last_id.0, deleted_max: max_deleted_id.0, added: entries_added };
                if self.counters.replace(counters).is_some() {
                    return Err(InvalidStream::CountersNotOnce);
                }
                Ok(vec![[COUNTERS_ADDRESS.to_vec(), counters.payload()].concat()])
            }
        }
    }

    /// Runs the checks that need all elements.
    ///
    /// # Errors
    /// If the elements do not form a complete stream.
    pub fn finish(mut self) -> Result<(), InvalidStream> {
        self.end_group()?;
        let counters = self.counters.ok_or(InvalidStream::CountersNotOnce)?;
        if counters.last_id < self.last_entry || counters.added < self.length {
            return Err(InvalidStream::LowCounters);
        }
        Ok(())
    }

    fn begin_group(&mut self, name: &[u8]) -> Result<Section, InvalidStream> {
        self.end_group()?;
        if !self.group_names.insert(xxh3_128(name)) {
            return Err(InvalidStream::RepeatedName);
        }
        let section = self.sections.take(Section::STREAM, name)?;
        self.group = Some(OpenGroup {
            section,
            named: BTreeMap::new(),
            described: BTreeSet::new(),
            last_pending: StreamId::ZERO,
        });
        Ok(section)
    }

    fn end_group(&mut self) -> Result<(), InvalidStream> {
        match self.group.take() {
            Some(group) if group.described.len() < group.named.len() => Err(InvalidStream::NoConsumer),
            Some(_) | None => Ok(()),
        }
    }

    /// The present group, and the section of its consumer with this name.
    fn name_consumer(&mut self, name: &[u8]) -> Result<(&mut OpenGroup, Section), InvalidStream> {
        let group = self.group.as_mut().ok_or(InvalidStream::NoGroup)?;
        let hash = xxh3_128(name);
        if let Some(&section) = group.named.get(&hash) {
            return Ok((group, section));
        }
        let section = self.sections.take(group.section, name)?;
        group.named.insert(hash, section);
        Ok((group, section))
    }
}

impl Sections {
    fn take(&mut self, parent: Section, name: &[u8]) -> Result<Section, InvalidStream> {
        if name.len() > VALUE_LEN_MAX {
            return Err(InvalidStream::LongElement);
        }
        parent.candidates(name).find(|section| self.0.insert(*section)).ok_or(InvalidStream::TooManyNames)
    }
}

fn advance(last: &mut StreamId, id: StreamId) -> Result<(), InvalidStream> {
    if std::mem::replace(last, id) < id { Ok(()) } else { Err(InvalidStream::Order) }
}

fn encode_entry(id: StreamId, fields: &[(ReadableBuf, ReadableBuf)]) -> Result<Vec<u8>, InvalidStream> {
    if fields.is_empty() {
        return Err(InvalidStream::NoField);
    }
    let words = fields.iter().flat_map(|(field, value)| [Item::Bulk(&field.0), Item::Bulk(&value.0)]);
    let words = Items::pack_within(words, ELEMENT_LEN_MAX).map_err(|_| InvalidStream::LongElement)?;
    Ok([&Section::STREAM.by_id(id)[..], &words.bytes()[..]].concat())
}

fn decode_entry(record: &[u8]) -> Result<StreamElement, CommandError> {
    let (id, payload) = split_id(record)?;
    let mut words = Item::all_in(payload);
    let mut fields = Vec::new();
    while let Some(field) = words.next() {
        let (Item::Bulk(field), Some(Item::Bulk(value))) = (field, words.next()) else {
            return Err(CommandError::Malformed);
        };
        fields.push((field.into(), value.into()));
    }
    Ok(StreamElement::Entry { id: EntryId(id), fields })
}
