//! All commands in one enum, with their encoding.

use bytes::Bytes;
use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::state::Reading;
use dkvs_core::register::{
    ELEMENT_LEN_MAX, Kind, SHORT_STRING_LEN_MAX, STRING_LEN_MAX, VALUE_LEN_MAX, Value,
};
use dkvs_proto::codec;
use dkvs_proto::page::Descriptor;
use serde::{Deserialize, Serialize};

use crate::bits::BitCommand;
use crate::collections::{CollectionCommand, whole};
use crate::error::{CommandError, ParseError};
use crate::items::Items;
use crate::keys::KeyCommand;
use crate::lock::LockCommand;
use crate::reply::{Class, Reply};
use crate::slot::{Slot, optional_value};
use crate::stored_string::check_string_write;
use crate::strings::StringCommand;
use crate::transaction::PageCommit;
use crate::tree::{Pager, UNPAGED_LEN_MAX};
use crate::words::{integer, number};

/// No command has a longer name.
const NAME_LEN_MAX: usize = 24;

type Parser = fn(&str, &[Bytes]) -> Result<Command, ParseError>;

/// A command for one register. It does not know the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Replies with the [whole](Reply::Whole) value, joined into one byte string if it is stored as a B-tree of pages.
    /// A plain get or watch of a register sends it, and so do Redis commands that combine the values of several
    /// registers.
    Fetch,
    /// Replaces a value of any kind, or deletes it. Replies 1 if there was a value, and otherwise 0.
    Store {
        /// The new value. `None` deletes.
        #[serde(with = "optional_value")]
        value: Option<Value>,
        /// Overrides the value's expiry.
        ttl_ms: Option<u64>,
    },
    /// `INCRBY`. Replies with the sum.
    Add {
        /// What to add.
        by: i64,
        /// The TTL to set if the value has no expiry yet.
        ttl_ms: Option<u64>,
    },
    /// A Redis command for values of any kind.
    Key(KeyCommand),
    /// A Redis command for strings.
    String(StringCommand),
    /// Like [`Fetch`](Self::Fetch) for a value of at most this many bytes. For a longer value it replies with the
    /// length. Clients send it with 0 to learn only the version, or whether there is a value. The Redis front end also
    /// sends it to learn whether a value is long before reading it.
    FetchShort(u32),
    /// Stores a value of any kind, unless there is one. Replies 1 if it did, and otherwise 0.
    Create(#[serde(with = "optional_value")] Option<Value>),
    /// A Redis command for hashes, lists, sets, sorted sets or streams.
    Collection(CollectionCommand),
    /// A Redis command for the bits of a string.
    Bits(BitCommand),
    /// No client sends it any more. It keeps the numbers of the others.
    FetchTimed,
    /// A command for a lock with a queue.
    Lock(LockCommand),
    /// Replies with the value and the [time](Reply::Timed). A large collection comes as its descriptor. All
    /// transactions on a register begin with it, and so do clients that read a collection page by page.
    FetchStored,
    /// Commits a transaction that leaves a large collection as it is. Replies `OK`.
    Replay {
        /// Must be empty.
        changes: Items,
        /// The time of the transaction.
        now: WallMs,
    },
    /// A *page commit*: stores the new pages that a client's transaction has made for a large collection or a bundle.
    /// Replies `OK`.
    Graft(Box<PageCommit>),
    /// Like [`FetchShort`](Self::FetchShort), but a large collection comes as its descriptor. A front end sends it to
    /// fill its read cache.
    FetchState(u32),
    /// Like [`FetchStored`](Self::FetchStored), with the server's [clock](Reply::Clocked). A transaction on a bundle
    /// begins with it, because it has to expire the bundle's keys itself.
    FetchClocked,
}

impl Command {
    /// `DEL`.
    pub const DELETE: Self = Self::Store { value: None, ttl_ms: None };

    /// Reads a Redis command from its name, in any case, and the arguments after the key.
    ///
    /// # Errors
    /// The errors that Redis reports before it looks at the key.
    pub fn parse(name: &[u8], arguments: &[Bytes]) -> Result<Self, ParseError> {
        let mut lower = [0; NAME_LEN_MAX];
        let lower = lower.get_mut(..name.len()).ok_or(ParseError::Unknown)?;
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        let name = std::str::from_utf8(lower).map_err(|_| ParseError::Unknown)?;

        let add = |by| Self::Add { by, ttl_ms: None };
        let command = match (name, arguments) {
            ("del" | "unlink", []) => Self::DELETE,
            ("incr", []) => add(1),
            ("decr", []) => add(-1),
            ("incrby", [by]) => add(number(by)?),
            ("decrby", [by]) => {
                add(number(by)?.checked_neg().ok_or(ParseError::Other("decrement would overflow"))?)
            }
            ("del" | "unlink" | "incr" | "decr" | "incrby" | "decrby", _) => {
                return Err(ParseError::arity(name));
            }
            _ => {
                let families: [Parser; 4] = [
                    |name, arguments| StringCommand::parse(name, arguments).map(Self::String),
                    |name, arguments| KeyCommand::parse(name, arguments).map(Self::Key),
                    CollectionCommand::parse,
                    |name, arguments| BitCommand::parse(name, arguments).map(Self::Bits),
                ];
                let mut results = families.into_iter().map(|parse| parse(name, arguments));
                results
                    .find(|parsed| !matches!(parsed, Err(ParseError::Unknown)))
                    .ok_or(ParseError::Unknown)??
            }
        };
        Ok(command)
    }

    /// Sets the seed of a random command, such as `SPOP`. The default seed is 0.
    #[must_use]
    pub fn seeded(mut self, seed: u64) -> Self {
        if let Self::Collection(command) = &mut self {
            command.seed(seed);
        }
        self
    }

    /// Where the command may run.
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            Self::Fetch
            | Self::FetchShort(_)
            | Self::FetchTimed
            | Self::FetchStored
            | Self::FetchClocked
            | Self::FetchState(_) => Class::Read,
            Self::Store { .. } | Self::Add { .. } | Self::Create(_) => Class::Short,
            Self::Replay { .. } | Self::Graft(_) => Class::Short,
            Self::Key(command) => command.class(),
            Self::String(command) => command.class(),
            Self::Collection(command) => command.class(),
            Self::Bits(command) => command.class(),
            Self::Lock(command) => command.class(),
        }
    }

    /// Whether its result may depend on [`Slot::now`].
    #[must_use]
    pub fn needs_time(&self) -> bool {
        match self {
            Self::FetchStored | Self::FetchClocked | Self::FetchTimed | Self::Lock(_) => true,
            Self::Store { ttl_ms, .. } | Self::Add { ttl_ms, .. } => ttl_ms.is_some(),
            Self::Key(command) => matches!(command, KeyCommand::Ttl(_) | KeyCommand::Expire(..)),
            Self::String(command) => command.needs_time(),
            Self::Collection(command) => command.needs_time(),
            Self::Fetch
            | Self::FetchShort(_)
            | Self::FetchState(_)
            | Self::Create(_)
            | Self::Replay { .. }
            | Self::Graft(_)
            | Self::Bits(_) => false,
        }
    }

    /// Whether it is a command for streams.
    #[must_use]
    pub fn is_for_streams(&self) -> bool {
        matches!(self, Self::Collection(command) if command.for_stream().is_some())
    }

    /// The length of the value that the command carries.
    #[must_use]
    pub fn carried_len(&self) -> usize {
        match self {
            Self::Store { value, .. } | Self::Create(value) => {
                value.as_ref().map_or(0, |value| value.bytes.len())
            }
            Self::String(command) => command.carried_len(),
            Self::Collection(command) => command.carried_len(),
            Self::Bits(command) => command.carried_len(),
            Self::Replay { changes, .. } => changes.bytes().len(),
            Self::Graft(page_commit) => page_commit.carried_len(),
            Self::Fetch
            | Self::FetchStored
            | Self::FetchClocked
            | Self::FetchShort(_)
            | Self::FetchState(_)
            | Self::FetchTimed
            | Self::Add { .. }
            | Self::Key(_)
            | Self::Lock(_) => 0,
        }
    }

    /// Whether the carried value is too long for any register, so that sending the command is useless.
    #[must_use]
    pub fn is_too_long(&self) -> bool {
        if let Self::Collection(command) = self {
            return command.is_too_long(ELEMENT_LEN_MAX);
        }
        self.carried_len() > if self.carries_string() { STRING_LEN_MAX } else { VALUE_LEN_MAX }
    }

    /// Whether the command carries a string that is too long for a message. A client must then upload its pages, or run
    /// the command as a long step.
    #[must_use]
    pub fn carries_long_string(&self) -> bool {
        self.carries_string() && self.carried_len() > SHORT_STRING_LEN_MAX
    }

    /// The value that it stores as a whole.
    #[must_use]
    pub fn stored_value(&self) -> Option<&Value> {
        if let Self::Store { value, .. } | Self::Create(value) = self { value.as_ref() } else { None }
    }

    fn carries_string(&self) -> bool {
        matches!(self, Self::String(_)) || self.stored_value().is_some_and(|value| value.kind == Kind::STRING)
    }

    /// Fails if the command carries too many bytes. With a pager, which gives access to B-tree pages, strings and the
    /// commits of transactions may be longer.
    fn check_carried(&self, pager: Option<&Pager<'_>>) -> Result<(), CommandError> {
        // These are checked elsewhere: a page commit against the limit of a proposal, and a command on a collection
        // element by element.
        if matches!(self, Self::Graft(_) | Self::Collection(_)) {
            return Ok(());
        }
        let len = self.carried_len();
        if self.carries_string() {
            return check_string_write(len, len, pager);
        }
        let is_commit = self.stored_value().is_some();
        let len_max = if is_commit && pager.is_some() { UNPAGED_LEN_MAX } else { VALUE_LEN_MAX };
        if len > len_max { Err(CommandError::TooLong) } else { Ok(()) }
    }

    /// Runs the command on `slot`, which holds a whole value. A [`Runner`](crate::transaction::Runner) runs it on a
    /// descriptor.
    pub fn run(&self, slot: &mut Slot) -> Reply {
        self.run_with(slot, None)
    }

    pub(crate) fn run_with(&self, slot: &mut Slot, pager: Option<&Pager<'_>>) -> Reply {
        if let Err(error) = self.check_carried(pager) {
            return Reply::Error(error);
        }
        let value = slot.value.as_ref();
        let reply = match self {
            Self::Graft(page_commit) => page_commit.run(slot, pager),
            Self::Fetch => whole(value, pager).map(Reply::Whole),
            Self::FetchTimed => Err(CommandError::Malformed),
            Self::FetchStored => Ok(Reply::Timed(value.cloned(), slot.now)),
            Self::FetchClocked => Ok(Reply::clocked(value.cloned(), Reading::anonymous(slot.now))),
            Self::FetchShort(len_max) => match value.map(Descriptor::flat_len_of) {
                Some(len) if len > *len_max as usize => Ok(Reply::length(len)),
                Some(_) | None => whole(value, pager).map(Reply::Whole),
            },
            Self::FetchState(len_max) => match value.map(|value| value.bytes.len()) {
                Some(len) if len > *len_max as usize => Ok(Reply::length(len)),
                Some(_) | None => Ok(Reply::Whole(value.cloned())),
            },
            Self::Replay { changes, .. } if changes.bytes().is_empty() => Ok(Reply::Ok),
            Self::Replay { .. } => Err(CommandError::Malformed),
            Self::Create(_) if slot.value.is_some() => Ok(Reply::Integer(0)),
            Self::Create(value) => {
                slot.replace(value.clone());
                Ok(Reply::Integer(1))
            }
            Self::Store { value, ttl_ms } => Ok(store(slot, value.clone(), *ttl_ms)),
            Self::Add { by, ttl_ms } => add(slot, pager, *by, *ttl_ms),
            Self::Key(command) => command.run(slot),
            Self::String(command) => command.run(slot, pager),
            Self::Collection(command) => command.run(slot, pager),
            Self::Bits(command) => command.run(slot, pager),
            Self::Lock(command) => command.run(slot, pager),
        };
        reply.unwrap_or_else(Reply::Error)
    }

    /// The command's bytes, which are never empty.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        if let Self::Graft(_) = self {
            // The buffer is sized in advance, because growing it would take twice the memory of the pages.
            let mut bytes = Vec::with_capacity(codec::encoded_len(self));
            codec::encode(self, &mut bytes);
            return bytes.into();
        }
        codec::to_vec(self).into()
    }

    /// Undoes [`encode`](Self::encode). `None` for any other bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok()
    }
}

fn store(slot: &mut Slot, value: Option<Value>, ttl_ms: Option<u64>) -> Reply {
    let existed = slot.value.is_some();
    let expires = ttl_ms.map(|ttl_ms| slot.after(ttl_ms));
    slot.replace(value.map(|value| Value { expires: expires.or(value.expires), ..value }));
    Reply::Integer(existed.into())
}

fn add(
    slot: &mut Slot,
    pager: Option<&Pager<'_>>,
    by: i64,
    ttl_ms: Option<u64>,
) -> Result<Reply, CommandError> {
    let before =
        slot.number_text(pager)?.map_or(Some(0), |text| integer(&text)).ok_or(CommandError::NotInteger)?;
    let sum = before.checked_add(by).ok_or(CommandError::Overflow)?;
    let expires = slot.expires().or(ttl_ms.map(|ttl_ms| slot.after(ttl_ms)));
    slot.replace(Some(Value { expires, ..Value::string(Bytes::from(sum.to_string())) }));
    Ok(Reply::Integer(sum))
}
