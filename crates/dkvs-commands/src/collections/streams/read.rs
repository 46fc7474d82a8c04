//! Parses `XREAD` and `XREADGROUP`, and splits each into one command for each of its streams. The caller runs these
//! commands, and does the waiting for `BLOCK`.

use bytes::Bytes;
use dkvs_proto::wire;
use serde::{Deserialize, Serialize};

use super::command::StreamCommand;
use super::delivery::Delivery;
use super::entries::EntryRange;
use super::id::{IdRange, StreamId};
use crate::collections::command::Operation;
use crate::collections::table::size;
use crate::command::Command;
use crate::error::ParseError;
use crate::reply::Reply;
use crate::words::{integer, is, number};

const GROUP_IN_XREAD: &str = "The GROUP option is only supported by XREADGROUP. You called XREAD instead.";
const NOACK_IN_XREAD: &str = "The NOACK option is only supported by XREADGROUP. You called XREAD instead.";
const NEW_IN_XREAD: &str =
    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
const LAST_IN_XREADGROUP: &str = "The $ ID is meaningless in the context of XREADGROUP: you want to read the history \
    of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an \
    empty result set.";
const UNBALANCED_XREAD: &str =
    "Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.";
const UNBALANCED_XREADGROUP: &str =
    "Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.";

/// A read of several streams. Its methods name a stream by its index among the keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StreamRead {
    /// The streams.
    #[serde(with = "wire::keys")]
    pub keys: Vec<Bytes>,
    /// `None` for `XREAD`.
    #[serde(with = "wire::optional_key")]
    pub group: Option<Bytes>,
    /// How long the read waits for entries. 0 is forever, and `None` not at all.
    pub block_ms: Option<u64>,
    /// The most entries to return from each stream.
    pub count: usize,
    #[serde(with = "wire::bytes")]
    consumer: Bytes,
    /// `NOACK` sets this: entries count as acknowledged when they are delivered, so they never become pending.
    is_acknowledged: bool,
    /// For each stream, the id after which it reads. `None` is `$` or `>`.
    #[serde(with = "wire::list")]
    starts: Vec<Option<StreamId>>,
}

impl StreamRead {
    /// Reads a Redis command from its name, in any case, and all its arguments.
    pub fn parse(name: &[u8], mut words: &[Bytes]) -> Result<Self, ParseError> {
        let has_group = is(name, "XREADGROUP");
        let mut read = Self { count: usize::MAX, ..Self::default() };
        while !matches!(words, [option, _, ..] if is(option, "STREAMS")) {
            words = read.read_option(words, has_group)?;
        }
        let (keys, ids) = words[1..].split_at(words.len() / 2);
        if keys.len() != ids.len() {
            return Err(ParseError::Other(if has_group { UNBALANCED_XREADGROUP } else { UNBALANCED_XREAD }));
        } else if has_group && read.group.is_none() {
            return Err(ParseError::Other("Missing GROUP option for XREADGROUP"));
        }
        // Copies, because a slice would pin the request's buffer for as long as the command waits.
        read.keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        read.starts = ids.iter().map(|id| parse_start(id, has_group)).collect::<Result<_, _>>()?;
        Ok(read)
    }

    /// The command that reads the stream at `index`. For `$`, it only returns the last id, for
    /// [`anchor`](Self::anchor).
    pub fn step(&self, index: usize) -> Result<Command, ParseError> {
        let Self { count, is_acknowledged, .. } = *self;
        let command = match (&self.group, self.starts[index]) {
            (Some(group), again_after) => {
                let consumer = (&self.consumer).into();
                StreamCommand::Deliver(
                    group.into(),
                    Delivery { consumer, again_after, count, is_acknowledged },
                )
            }
            (None, Some(id)) => {
                StreamCommand::Range(EntryRange { ids: IdRange::after(id), count, is_reversed: false })
            }
            (None, None) => StreamCommand::LastId,
        };
        Operation::Stream(command).into_command()
    }

    /// The command that counts the new entries of one stream, and changes nothing. It fails where the stream's
    /// [`step`](Self::step) would.
    pub fn backlog(&self, index: usize) -> Result<Command, ParseError> {
        let command = match &self.group {
            Some(group) => StreamCommand::Backlog(group.into()),
            None => StreamCommand::CountAfter(self.starts[index].unwrap_or(StreamId::MAX)),
        };
        Operation::Stream(command).into_command()
    }

    /// Whether one stream's reply appears in the client's reply. A consumer gets the list of its pending entries even
    /// if that is empty.
    #[must_use]
    pub fn shows(&self, reply: &Reply) -> bool {
        matches!(reply, Reply::Items(..)) && (self.group.is_some() || reply.carried_len() > 0)
    }

    /// Replaces each `$` by the last id in `replies`, so that later tries read what comes after it.
    pub fn anchor(&mut self, replies: &[Reply]) {
        for (start, reply) in self.starts.iter_mut().zip(replies) {
            if let Reply::Bulk(last_id) = reply {
                *start = StreamId::parse(last_id).ok();
            }
        }
    }

    /// Parses one option, and returns the words after it.
    fn read_option<'w>(&mut self, words: &'w [Bytes], has_group: bool) -> Result<&'w [Bytes], ParseError> {
        match words {
            [option, ms, rest @ ..] if is(option, "BLOCK") => {
                self.block_ms = Some(parse_timeout(ms)?);
                Ok(rest)
            }
            [option, count, rest @ ..] if is(option, "COUNT") => {
                let count = number(count)?;
                self.count = if count > 0 { size(count) } else { usize::MAX };
                Ok(rest)
            }
            [option, group, consumer, rest @ ..] if is(option, "GROUP") => {
                self.group = Some(Bytes::copy_from_slice(group));
                self.consumer = Bytes::copy_from_slice(consumer);
                if has_group { Ok(rest) } else { Err(ParseError::Other(GROUP_IN_XREAD)) }
            }
            [option, rest @ ..] if is(option, "NOACK") => {
                self.is_acknowledged = true;
                if has_group { Ok(rest) } else { Err(ParseError::Other(NOACK_IN_XREAD)) }
            }
            _ => Err(ParseError::Syntax),
        }
    }
}

fn parse_timeout(ms: &[u8]) -> Result<u64, ParseError> {
    match integer(ms) {
        None => Err(ParseError::Other("timeout is not an integer or out of range")),
        Some(..0) => Err(ParseError::Other("timeout is negative")),
        Some(i64::MAX) => Err(ParseError::Other("timeout is out of range")),
        Some(ms) => Ok(ms.unsigned_abs()),
    }
}

fn parse_start(id: &[u8], has_group: bool) -> Result<Option<StreamId>, ParseError> {
    match (id, has_group) {
        (b"$", false) | (b">", true) => Ok(None),
        (b"$", true) => Err(ParseError::Other(LAST_IN_XREADGROUP)),
        (b">", false) => Err(ParseError::Other(NEW_IN_XREAD)),
        _ => StreamId::parse(id).map(Some),
    }
}
