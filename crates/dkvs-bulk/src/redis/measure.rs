//! Finds the type and the length of Redis keys, without downloading long ones. A *length* is always a size in bytes, as
//! DKVS would encode the value. A key *fits* if the destination accepts its type and length, and Redis has the memory
//! to send it.
//!
//! Redis reports the length of a string. For a collection it reports only the number of elements and their memory in
//! Redis, which may be far more or less than their length. That is enough to decide whether most collections fit. The
//! others are *probed*: read piece by piece, until they end or prove too long.

use std::collections::{HashMap, VecDeque};

use dkvs::Bytes;
use dkvs::register::{COLLECTION_LEN_MAX, Kind, VALUE_LEN_MAX};
use dkvs_core::register::ELEMENT_LEN_MAX;
use dkvs_resp::Reply;

use super::budget::Budget;
use super::connection::Redis;
use super::left_out::NO_MEMORY;
use super::limits::{Keyspace, long_element};
use super::pieces::{FRAMING_LEN, Pieces, Walk};
use super::replies::Replies;
use super::source::Source;
use super::types::RedisType;
use crate::error::Error;
use crate::terminal::one_line;

/// The fewest bytes that an element adds to the encoding of a collection.
const ELEMENT_LEN_MIN: usize = 4;

/// `MEMORY USAGE` sums all elements of a collection up to this count. For a larger collection it takes a sample.
const SUMMED_ELEMENTS_MAX: usize = 1 << 18;

/// A collection that uses less memory than this in Redis fits, and needs no probe. Redis packs a small number into two
/// bytes, so our encoding can be several times larger. The divisor is a safe bound on that growth.
const FITTING_MEMORY_MAX: usize = VALUE_LEN_MAX / 16;

/// Like [`FITTING_MEMORY_MAX`], but for a list that Redis may have compressed. Compression may shrink it to about a
/// ninetieth, so the divisor is larger.
const FITTING_LIST_MEMORY_MAX: usize = VALUE_LEN_MAX / 128;

/// A collection is too long, and needs no probe, if its memory in Redis exceeds the length limit by this factor. The
/// memory for bookkeeping is not counted.
const TOO_LONG_MEMORY_FACTOR: usize = 4;

/// An upper bound on the memory that Redis needs to keep track of one element.
const BOOKKEEPING_MAX: usize = 256;

/// The bytes that a *pending entry* adds to a stream, if its consumer's name has 16 bytes. A pending entry is one that
/// a consumer has received and not acknowledged.
const PENDING_LEN: usize = 88;

/// The bytes that a pending entry adds to a reply, which lists it for its consumer group and for its consumer.
const PENDING_REPLY_LEN: usize = 192;

/// The assumed length of an element, if Redis does not report the memory of its collection.
const ELEMENT_LEN_GUESSED: usize = 4 << 10;

/// The longest key that is sent in a command. A longer one might exceed `proto-max-bulk-len` or
/// `client-query-buffer-limit`.
const NAME_LEN_ASKED_MAX: usize = 512 << 10;

/// The most collections that are probed in one pipeline.
const PROBES_MAX: usize = 16;

/// A key that existed when it was measured.
#[derive(Default)]
pub(super) struct Measured {
    pub(super) key: Bytes,
    /// The key's type, as Redis names it.
    pub(super) type_name: String,
    /// The length in bytes: exact for a string, an estimate for other types, and 0 for a type that the keyspace does
    /// not accept.
    pub(super) len: usize,
    /// The length of the longest element if the collection was probed, and otherwise an estimate.
    element_len: usize,
    elements: usize,
    /// The number of a stream's pending entries, in all consumer groups.
    pending: usize,
    pub(super) has_groups: bool,
    is_too_long: bool,
    has_long_element: bool,
    /// Whether Redis has too little free memory to send the collection, whether whole or in pieces.
    lacks_memory: bool,
    /// Whether it is a collection that merges, and that the front end of DKVS refuses to read.
    is_refused: bool,
}

/// A collection that is read piece by piece. An element that a scan returns twice counts twice.
struct Probe<'a> {
    found: &'a mut Measured,
    pieces: Pieces,
}

impl Measured {
    /// The key's type. `None` for a type that a Redis module has added.
    pub(super) fn kind(&self) -> Option<Kind> {
        Kind::named(&self.type_name)
    }

    /// Returns the key's type if it fits. Otherwise returns the reason why not, which completes "3 keys, …".
    pub(super) fn fit(&self, into: Keyspace) -> Result<Kind, String> {
        if let Some(reason) = into.misfit_of_name(&self.key) {
            return Err(reason);
        }
        let Some(kind) = self.kind().filter(|kind| into.takes(*kind)) else {
            let cure = if self.kind().is_some() { " (quorum keys take only strings)" } else { "" };
            return Err(format!("which have the type {}{cure}", self.type_name));
        };
        let is_too_long =
            if kind == Kind::STRING { self.len > into.value_len_max(kind) } else { self.is_too_long };
        if self.has_long_element {
            Err(long_element())
        } else if is_too_long {
            Err(into.too_long(kind))
        } else if self.lacks_memory {
            Err(NO_MEMORY.into())
        } else if self.is_refused {
            Err("which merge (name them in redis_merge_keys of the source)".into())
        } else {
            Ok(kind)
        }
    }

    /// The approximate length of the replies that fetch the whole key.
    pub(super) fn reply_len(&self) -> usize {
        let framing_len = self.elements.saturating_add(1).saturating_mul(FRAMING_LEN);
        let pending_len = self.pending.saturating_mul(PENDING_REPLY_LEN - PENDING_LEN);
        self.len.saturating_add(framing_len).saturating_add(pending_len)
    }

    /// Begins a piecewise read of the collection, with the element lengths that were measured.
    pub(super) fn pieces(&self, kind: Kind) -> Pieces {
        Pieces::new(self.key.clone(), kind, self.len / self.elements.max(1), self.element_len)
    }

    /// The `COUNT` that fetches all pending entries of a stream, with a margin in case their number has grown.
    pub(super) fn pending_asked(&self) -> usize {
        self.pending.saturating_add(self.pending / 8 + 1)
    }

    /// The approximate length of the longest reply, if the key is read in the shortest possible pieces.
    pub(super) fn piece_len(&self) -> usize {
        // A stream's pending entries cannot be fetched in pieces. `XINFO STREAM FULL COUNT n` returns up to n of them,
        // but also up to n ordinary entries.
        let elements = self.pending_asked().min(self.elements);
        elements
            .saturating_mul(self.element_len)
            .saturating_add(self.pending.saturating_mul(PENDING_REPLY_LEN))
    }

    /// Whether the key is known not to fit, so that further measuring is useless.
    fn is_ruled_out(&self) -> bool {
        self.is_too_long || self.has_long_element || self.lacks_memory
    }

    fn check_memory(&mut self, budget: Budget) {
        self.lacks_memory = self.reply_len().min(self.piece_len()) > budget.reply_len_max;
    }
}

/// Measures the keys that still exist. Collections are measured only if the keyspace accepts them.
pub(super) async fn measure(source: &Source, keys: &[Bytes], into: Keyspace) -> Result<Vec<Measured>, Error> {
    let redis = &source.redis;
    let mut measured = types(redis, keys).await?;
    let is_wanted = |found: &&mut Measured| {
        found.key.len() <= NAME_LEN_ASKED_MAX && (into.is_registers() || found.kind() == Some(Kind::STRING))
    };
    let mut others = Vec::new();
    let wanted: Vec<_> = measured.iter_mut().filter(is_wanted).collect();
    let counts = counts(redis, &wanted).await?;
    for (found, count) in wanted.into_iter().zip(counts) {
        match count {
            None => found.is_refused = true,
            Some(len) if found.kind() == Some(Kind::STRING) => found.len = len,
            Some(elements) => {
                found.elements = elements;
                others.push(found);
            }
        }
    }
    let unsure = estimate_from_memory(source, others).await?;
    probe_all(source, unsure).await?;
    if into.is_registers() {
        add_pending(source, &mut measured).await?;
    }
    Ok(measured)
}

async fn types(redis: &Redis, keys: &[Bytes]) -> Result<Vec<Measured>, Error> {
    let (asked, unasked): (Vec<_>, Vec<_>) = keys.iter().partition(|key| key.len() <= NAME_LEN_ASKED_MAX);
    let commands: Vec<_> = asked.iter().map(|key| vec![&b"TYPE"[..], key]).collect();
    let replies = redis.ask_all(&commands).await?;
    let found = |key: &Bytes, name: &str| Measured {
        key: key.clone(),
        type_name: one_line(name),
        ..Measured::default()
    };
    let mut measured = Vec::from_iter(unasked.into_iter().map(|key| found(key, "unknown")));
    for (key, reply) in asked.into_iter().zip(replies) {
        let Reply::Status(name) = reply else { return Err(redis.peer.unreadable(key, &[reply])) };
        if name != "none" {
            measured.push(found(key, &name));
        }
    }
    Ok(measured)
}

/// Returns the length of each string and the element count of each collection, and 0 for other types. `None` if the
/// source is DKVS, and its quorum keys refuse the command.
async fn counts(redis: &Redis, keys: &[&mut Measured]) -> Result<Vec<Option<usize>>, Error> {
    let command = |found: &Measured| Some(RedisType::of(found.kind()?)?.count.as_bytes());
    let commands: Vec<_> = keys.iter().filter_map(|found| Some(vec![command(found)?, &found.key])).collect();
    let mut replies = redis.ask_all(&commands).await?.into_iter();
    let count = |found: &&mut Measured| match command(found).and_then(|_| replies.next()) {
        Some(Reply::Error(error)) if error.contains("does not work on quorum keys") => Ok(None),
        Some(reply) => Ok(Some(redis.peer.of_key(&found.key, reply)?.unwrap_or(0))),
        None => Ok(Some(0)),
    };
    keys.iter().map(count).collect()
}

/// Estimates the lengths of collections from `MEMORY USAGE`. Returns probes for those where the estimate cannot decide
/// whether they fit.
async fn estimate_from_memory<'a>(
    source: &Source,
    keys: Vec<&'a mut Measured>,
) -> Result<Vec<Probe<'a>>, Error> {
    // `SAMPLES 0` sums all elements, whereas a sample could miss one giant element. But summing blocks Redis, so the
    // largest collections are sampled.
    let samples = |found: &Measured| {
        if found.kind().is_some() && found.elements <= SUMMED_ELEMENTS_MAX { b"0" } else { b"5" }
    };
    let commands =
        keys.iter().map(|found| vec![&b"MEMORY"[..], b"USAGE", &found.key, b"SAMPLES", samples(found)]);
    let replies = source.redis.ask_all(&commands.collect::<Vec<_>>()).await?;
    let budget = source.budget().await?;
    let short_list = match source.settings.get("list-compress-depth") {
        Some("0") | None => FITTING_LIST_MEMORY_MAX,
        // Lists are compressed, so their memory says too little about their length. Each one is probed.
        Some(_) => 0,
    };
    let mut unsure = Vec::new();
    for (found, reply) in keys.into_iter().zip(replies) {
        let count = found.elements;
        // Some providers do not allow `MEMORY`.
        let memory = if let Reply::Integer(memory) = reply { usize::try_from(memory).ok() } else { None };
        found.len = memory.unwrap_or(0);
        found.element_len = memory.map_or(ELEMENT_LEN_GUESSED, |memory| memory / count.max(1));
        let Some(kind) = found.kind() else { continue };
        let short = match kind {
            Kind::LIST => short_list,
            // A stream is always probed: Redis stores the field names of its entries once, and a reply repeats them.
            Kind::STREAM => 0,
            _ => FITTING_MEMORY_MAX,
        };
        found.is_too_long = count > COLLECTION_LEN_MAX / ELEMENT_LEN_MIN;
        // The memory of a stream is no sign of its length: Redis reports about 1 kB for each pending entry.
        if kind != Kind::STREAM {
            found.is_too_long |=
                found.len > TOO_LONG_MEMORY_FACTOR * COLLECTION_LEN_MAX + count * BOOKKEEPING_MAX;
            found.has_long_element =
                found.len > count.max(1).saturating_mul(TOO_LONG_MEMORY_FACTOR * ELEMENT_LEN_MAX);
            found.check_memory(budget);
        }
        if !found.is_ruled_out() && memory.is_none_or(|memory| memory > short) {
            let mut pieces = Pieces::new(found.key.clone(), kind, found.element_len, 0);
            // The memory bounds the elements' bytes only if it is a full sum, and the type is stored at about its real
            // length.
            let is_memory_a_bound = count <= SUMMED_ELEMENTS_MAX && short > 0;
            pieces.unseen_len_max = memory.filter(|_| is_memory_a_bound).unwrap_or(usize::MAX);
            unsure.push(Probe { found, pieces });
        }
    }
    Ok(unsure)
}

/// Reads collections piece by piece, until each ends or is too long.
async fn probe_all(source: &Source, probes: Vec<Probe<'_>>) -> Result<(), Error> {
    let mut waiting = VecDeque::from(probes);
    while !waiting.is_empty() {
        let budget = source.budget().await?;
        let planned = waiting.iter_mut().take(PROBES_MAX).map(|probe| probe.pieces.plan(budget));
        let count = budget.fitting(planned).max(1);
        let probes = Vec::from_iter(waiting.drain(..count));
        let commands = Vec::from_iter(probes.iter().map(|probe| probe.pieces.command()));
        let read_pieces = async |replies: &mut Replies<'_>| {
            for mut probe in probes {
                probe.pieces.read(replies, &mut |_| Ok(())).await?;
                if probe.needs_more(budget) {
                    waiting.push_front(probe);
                }
            }
            Ok(())
        };
        source.redis.exchange(&commands, read_pieces).await?;
    }
    Ok(())
}

/// Adds the pending entries of each stream to its length.
async fn add_pending(source: &Source, measured: &mut [Measured]) -> Result<(), Error> {
    let redis = &source.redis;
    let budget = source.budget().await?;
    let streams: Vec<_> = measured.iter_mut().filter(|found| found.kind() == Some(Kind::STREAM)).collect();
    let commands: Vec<_> = streams.iter().map(|found| vec![&b"XINFO"[..], b"GROUPS", &found.key]).collect();
    let replies = redis.ask_all(&commands).await?;
    for (found, reply) in streams.into_iter().zip(replies) {
        // If the key has changed or may not be read, the later read of its value reports that.
        let groups: Vec<HashMap<String, Reply>> = redis.peer.parse(reply).unwrap_or_default();
        found.has_groups = !groups.is_empty();
        for count in groups.into_iter().filter_map(|mut group| group.remove("pending")) {
            found.pending = found.pending.saturating_add(redis.peer.parse(count)?);
        }
        found.len = found.len.saturating_add(PENDING_LEN.saturating_mul(found.pending));
        found.check_memory(budget);
        found.is_too_long |= found.len > COLLECTION_LEN_MAX;
    }
    Ok(())
}

impl Probe<'_> {
    /// Records what the pieces so far have shown, and returns whether another one is needed.
    fn needs_more(&mut self, budget: Budget) -> bool {
        let Self { found, pieces } = self;
        // The later read of the value reports that the type has changed.
        if pieces.state == Walk::Replaced {
            return false;
        }
        let len = pieces.len.saturating_add(ELEMENT_LEN_MIN);
        found.len = if pieces.state == Walk::Ended { len } else { found.len.max(len) };
        found.element_len = pieces.longest_len;
        found.has_long_element = pieces.has_long_element;
        found.is_too_long = len > COLLECTION_LEN_MAX;
        found.check_memory(budget);
        pieces.state == Walk::Unfinished && !found.is_ruled_out()
    }
}
