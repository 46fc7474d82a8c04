//! The commands that make a key in Redis, which must lack it so far.

use std::collections::BTreeSet;

use dkvs::register::Kind;
use dkvs::{Bytes, WallMs};
use dkvs_commands::{Element, EntryId, StreamDecoder, StreamElement};

use super::connection::Requests;
use super::peer::error_in;
use super::replies::Replies;
use super::sources::Sources;
use super::types::RedisType;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::format::expiry_in_file;
use crate::large::{Fetched, Outgoing, StreamParts};
use crate::terminal::key_text;

/// A pipeline is sent once it has this many bytes.
const PIPELINE_LEN: usize = 256 << 10;

/// The most elements in one command, so that none blocks Redis for long.
const ELEMENTS_MAX: usize = 512;

/// Writes keys to their masters, in pipelines.
pub(super) struct Writer<'a> {
    cluster: &'a Cluster,
    sources: Sources,
    /// The unsent commands for each master.
    pipelines: Vec<Pipeline>,
    /// Whether Redis is of release 7 or later, and so has all counters of streams.
    has_counters: bool,
    pub(super) keys: u64,
}

#[derive(Default)]
struct Pipeline {
    requests: Requests,
    /// The key of each command.
    keys: Vec<Bytes>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(cluster: &'a Cluster, sources: Sources) -> Self {
        let version =
            sources.all[0].info.text("redis_version").and_then(|it| it.split('.').next()?.parse().ok());
        let pipelines = sources.all.iter().map(|_| Pipeline::default()).collect();
        Self {
            cluster,
            has_counters: version.is_none_or(|major: u32| major >= 7),
            sources,
            pipelines,
            keys: 0,
        }
    }

    pub(super) async fn select(&mut self, database: i64) -> Result<(), Error> {
        for server in 0..self.pipelines.len() {
            self.send(server).await?;
            self.sources.all[server].select(database).await?;
        }
        Ok(())
    }

    pub(super) async fn rebuild(&mut self, key: &Bytes, value: &Fetched<Outgoing>) -> Result<(), Error> {
        let stored = match value {
            Fetched::Flat(stored) => stored,
            Fetched::Large(large) => &large.stored,
        };
        let unknown = || Error::UnknownType(key.clone());
        let redis_type = RedisType::of(stored.kind).ok_or_else(unknown)?;
        let expires = expiry_in_file(stored);
        self.keys += 1;
        match value {
            _ if stored.kind == Kind::STRING => {
                let ttl = expires.map(|expires| self.ttl(expires));
                let mut command = vec![redis_type.add.as_bytes(), key, &stored.value];
                command.extend(ttl.iter().flat_map(|ttl| [b"PX", ttl.as_bytes()]));
                return self.push(key, &command).await;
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
        let Some(expires) = expires else { return Ok(()) };
        self.push(key, &[&b"PEXPIRE"[..], key, self.ttl(expires).as_bytes()]).await
    }

    pub(super) async fn finish(mut self) -> Result<Sources, Error> {
        for server in 0..self.pipelines.len() {
            self.send(server).await?;
        }
        Ok(self.sources)
    }

    /// Unlike an expiry, a time to live does not depend on the clock of Redis.
    fn ttl(&self, expires: WallMs) -> String {
        expires.saturating_sub(self.cluster.now()).max(1).to_string()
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
            self.push(key, &command).await?;
        }
        Ok(())
    }

    /// `XCLAIM` makes only an existing entry pending. So a pending entry that was deleted or trimmed gets a *stand-in*, which
    /// is removed in the same way at the end.
    async fn rebuild_stream(&mut self, key: &Bytes, stream: &Fetched<Outgoing>) -> Result<(), Error> {
        let mut others = Vec::new();
        let collect = async |element| {
            others.extend(Some(element).filter(|it| !matches!(it, StreamElement::Entry { .. })));
            Ok(())
        };
        for_each_element(key, stream, collect).await?;
        let pending_id =
            |it: &StreamElement| if let StreamElement::Pending { id, .. } = it { Some(*id) } else { None };
        let mut pending = BTreeSet::from_iter(others.iter().filter_map(pending_id));

        // No other command makes a stream without entries.
        self.push(key, &[&b"XGROUP"[..], b"CREATE", key, b"", b"0", b"MKSTREAM"]).await?;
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
            let fields = fields.iter().flat_map(|(name, value)| [&name.0[..], &value.0]);
            self.push(key, &Vec::from_iter([&b"XADD"[..], key, id.as_bytes()].into_iter().chain(fields)))
                .await
        };
        for_each_element(key, stream, add_entry).await?;
        for absent in pending {
            self.add_stand_in(key, absent).await?;
            deleted.extend((length > 0).then_some(absent));
        }

        // Redis checks a group against the stream's counters, so these come first.
        others.sort_by_key(|element| !matches!(element, StreamElement::Counters { .. }));
        let mut group = Vec::new();
        for element in others {
            let command = self.command_for(key, element, &mut group);
            self.push(key, &command).await?;
        }
        for id in deleted {
            self.push(key, &[&b"XDEL"[..], key, String::from(id).as_bytes()]).await?;
        }
        self.push(key, &[&b"XTRIM"[..], key, b"MAXLEN", length.to_string().as_bytes()]).await
    }

    async fn add_stand_in(&mut self, key: &Bytes, id: EntryId) -> Result<(), Error> {
        self.push(key, &[&b"XADD"[..], key, String::from(id).as_bytes(), b"", b""]).await
    }

    /// The command for a part of a stream that is no entry. `group` is the name of the last group.
    fn command_for(&self, key: &[u8], element: StreamElement, group: &mut Vec<u8>) -> Vec<Vec<u8>> {
        let command = |names: &[&[u8]], rest: String| {
            let rest = rest.split_whitespace().map(str::as_bytes);
            Vec::from_iter(names.iter().copied().chain(rest).map(Vec::from))
        };
        let if_counted = |options| if self.has_counters { options } else { String::new() };
        match element {
            StreamElement::Counters { last_id, max_deleted_id, entries_added } => {
                let options =
                    format!("ENTRIESADDED {entries_added} MAXDELETEDID {}", String::from(max_deleted_id));
                command(&[b"XSETID", key], format!("{} {}", String::from(last_id), if_counted(options)))
            }
            StreamElement::Group { name, last_delivered_id, entries_read } => {
                *group = name.0;
                let options = entries_read.map(|count| format!("ENTRIESREAD {count}")).unwrap_or_default();
                let rest = format!("{} {}", String::from(last_delivered_id), if_counted(options));
                command(&[b"XGROUP", b"CREATE", key, group], rest)
            }
            StreamElement::Consumer { name, .. } => {
                command(&[b"XGROUP", b"CREATECONSUMER", key, group, &name.0], String::new())
            }
            StreamElement::Pending { id, consumer, delivered, deliveries } => {
                let rest =
                    format!("0 {} TIME {delivered} RETRYCOUNT {deliveries} FORCE JUSTID", String::from(id));
                command(&[b"XCLAIM", key, group, &consumer.0], rest)
            }
            StreamElement::Entry { .. } => unreachable!("entries are added first"),
        }
    }

    async fn push(&mut self, key: &Bytes, command: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        let server = self.sources.topology.owner(key);
        let pipeline = &mut self.pipelines[server];
        pipeline.requests.push(command);
        pipeline.keys.push(key.clone());
        if pipeline.requests.len() >= PIPELINE_LEN { Box::pin(self.send(server)).await } else { Ok(()) }
    }

    async fn send(&mut self, server: usize) -> Result<(), Error> {
        let Pipeline { requests, keys } = std::mem::take(&mut self.pipelines[server]);
        let source = &mut self.sources.all[server];
        // The commands must not run twice. So this one finds out whether Redis has closed an idle connection.
        source.retry(async |source| source.redis.reply_to(&[b"PING"]).await).await?;
        let check_all = async |replies: &mut Replies<'_>| {
            for key in &keys {
                if let Some(reason) = error_in(&replies.whole().await?) {
                    return Err(replies
                        .peer
                        .failed(&format!("cannot write the key {}: {reason}", key_text(key))));
                }
            }
            Ok(())
        };
        match source.redis.send(&requests, check_all).await {
            Err(Error::Redis(reason)) => Err(Error::Redis(format!(
                "{}. It now has a part of the keys: export again with --yes",
                reason.trim_end_matches('.')
            ))),
            sent => sent,
        }
    }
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
