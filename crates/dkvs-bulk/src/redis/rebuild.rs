//! The commands that make a key in Redis, which must lack it so far.

use std::collections::BTreeSet;

use dkvs::Bytes;
use dkvs::register::Kind;
use dkvs_commands::{Element, EntryId, StreamDecoder, StreamElement};

use super::memory::{self, ENTRY_OVERHEAD, GROUP_PART_LEN, KEY_OVERHEAD, STREAM_OVERHEAD};
use super::types::RedisType;
use super::writer::Writer;
use crate::error::Error;
use crate::format::expiry_in_file;
use crate::large::{Fetched, Outgoing, StreamParts};

/// The most elements in one command, so that none blocks Redis for long.
const ELEMENTS_MAX: usize = 512;

/// No stream has a pending entry after this id.
const LATE_ID: &str = "18446744073709551615-18446744073709551614";

/// Makes keys through a writer.
pub(super) struct Rebuilder<'a> {
    pub(super) writer: Writer<'a>,
    /// Whether Redis is of release 7 or later, and so has all counters of streams.
    has_counters: bool,
    pub(super) keys: u64,
}

/// The counters of a stream.
#[derive(Clone, Copy, Default)]
struct Counters {
    last_id: EntryId,
    max_deleted_id: EntryId,
    entries_added: u64,
}

impl<'a> Rebuilder<'a> {
    pub(super) fn new(writer: Writer<'a>) -> Self {
        let version = writer.sources.all[0].info.text("redis_version");
        let major = version.and_then(|it| it.split('.').next()?.parse().ok());
        Self { has_counters: major.is_none_or(|major: u32| major >= 7), writer, keys: 0 }
    }

    pub(super) async fn rebuild(&mut self, key: &Bytes, value: &Fetched<Outgoing>) -> Result<(), Error> {
        let stored = value.stored();
        let unknown = || Error::UnknownType(key.clone());
        let redis_type = RedisType::of(stored.kind).ok_or_else(unknown)?;
        self.keys += 1;
        match value {
            _ if stored.kind == Kind::STRING => {
                let command = [redis_type.add.as_bytes(), key, &stored.value];
                self.writer.push(key, &command, memory::of_string(stored.value.len())).await?;
            }
            _ if stored.kind == Kind::STREAM => Box::pin(self.rebuild_stream(key, value)).await?,
            Fetched::Flat(_) => {
                let elements = Element::all_of(stored.kind, &stored.value).ok_or_else(unknown)?;
                self.add(key, redis_type, elements).await?;
            }
            Fetched::Large(large) => {
                let mut parts = large.parts()?;
                while let Some(elements) = parts.next().await? {
                    self.add(key, redis_type, elements).await?;
                }
            }
        }
        self.writer.finish_key(key, expiry_in_file(stored), KEY_OVERHEAD + key.len());
        Ok(())
    }

    async fn add<'e>(
        &mut self,
        key: &Bytes,
        redis_type: &RedisType,
        elements: impl Iterator<Item = Element<'e>>,
    ) -> Result<(), Error> {
        let mut elements = elements.peekable();
        while elements.peek().is_some() {
            let mut command = vec![redis_type.add.into(), key.to_vec()];
            elements
                .by_ref()
                .take(ELEMENTS_MAX)
                .for_each(|element| redis_type.push_element(element, &mut command));
            self.writer.push(key, &command, memory::of_elements(redis_type.kind, &command[2..])).await?;
        }
        Ok(())
    }

    /// `XCLAIM` makes only an existing entry pending. So a pending entry that was deleted or trimmed gets a *stand-in*,
    /// which is removed in the same way at the end.
    async fn rebuild_stream(&mut self, key: &Bytes, stream: &Fetched<Outgoing>) -> Result<(), Error> {
        let mut groups = Vec::new();
        let mut counters = Counters::default();
        let collect = async |element| {
            match element {
                StreamElement::Entry { .. } => {}
                StreamElement::Counters { last_id, max_deleted_id, entries_added } => {
                    counters = Counters { last_id, max_deleted_id, entries_added };
                }
                StreamElement::Group { .. }
                | StreamElement::Consumer { .. }
                | StreamElement::Pending { .. } => {
                    groups.push(element);
                }
            }
            Ok(())
        };
        for_each_element(key, stream, collect).await?;
        let pending_id =
            |it: &StreamElement| if let StreamElement::Pending { id, .. } = it { Some(*id) } else { None };
        let mut pending = BTreeSet::from_iter(groups.iter().filter_map(pending_id));
        let stand_ins_max = pending.len() as u64;
        let last_id = counters.last_id.max(pending.last().copied().unwrap_or_default());

        // No other command makes a stream without entries.
        self.writer
            .push(key, &[&b"XGROUP"[..], b"CREATE", key, b"", b"0", b"MKSTREAM"], STREAM_OVERHEAD)
            .await?;
        self.push(key, &[&b"XGROUP"[..], b"DESTROY", key, b""]).await?;
        let mut length = 0_u64;
        let mut deleted = Vec::new();
        let add_entry = async |element| {
            let StreamElement::Entry { id, fields } = element else { return Ok(()) };
            while pending.first().is_some_and(|first| *first <= id) {
                let Some(absent) = pending.pop_first().filter(|first| *first < id) else { break };
                self.add_stand_in(key, absent).await?;
                deleted.extend((length > 0).then_some(absent));
            }
            length += 1;
            let id = String::from(id);
            let added_len = fields.iter().map(|(_, value)| value.0.len()).sum::<usize>() + ENTRY_OVERHEAD;
            let fields = fields.iter().flat_map(|(name, value)| [&name.0[..], &value.0]);
            let command = Vec::from_iter([&b"XADD"[..], key, id.as_bytes()].into_iter().chain(fields));
            self.writer.push(key, &command, added_len).await
        };
        for_each_element(key, stream, add_entry).await?;
        for absent in pending {
            self.add_stand_in(key, absent).await?;
            deleted.extend((length > 0).then_some(absent));
        }

        // Redis checks a group against the counters, and the counters against the length with the stand-ins.
        let entries_added = counters.entries_added.max(length + stand_ins_max);
        self.set_counters(key, Counters { last_id, entries_added, ..counters }).await?;
        let mut group = Vec::new();
        for element in groups {
            let command = self.command_for(key, element, &mut group);
            self.writer.push(key, &command, GROUP_PART_LEN).await?;
        }
        for id in deleted {
            self.push(key, &[&b"XDEL"[..], key, String::from(id).as_bytes()]).await?;
        }
        self.push(key, &[&b"XTRIM"[..], key, b"MAXLEN", length.to_string().as_bytes()]).await?;
        self.set_counters(key, counters).await
    }

    async fn add_stand_in(&mut self, key: &Bytes, id: EntryId) -> Result<(), Error> {
        self.push(key, &[&b"XADD"[..], key, String::from(id).as_bytes(), b"", b""]).await
    }

    async fn set_counters(&mut self, key: &Bytes, counters: Counters) -> Result<(), Error> {
        let Counters { last_id, max_deleted_id, entries_added } = counters;
        let mut rest = String::from(last_id);
        if self.has_counters {
            rest += &format!(
                " ENTRIESADDED {entries_added} MAXDELETEDID {}",
                String::from(max_deleted_id.min(last_id))
            );
        }
        self.push(key, &command(&[b"XSETID", key], &rest)).await
    }

    /// The command for a part of a consumer group. `group` is the name of the last group.
    fn command_for(&self, key: &[u8], element: StreamElement, group: &mut Vec<u8>) -> Vec<Vec<u8>> {
        match element {
            StreamElement::Group { name, last_delivered_id, entries_read } => {
                *group = name.0;
                let read =
                    entries_read.filter(|_| self.has_counters).map(|count| format!(" ENTRIESREAD {count}"));
                let rest = String::from(last_delivered_id) + &read.unwrap_or_default();
                command(&[b"XGROUP", b"CREATE", key, group], &rest)
            }
            // Redis 6.0 has no `XGROUP CREATECONSUMER`, but a read that finds nothing makes the consumer too.
            StreamElement::Consumer { name, .. } => {
                command(&[b"XREADGROUP", b"GROUP", group, &name.0, b"STREAMS", key], LATE_ID)
            }
            StreamElement::Pending { id, consumer, delivered, deliveries } => {
                let rest =
                    format!("0 {} TIME {delivered} RETRYCOUNT {deliveries} FORCE JUSTID", String::from(id));
                command(&[b"XCLAIM", key, group, &consumer.0], &rest)
            }
            StreamElement::Entry { .. } | StreamElement::Counters { .. } => {
                unreachable!("no group has these")
            }
        }
    }

    /// Queues a command that needs no memory to speak of.
    async fn push(&mut self, key: &Bytes, command: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        self.writer.push(key, command, 0).await
    }
}

/// A command of some `names`, which may have any bytes, and the words of `rest`.
fn command(names: &[&[u8]], rest: &str) -> Vec<Vec<u8>> {
    names.iter().copied().chain(rest.split(' ').map(str::as_bytes)).map(Vec::from).collect()
}

async fn for_each_element(
    key: &Bytes,
    stream: &Fetched<Outgoing>,
    mut take: impl AsyncFnMut(StreamElement) -> Result<(), Error>,
) -> Result<(), Error> {
    match stream {
        Fetched::Flat(stored) => {
            for element in
                StreamDecoder::decode_flat(&stored.value).ok_or_else(|| Error::UnknownType(key.clone()))?
            {
                take(element).await?;
            }
        }
        Fetched::Large(large) => {
            let mut parts = StreamParts::of(key, large)?;
            while let Some(elements) = parts.next().await? {
                for element in elements {
                    take(element).await?;
                }
            }
        }
    }
    Ok(())
}
