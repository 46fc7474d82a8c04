//! Finds the type and the length of keys, without downloading long ones.
//!
//! Redis tells the length of a string. Of a collection it tells only the number of elements and their memory, which
//! may be far more or less than their length. That settles most collections. The others are read piece by piece, until
//! they end or have become too long.

use std::collections::HashMap;

use dkvs::Bytes;
use dkvs::register::{Kind, VALUE_LEN_MAX};
use dkvs_commands::{Element, EntryId, StreamElement};
use redis::Value as Reply;

use super::connection::Redis;
use super::left_out::{LONG_ELEMENT, NO_STREAMS};
use super::replies::Replies;
use super::stream::read_entry;
use crate::bulk::replace::Keyspace;
use crate::failure::Failure;
use crate::printable::one_line;

/// The least that an element adds to the encoding of a collection.
const ELEMENT_LEN_MIN: usize = 4;

/// The memory of a collection with more elements is only sampled.
const SUMMED_MAX: usize = 1 << 18;

/// A collection with less memory fits, although Redis packs small numbers into two bytes.
const SHORT_MEMORY: usize = VALUE_LEN_MAX / 16;

/// The same for a list, which Redis may compress to about a ninetieth.
const SHORT_LIST_MEMORY: usize = VALUE_LEN_MAX / 128;

/// A collection is too long if its memory, besides that for bookkeeping, is this many times the limit.
const LONG_MEMORY: usize = 4;

/// More than Redis needs to keep track of an element.
const BOOKKEEPING_MAX: usize = 256;

/// What a pending entry adds to a stream, if its consumer's name has 16 bytes.
const PENDING_LEN: usize = 88;

/// Elements in the first piece of a collection. The number doubles with each piece.
const PIECE_FIRST: usize = 8;

/// The maximum of elements in a piece.
const PIECE_MAX: usize = 1_024;

/// The maximum of collections that are read piece by piece at a time.
const PROBES_MAX: usize = 16;

/// A key that existed when it was measured.
pub(super) struct Measured {
    pub(super) key: Bytes,
    /// Its type, as Redis names it.
    pub(super) type_name: String,
    /// The length of a string. Of other types it is an estimate, or 0 if the keyspace does not take them.
    pub(super) len: usize,
    is_too_long: bool,
    has_long_element: bool,
}

/// A collection that is read piece by piece. An element that a scan returns twice counts twice.
struct Probe<'a> {
    found: &'a mut Measured,
    kind: Kind,
    cursor: usize,
    /// The cursor of a stream.
    next_id: EntryId,
    /// About how many elements the next piece has.
    count: usize,
    len: usize,
}

impl Measured {
    /// `None` for the types of modules.
    pub(super) fn kind(&self) -> Option<Kind> {
        Kind::named(&self.type_name)
    }

    /// The type of a key that fits. Otherwise the reason why not, as the end of "3 keys, …".
    pub(super) fn fit(&self, into: Keyspace) -> Result<Kind, String> {
        let Some(kind) = self.kind().filter(|kind| into.takes(*kind)) else {
            return Err(format!("which have the type {}", self.type_name));
        };
        if kind == Kind::STREAM && matches!(into, Keyspace::Registers { has_streams: false, .. }) {
            return Err(NO_STREAMS.into());
        }
        let is_too_long =
            if kind == Kind::STRING { self.len > into.value_len_max(kind) } else { self.is_too_long };
        match into.misfit_of_name(&self.key) {
            Some(reason) => Err(reason),
            None if self.has_long_element => Err(LONG_ELEMENT.into()),
            None if is_too_long => Err(into.too_long(kind)),
            None => Ok(kind),
        }
    }
}

/// Measures the keys that still exist. Collections are measured only if the keyspace takes them.
pub(super) async fn measure(
    redis: &Redis,
    keys: Vec<Bytes>,
    into: Keyspace,
) -> Result<Vec<Measured>, Failure> {
    let mut measured = types(redis, keys).await?;
    let is_wanted = |found: &&mut Measured| into.is_registers() || found.kind() == Some(Kind::STRING);
    let mut others = Vec::new();
    let wanted: Vec<_> = measured.iter_mut().filter(is_wanted).collect();
    let counts = counts(redis, &wanted).await?;
    for (found, count) in wanted.into_iter().zip(counts) {
        if found.kind() == Some(Kind::STRING) {
            found.len = count;
        } else {
            others.push((found, count));
        }
    }
    let unsure = settle_by_memory(redis, others, into).await?;
    probe_all(redis, unsure, into).await?;
    if into.is_registers() {
        add_pending(redis, &mut measured, into).await?;
    }
    Ok(measured)
}

async fn types(redis: &Redis, keys: Vec<Bytes>) -> Result<Vec<Measured>, Failure> {
    let commands: Vec<_> = keys.iter().map(|key| vec![&b"TYPE"[..], key]).collect();
    let replies = redis.ask_all(&commands).await?;
    let mut measured = Vec::with_capacity(keys.len());
    for (key, reply) in keys.into_iter().zip(replies) {
        let Reply::SimpleString(name) = reply else { return Err(redis.peer.unreadable(&key, &[reply])) };
        if name != "none" {
            measured.push(Measured {
                key,
                type_name: one_line(&name),
                len: 0,
                is_too_long: false,
                has_long_element: false,
            });
        }
    }
    Ok(measured)
}

/// The bytes of each string, and the elements of each collection. It is 0 for other types.
async fn counts(redis: &Redis, keys: &[&mut Measured]) -> Result<Vec<usize>, Failure> {
    let command = |found: &Measured| -> Option<&[u8]> {
        match found.kind()? {
            Kind::STRING => Some(b"STRLEN"),
            Kind::HASH => Some(b"HLEN"),
            Kind::LIST => Some(b"LLEN"),
            Kind::SET => Some(b"SCARD"),
            Kind::SORTED_SET => Some(b"ZCARD"),
            Kind::STREAM => Some(b"XLEN"),
            _ => None,
        }
    };
    let commands: Vec<_> = keys.iter().filter_map(|found| Some(vec![command(found)?, &found.key])).collect();
    let mut replies = redis.ask_all(&commands).await?.into_iter();
    let count = |found: &&mut Measured| match command(found).and_then(|_| replies.next()) {
        Some(reply) => Ok(redis.peer.of_key(&found.key, reply)?.unwrap_or(0)),
        None => Ok(0),
    };
    keys.iter().map(count).collect()
}

/// Takes keys with their numbers of elements. Returns the collections whose memory does not tell whether they fit.
async fn settle_by_memory<'a>(
    redis: &Redis,
    keys: Vec<(&'a mut Measured, usize)>,
    into: Keyspace,
) -> Result<Vec<(&'a mut Measured, Kind)>, Failure> {
    // A sample could miss the one giant element. But Redis blocks while it adds up all elements.
    let samples =
        |found: &Measured, count| if found.kind().is_some() && count <= SUMMED_MAX { b"0" } else { b"5" };
    let commands = keys
        .iter()
        .map(|(found, count)| vec![&b"MEMORY"[..], b"USAGE", &found.key, b"SAMPLES", samples(found, *count)]);
    let replies = redis.ask_all(&commands.collect::<Vec<_>>()).await?;
    let mut unsure = Vec::new();
    for ((found, count), reply) in keys.into_iter().zip(replies) {
        // Some providers do not allow `MEMORY`.
        let memory = if let Reply::Int(memory) = reply { usize::try_from(memory).ok() } else { None };
        found.len = memory.unwrap_or(0);
        let Some(kind) = found.kind() else { continue };
        let short = if kind == Kind::LIST { SHORT_LIST_MEMORY } else { SHORT_MEMORY };
        let len_max = into.value_len_max(kind);
        found.is_too_long = count > len_max / ELEMENT_LEN_MIN;
        // The memory of a stream is no sign of its length: Redis reports about 1 kB for each pending entry.
        if kind != Kind::STREAM {
            found.is_too_long |= found.len > LONG_MEMORY * len_max + count * BOOKKEEPING_MAX;
            found.has_long_element = found.len > count.max(1).saturating_mul(LONG_MEMORY * VALUE_LEN_MAX);
        }
        if !found.is_too_long && !found.has_long_element && memory.is_none_or(|memory| memory > short) {
            unsure.push((found, kind));
        }
    }
    Ok(unsure)
}

/// Reads collections piece by piece, until each ends or is too long.
async fn probe_all(redis: &Redis, keys: Vec<(&mut Measured, Kind)>, into: Keyspace) -> Result<(), Failure> {
    let begin = |(found, kind)| Probe {
        found,
        kind,
        cursor: 0,
        next_id: EntryId::default(),
        count: PIECE_FIRST,
        len: ELEMENT_LEN_MIN,
    };
    let mut waiting = keys.into_iter().map(begin);
    let mut probes = Vec::new();
    loop {
        probes.extend(waiting.by_ref().take(PROBES_MAX - probes.len()));
        if probes.is_empty() {
            return Ok(());
        }
        let commands: Vec<_> = probes.iter().map(Probe::command).collect();
        let commands: Vec<Vec<_>> =
            commands.iter().map(|words| words.iter().map(|word| &word[..]).collect()).collect();
        let read_pieces = async |replies: &mut Replies<'_>| {
            for mut probe in std::mem::take(&mut probes) {
                if probe.read_piece(redis, replies, into).await? {
                    probes.push(probe);
                }
            }
            Ok(())
        };
        redis.exchange(&commands, read_pieces).await?;
    }
}

/// Adds the pending entries of each stream to its length.
async fn add_pending(redis: &Redis, measured: &mut [Measured], into: Keyspace) -> Result<(), Failure> {
    let streams: Vec<_> = measured.iter_mut().filter(|found| found.kind() == Some(Kind::STREAM)).collect();
    let commands: Vec<_> = streams.iter().map(|found| vec![&b"XINFO"[..], b"GROUPS", &found.key]).collect();
    let replies = redis.ask_all(&commands).await?;
    for (found, reply) in streams.into_iter().zip(replies) {
        // If the key has changed or may not be read, the read of its value will tell.
        let groups: Vec<HashMap<String, Reply>> = redis.peer.parse(reply).unwrap_or_default();
        for count in groups.into_iter().filter_map(|mut group| group.remove("pending")) {
            found.len = found.len.saturating_add(PENDING_LEN.saturating_mul(redis.peer.parse(count)?));
        }
        found.is_too_long |= found.len > into.value_len_max(Kind::STREAM);
    }
    Ok(())
}

impl Probe<'_> {
    /// The command for the next piece.
    fn command(&self) -> Vec<Bytes> {
        let key = self.found.key.clone();
        let number = |number: usize| Bytes::from(number.to_string());
        let scan = match self.kind {
            Kind::HASH => "HSCAN",
            Kind::SET => "SSCAN",
            Kind::SORTED_SET => "ZSCAN",
            Kind::STREAM => {
                let first = String::from(self.next_id).into();
                return vec!["XRANGE".into(), key, first, "+".into(), "COUNT".into(), number(self.count)];
            }
            _ => {
                return vec!["LRANGE".into(), key, number(self.cursor), number(self.cursor + self.count - 1)];
            }
        };
        vec![scan.into(), key, number(self.cursor), "COUNT".into(), number(self.count)]
    }

    /// Returns whether another piece is needed.
    async fn read_piece(
        &mut self,
        redis: &Redis,
        replies: &mut Replies<'_>,
        into: Keyspace,
    ) -> Result<bool, Failure> {
        let found = &mut *self.found;
        let (next, words) = match (self.kind, replies.array_of(&found.key).await?) {
            // Its type has changed, and the read of its value will tell.
            (_, None) => return Ok(false),
            (Kind::STREAM, Some(count)) => return self.read_entries(replies, count, into).await,
            (Kind::LIST, Some(words)) => (if words < self.count { 0 } else { self.cursor + words }, words),
            (_, Some(2)) => {
                let next = redis.peer.of_key(&found.key, replies.whole().await?)?;
                next.zip(replies.array_of(&found.key).await?).ok_or_else(|| redis.peer.nonsense())?
            }
            (_, Some(_)) => return Err(redis.peer.nonsense()),
        };
        let add = |element: Element<'_>| {
            self.len += element.flat_len(self.kind);
            Ok(())
        };
        let skipped_len = replies.elements(self.kind, words, add).await?;
        self.len += skipped_len;
        found.has_long_element = skipped_len > 0;
        found.is_too_long = self.len > into.value_len_max(self.kind);
        if next == 0 || found.is_too_long || found.has_long_element {
            found.len = if next == 0 { self.len } else { found.len.max(self.len) };
            return Ok(false);
        }
        self.cursor = next;
        self.count = PIECE_MAX.min(2 * self.count);
        Ok(true)
    }

    /// Like [`read_piece`](Self::read_piece), for so many entries of a stream.
    async fn read_entries(
        &mut self,
        replies: &mut Replies<'_>,
        count: usize,
        into: Keyspace,
    ) -> Result<bool, Failure> {
        let found = &mut *self.found;
        let mut next_id = None;
        for _ in 0..count {
            let entry = read_entry(replies).await?;
            self.len = self.len.saturating_add(entry.len).saturating_add(StreamElement::ENTRY_OVERHEAD);
            found.has_long_element |= entry.is_too_long();
            next_id = entry.id.successor();
        }
        found.is_too_long = self.len > into.value_len_max(self.kind);
        found.len = self.len;
        let goes_on = count >= self.count && !found.is_too_long && !found.has_long_element;
        let Some(next_id) = next_id.filter(|_| goes_on) else { return Ok(false) };
        self.next_id = next_id;
        self.count = PIECE_MAX.min(2 * self.count);
        Ok(true)
    }
}
