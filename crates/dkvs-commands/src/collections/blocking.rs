//! Blocking pops, as the commands on single keys that they consist of. The caller does the waiting.

use bytes::Bytes;
use dkvs_proto::wire;
use serde::{Deserialize, Deserializer, Serialize};

use super::lists::End;
use super::several_keys::{SIDES, pop};
use crate::command::Command;
use crate::double::{self, double_text};
use crate::error::ParseError;
use crate::items::{Item, Items};

/// Limits on the elements that one command puts back. They keep that command within the limits for arguments and for
/// new pages.
const UNDO_COUNT_MAX: usize = 1_000;
const UNDO_LEN_MAX: usize = 512 << 10;

/// `BLPOP`, `BRPOP`, `BZPOPMIN`, `BZPOPMAX`, `BLMPOP`, `BZMPOP`, `BLMOVE` or `BRPOPLPUSH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockingPop {
    /// The keys. The pop uses the first that has elements.
    #[serde(with = "wire::keys")]
    pub keys: Vec<Bytes>,
    /// The timeout. `None` waits forever.
    pub timeout_ms: Option<u64>,
    /// The most elements that it takes. `None` for the commands that take one, and reply with a flat array.
    pub count: Option<usize>,
    /// Whether it is for sorted sets, and not for lists.
    pub is_sorted: bool,
    pub(crate) end: End,
    /// Where a move puts its element.
    #[serde(serialize_with = "wire::keyed::serialize", deserialize_with = "read_target")]
    pub(crate) target: Option<(Bytes, End)>,
}

fn read_target<'de, D: Deserializer<'de>>(from: D) -> Result<Option<(Bytes, End)>, D::Error> {
    wire::keyed::deserialize(from).map(|mut targets: Vec<_>| targets.pop())
}

impl BlockingPop {
    /// Reads a Redis command from its name, in any case, and all its arguments.
    ///
    /// # Errors
    /// The errors that Redis reports before it looks at the keys.
    pub fn parse(name: &[u8], arguments: &[Bytes]) -> Result<Self, ParseError> {
        let name = &String::from_utf8_lossy(name).to_ascii_lowercase()[..];
        let is_sorted = name.starts_with("bz");
        let mut target = None;
        let (keys, end, count, timeout) = match (name, arguments) {
            ("brpoplpush", [_, key, timeout]) => {
                target = Some((Bytes::copy_from_slice(key), End::First));
                (&arguments[..1], End::Last, None, timeout)
            }
            ("blmove", [_, key, from, to, timeout]) => {
                target = Some((Bytes::copy_from_slice(key), End::parse(to, SIDES)?));
                (&arguments[..1], End::parse(from, SIDES)?, None, timeout)
            }
            ("blpop" | "bzpopmin", [keys @ .., timeout]) if !keys.is_empty() => {
                (keys, End::First, None, timeout)
            }
            ("brpop" | "bzpopmax", [keys @ .., timeout]) if !keys.is_empty() => {
                (keys, End::Last, None, timeout)
            }
            ("blmpop" | "bzmpop", [timeout, count, rest @ ..]) => {
                let (keys, end, count) = pop(count, rest, if is_sorted { ["MIN", "MAX"] } else { SIDES })?;
                (keys, end, Some(count), timeout)
            }
            _ => return Err(ParseError::arity(name)),
        };
        // Copies, because a slice would pin the request's buffer for as long as the command waits.
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        Ok(Self { keys, timeout_ms: timeout_ms(timeout)?, count, is_sorted, end, target })
    }

    /// The non-blocking command that pops from one key.
    #[must_use]
    pub fn pop(&self) -> Command {
        let name = self.choose([["lpop", "rpop"], ["zpopmin", "zpopmax"]]);
        Command::parse(name, &[self.count.unwrap_or(1).to_string().into()]).expect("a pop takes a count")
    }

    /// Whether it puts its element into a list. Only a bundle can do that.
    #[must_use]
    pub fn is_move(&self) -> bool {
        self.target.is_some()
    }

    /// The command that counts the elements of one key.
    #[must_use]
    pub fn length(&self) -> Command {
        Command::parse(self.choose([["llen"; 2], ["zcard"; 2]]), &[]).expect("it takes no argument")
    }

    /// The commands that put the elements of a pop back, which must run in their order. A member that was added again
    /// keeps its new score. An element that is too long for a command yields an error, and the others are not affected.
    #[must_use]
    pub fn undo_in_parts(&self, popped: &Items) -> Vec<Result<Command, ParseError>> {
        let words_per_element = if self.is_sorted { 2 } else { 1 };
        let mut commands = Vec::new();
        let mut part = Vec::new();
        let mut part_len = 0;
        for element in last_first(popped).chunks(words_per_element) {
            let len: usize = element.iter().map(Bytes::len).sum();
            let is_full = part.len() == UNDO_COUNT_MAX * words_per_element || part_len + len > UNDO_LEN_MAX;
            if is_full && !part.is_empty() {
                commands.push(self.add(&part));
                part.clear();
                part_len = 0;
            }
            part.extend_from_slice(element);
            part_len += len;
        }
        if !part.is_empty() {
            commands.push(self.add(&part));
        }
        commands
    }

    fn add(&self, words: &[Bytes]) -> Result<Command, ParseError> {
        let options: &[Bytes] = if self.is_sorted { &[Bytes::from_static(b"NX")] } else { &[] };
        Command::parse(self.choose([["lpush", "rpush"], ["zadd"; 2]]), &[options, words].concat())
    }

    fn choose(&self, names: [[&'static str; 2]; 2]) -> &'static [u8] {
        names[usize::from(self.is_sorted)][usize::from(self.end == End::Last)].as_bytes()
    }
}

/// The elements of a pop as arguments. Reversing them also puts each score before its member.
fn last_first(popped: &Items) -> Vec<Bytes> {
    let word = |item| match item {
        Item::Bulk(text) => popped.bytes().slice_ref(text),
        Item::Double(score) => double_text(score).into(),
        Item::Nil | Item::Integer(_) | Item::NilArray | Item::Array(_) | Item::Map(_) => Bytes::new(),
    };
    let mut words: Vec<_> = popped.iter().map(word).collect();
    words.reverse();
    words
}

#[expect(clippy::cast_possible_truncation, reason = "it saturates, and the limit is checked")]
fn timeout_ms(seconds: &[u8]) -> Result<Option<u64>, ParseError> {
    let seconds =
        double::exact(seconds).ok_or(ParseError::Other("timeout is not a float or out of range"))?;
    match (seconds * 1_000.0).ceil() as i64 {
        ..0 => Err(ParseError::Other("timeout is negative")),
        0 => Ok(None),
        i64::MAX => Err(ParseError::Other("timeout is out of range")),
        ms => Ok(Some(ms.unsigned_abs())),
    }
}
