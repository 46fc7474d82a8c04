//! Reads a stream from the reply to `XINFO STREAM … FULL`, as it arrives.
//!
//! Only that reply is a consistent snapshot of the entries, the consumer groups and their pending (unacknowledged)
//! entries. Its maps have gained fields with the releases of Redis. So unknown fields are skipped, and those that an
//! older release lacks get a default.

use dkvs::register::{COLLECTION_LEN_MAX, Kind, VALUE_LEN_MAX};
use dkvs_commands::{EntryId, ReadableBuf, StreamElement};
use dkvs_core::register::ELEMENT_LEN_MAX;

use super::from_reply::FromReply;
use super::left_out::{HIDDEN_GROUPS, LONG_NAME};
use super::limits::{Keyspace, long_element};
use super::outcome::Outcome;
use super::peer::error_in;
use super::replies::{Replies, ReplyStart};
use crate::error::{Error, InputError};
use crate::large::{Keep, StreamCollector};

/// An entry in a reply.
pub(super) struct ReceivedEntry {
    pub(super) id: EntryId,
    /// The size of its fields and values, measured as for the limit of an entry.
    pub(super) len: usize,
    /// The fields and values. Those beyond the limit are dropped.
    fields: Vec<(ReadableBuf, ReadableBuf)>,
}

/// Collects a stream from one `XINFO` reply. For a long stream, the entries are pushed first, from several `XRANGE`
/// replies.
pub(super) struct StreamReader {
    collector: StreamCollector,
    entries: u64,
    /// Whether the entries were pushed before the `XINFO` reply. That command then has a `COUNT`, which limits each
    /// list in its reply.
    has_entries: bool,
    /// Whether `XINFO GROUPS` has listed groups, and the reply has had no place for them so far.
    lacks_groups: bool,
    /// Whether the result is inconsistent: `COUNT` has cut off pending entries, or the number of entries differs from
    /// the `length` in the reply.
    is_torn: bool,
    /// Why the stream is left out. The rest of its reply is still read, because other replies follow.
    misfit: Option<String>,
}

/// Reads the reply to `XINFO STREAM … FULL COUNT 0`, which asks for everything. The value has no expiry yet.
pub(super) async fn read_stream(
    replies: &mut Replies<'_>,
    key: &[u8],
    has_groups: bool,
) -> Result<Outcome, Error> {
    StreamReader::new(has_groups).read_reply(replies, key).await
}

/// Reads an id, and the list of its fields and values.
pub(super) async fn read_entry(replies: &mut Replies<'_>) -> Result<ReceivedEntry, Error> {
    begin_tuple(replies, 2).await?;
    let mut entry = ReceivedEntry { id: read_id(replies).await?, len: 0, fields: Vec::new() };
    for _ in 0..begin_map(replies).await? {
        let mut field = Vec::new();
        let mut value = Vec::new();
        let len = replies.word(&mut field).await? + replies.word(&mut value).await?;
        entry.len += len + 2 * StreamElement::WORD_OVERHEAD;
        if entry.len <= ELEMENT_LEN_MAX {
            entry.fields.push((ReadableBuf(field), ReadableBuf(value)));
        }
    }
    Ok(entry)
}

impl StreamReader {
    pub(super) fn new(has_groups: bool) -> Self {
        let collector = StreamCollector::new(Keep::Elements);
        Self {
            collector,
            entries: 0,
            has_entries: false,
            lacks_groups: has_groups,
            is_torn: false,
            misfit: None,
        }
    }

    pub(super) fn push_entry(&mut self, entry: ReceivedEntry) -> Result<(), Error> {
        self.entries += 1;
        if entry.len > ELEMENT_LEN_MAX {
            self.misfit = Some(long_element());
        }
        self.push(&StreamElement::Entry { id: entry.id, fields: entry.fields })
    }

    /// Reads the groups and counters from an `XINFO` reply, after all entries were pushed.
    pub(super) async fn read_rest(mut self, replies: &mut Replies<'_>, key: &[u8]) -> Result<Outcome, Error> {
        self.has_entries = true;
        self.read_reply(replies, key).await
    }

    async fn read_reply(mut self, replies: &mut Replies<'_>, key: &[u8]) -> Result<Outcome, Error> {
        let words = match replies.start().await? {
            ReplyStart::Array(words) if words.is_multiple_of(2) => words,
            ReplyStart::Array(_) | ReplyStart::Bulk(_) => return Err(replies.peer.bad_reply()),
            ReplyStart::Whole(reply) => {
                return match error_in(&reply) {
                    Some(reason) if reason == "ERR no such key" => Ok(Outcome::Gone),
                    Some(reason) if reason.starts_with("WRONGTYPE") => Ok(Outcome::Torn),
                    Some(_) | None => Err(replies.peer.unreadable(key, &[reply])),
                };
            }
        };
        self.stream(replies, words / 2).await?;
        match self.misfit {
            Some(reason) => Ok(Outcome::Misfit(reason)),
            None if self.lacks_groups => Ok(Outcome::Misfit(HIDDEN_GROUPS.into())),
            None if self.is_torn && self.has_entries => Ok(Outcome::Torn),
            // One reply can be inconsistent only if this server does not treat `COUNT 0` as all entries. Failing is
            // better than losing some.
            None if self.is_torn => Err(replies.peer.bad_reply()),
            None => match self.collector.finish() {
                Ok(value) => Ok(Outcome::Value(value, None)),
                Err(error) => misfit_of(error).map(Outcome::Misfit),
            },
        }
    }

    async fn stream(&mut self, replies: &mut Replies<'_>, fields: usize) -> Result<(), Error> {
        let mut length = None;
        let mut last_id = None;
        let mut max_deleted_id = EntryId::default();
        let mut added = None;
        for _ in 0..fields {
            match read::<String>(replies).await?.as_str() {
                "length" => length = Some(read::<u64>(replies).await?),
                "last-generated-id" => last_id = Some(read_id(replies).await?),
                "max-deleted-entry-id" => max_deleted_id = read_id(replies).await?,
                "entries-added" => added = read_if_set(replies).await?,
                "entries" if !self.has_entries => {
                    for _ in 0..begin_array(replies).await? {
                        self.push_entry(read_entry(replies).await?)?;
                    }
                }
                "groups" => {
                    self.lacks_groups = false;
                    for _ in 0..begin_array(replies).await? {
                        self.group(replies).await?;
                    }
                }
                _ => skip(replies).await?,
            }
        }
        let length = required(replies, length)?;
        self.is_torn |= length != self.entries;
        let last_id = required(replies, last_id)?;
        self.push(&StreamElement::Counters {
            last_id,
            max_deleted_id,
            entries_added: added.unwrap_or(length),
        })
    }

    /// Reads a consumer group. The reply has the group's own fields first, then its pending entries, and then its
    /// consumers.
    async fn group(&mut self, replies: &mut Replies<'_>) -> Result<(), Error> {
        let mut name = None;
        let mut last_delivered_id = None;
        let mut entries_read = None;
        let mut pending_count = None;
        let mut has_begun = false;
        let mut needs_nameless = false;
        for _ in 0..begin_map(replies).await? {
            match read::<String>(replies).await?.as_str() {
                "name" => name = Some(self.name(replies).await?),
                "last-delivered-id" => last_delivered_id = Some(read_id(replies).await?),
                "entries-read" => entries_read = read_if_set(replies).await?,
                "pel-count" => pending_count = Some(read::<usize>(replies).await?),
                "pending" => {
                    let (name, last_delivered_id) = required(replies, name.take().zip(last_delivered_id))?;
                    self.push(&StreamElement::Group { name, last_delivered_id, entries_read })?;
                    has_begun = true;
                    let count = begin_array(replies).await?;
                    self.is_torn |= pending_count.is_some_and(|all| all != count);
                    for _ in 0..count {
                        needs_nameless |= self.pending(replies).await?;
                    }
                }
                // The group is pushed with its pending entries. Consumers that come before those make the reply
                // invalid.
                "consumers" if !has_begun => break,
                "consumers" => {
                    for _ in 0..begin_array(replies).await? {
                        needs_nameless &= !self.consumer(replies).await?;
                    }
                }
                _ => skip(replies).await?,
            }
        }
        // A pending entry that `XNACK` has released has no consumer. Here it goes to one with the empty name.
        if needs_nameless {
            self.push(&StreamElement::Consumer { name: ReadableBuf(Vec::new()), seen: 0, active: None })?;
        }
        if has_begun { Ok(()) } else { Err(replies.peer.bad_reply()) }
    }

    /// Reads a pending entry, and returns whether its consumer has the empty name.
    async fn pending(&mut self, replies: &mut Replies<'_>) -> Result<bool, Error> {
        begin_tuple(replies, 4).await?;
        let id = read_id(replies).await?;
        let consumer = self.name(replies).await?;
        let delivered = read(replies).await?;
        let deliveries = read(replies).await?;
        let is_nameless = consumer.0.is_empty();
        self.push(&StreamElement::Pending { id, consumer, delivered, deliveries }).map(|()| is_nameless)
    }

    /// Reads a consumer, and returns whether it has the empty name.
    async fn consumer(&mut self, replies: &mut Replies<'_>) -> Result<bool, Error> {
        let mut name = None;
        let mut seen = None;
        let mut active = None;
        for _ in 0..begin_map(replies).await? {
            match read::<String>(replies).await?.as_str() {
                "name" => name = Some(self.name(replies).await?),
                "seen-time" => seen = Some(read(replies).await?),
                "active-time" => active = Some(read_if_set(replies).await?),
                // The consumer's pending entries repeat those of the group.
                _ => skip(replies).await?,
            }
        }
        let (name, seen) = required(replies, name.zip(seen))?;
        let is_nameless = name.0.is_empty();
        // Before Redis 7.2, a consumer has only one time.
        let active = active.unwrap_or(Some(seen));
        self.push(&StreamElement::Consumer { name, seen, active }).map(|()| is_nameless)
    }

    async fn name(&mut self, replies: &mut Replies<'_>) -> Result<ReadableBuf, Error> {
        let mut name = Vec::new();
        if replies.word(&mut name).await? > VALUE_LEN_MAX {
            self.misfit = Some(LONG_NAME.into());
        }
        Ok(ReadableBuf(name))
    }

    fn push(&mut self, element: &StreamElement) -> Result<(), Error> {
        if self.misfit.is_some() || self.is_torn {
            return Ok(());
        }
        if let Err(error) = self.collector.push(element) {
            self.misfit = Some(misfit_of(error)?);
        } else if self.collector.flat_len() > COLLECTION_LEN_MAX {
            self.misfit = Some(Keyspace::Registers.too_long(Kind::STREAM));
        }
        Ok(())
    }
}

fn required<T>(replies: &Replies<'_>, field: Option<T>) -> Result<T, Error> {
    field.ok_or_else(|| replies.peer.bad_reply())
}

/// The reason to leave a stream out, unless the error ends the import.
fn misfit_of(error: InputError) -> Result<String, Error> {
    match error {
        InputError::Invalid(reason) => Ok(format!("which are no valid streams ({reason})")),
        InputError::Spool(error) => Err(Error::Spool(error)),
    }
}

async fn read<T: FromReply>(replies: &mut Replies<'_>) -> Result<T, Error> {
    let reply = replies.whole().await?;
    replies.peer.parse(reply)
}

async fn read_id(replies: &mut Replies<'_>) -> Result<EntryId, Error> {
    read::<String>(replies).await?.try_into().map_err(|_| replies.peer.bad_reply())
}

/// Reads a number that may be unknown, for which Redis sends nil or -1.
async fn read_if_set(replies: &mut Replies<'_>) -> Result<Option<u64>, Error> {
    Ok(read::<Option<i64>>(replies).await?.and_then(|number| u64::try_from(number).ok()))
}

/// Discards a reply. Holds only one element of an array in memory at a time.
async fn skip(replies: &mut Replies<'_>) -> Result<(), Error> {
    let start = replies.start().await?;
    let ReplyStart::Array(count) = start else { return replies.rest(start).await.map(drop) };
    for _ in 0..count {
        replies.whole().await?;
    }
    Ok(())
}

async fn begin_array(replies: &mut Replies<'_>) -> Result<usize, Error> {
    let ReplyStart::Array(count) = replies.start().await? else { return Err(replies.peer.bad_reply()) };
    Ok(count)
}

async fn begin_tuple(replies: &mut Replies<'_>, count: usize) -> Result<(), Error> {
    if begin_array(replies).await? == count { Ok(()) } else { Err(replies.peer.bad_reply()) }
}

/// Reads the header of a map, and returns the number of pairs.
async fn begin_map(replies: &mut Replies<'_>) -> Result<usize, Error> {
    let words = begin_array(replies).await?;
    if words.is_multiple_of(2) { Ok(words / 2) } else { Err(replies.peer.bad_reply()) }
}

#[cfg(test)]
mod tests {
    use dkvs_commands::StreamDecoder;
    use serde_json::{Value, json};

    use super::super::peer::Peer;
    use super::*;
    use crate::large::Payload;
    use crate::redis::url::RedisUrl;

    fn encoded(reply: &Value) -> String {
        if let Some(all) = reply.as_array() {
            return format!("*{}\r\n{}", all.len(), all.iter().map(encoded).collect::<String>());
        }
        reply.as_str().map_or(format!(":{reply}\r\n"), |text| format!("${}\r\n{text}\r\n", text.len()))
    }

    async fn content(reply: &str) -> Result<Outcome, Error> {
        let peer = Peer::new(RedisUrl::read("redis://redis.invalid").unwrap());
        read_stream(&mut Replies::new(&peer, &mut reply.as_bytes()), b"k", true).await
    }

    #[tokio::test]
    async fn a_reply_of_redis_6_gets_defaults_and_counts_only_as_a_whole() {
        let consumer = json!(["name", "c", "seen-time", 8, "pending", [["1-0", 7, 2]]]);
        let pending = json!([["1-0", "c", 7, 2]]);
        let group =
            json!(["name", "g", "last-delivered-id", "1-0", "pending", pending, "consumers", [consumer]]);
        let entries = json!([["2-0", ["a", "b"]]]);
        let mut reply =
            json!(["length", 1, "last-generated-id", "3-0", "entries", entries, "groups", [group]]);
        let text = encoded(&reply);
        let Ok(Outcome::Value(Payload::Flat(bytes), _)) = content(&text).await else { panic!("no stream") };
        let expected = json!([
            {"group": {"name": "g", "last_delivered_id": "1-0", "entries_read": null}},
            {"consumer": {"name": "c", "seen": 8, "active": 8}},
            {"pending": {"id": "1-0", "consumer": "c", "delivered": 7, "deliveries": 2}},
            {"entry": {"id": "2-0", "fields": [["a", "b"]]}},
            {"counters": {"last_id": "3-0", "max_deleted_id": "0-0", "entries_added": 1}},
        ]);
        assert_eq!(json!(StreamDecoder::decode_flat(&bytes)), expected);
        for len in 0..text.len() {
            assert!(content(&text[..len]).await.is_err(), "{len}");
        }
        reply[1] = json!(2);
        assert!(content(&encoded(&reply)).await.is_err(), "an entry is missing");
    }

    #[tokio::test]
    async fn a_released_entry_goes_to_a_consumer_without_a_name() {
        let pending = json!([["1-0", "", 0, 2]]);
        let group = json!(["name", "g", "last-delivered-id", "1-0", "pending", pending, "consumers", []]);
        let reply =
            encoded(&json!(["length", 0, "last-generated-id", "3-0", "entries", [], "groups", [group]]));
        let Ok(Outcome::Value(Payload::Flat(bytes), _)) = content(&reply).await else { panic!("no stream") };
        let elements = json!(StreamDecoder::decode_flat(&bytes));
        assert_eq!(elements[1], json!({"consumer": {"name": "", "seen": 0, "active": null}}));
        assert_eq!(elements[2]["pending"]["consumer"], "");
    }

    #[tokio::test]
    async fn a_stream_whose_groups_are_not_in_the_reply_is_left_out() {
        let reply = encoded(&json!(["length", 0, "last-generated-id", "3-0", "entries", []]));
        assert!(matches!(content(&reply).await, Ok(Outcome::Misfit(reason)) if reason == HIDDEN_GROUPS));
    }

    #[tokio::test]
    async fn a_stream_that_was_deleted_or_replaced_does_not_end_the_import() {
        assert!(matches!(content("-ERR no such key\r\n").await, Ok(Outcome::Gone)));
        assert!(matches!(content("-WRONGTYPE no stream\r\n").await, Ok(Outcome::Torn)));
        assert!(content("-NOPERM not allowed\r\n").await.is_err());
    }
}
