//! Commands for values of any kind.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::{CommandError, ParseError, TimedCommand};
use crate::expiry::{Conditions, Time, Unit};
use crate::reply::{Class, Reply};
use crate::slot::{Slot, signed};

/// What `TTL` replies for a key without a value.
const NO_KEY: i64 = -2;
/// What `TTL` replies for a value that does not expire.
const NO_EXPIRY: i64 = -1;

/// A Redis command that does not look into the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyCommand {
    /// `EXISTS` and `TOUCH`.
    Exists,
    /// `TYPE`.
    Type,
    /// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`.
    Ttl(Unit),
    /// `EXPIRE`, `PEXPIRE`, `EXPIREAT` and `PEXPIREAT`.
    Expire(Time, Conditions),
    /// `PERSIST`.
    Persist,
}

impl KeyCommand {
    pub(crate) fn parse(name: &str, arguments: &[Bytes]) -> Result<Self, ParseError> {
        let bare = |command| if arguments.is_empty() { Ok(command) } else { Err(ParseError::arity(name)) };
        let expire = |unit, command| {
            let [time, options @ ..] = arguments else { return Err(ParseError::arity(name)) };
            let conditions = Conditions::parse(options)?;
            Ok(Self::Expire(Time::parse(unit, time, command)?, conditions))
        };
        match name {
            "exists" | "touch" => bare(Self::Exists),
            "type" => bare(Self::Type),
            "ttl" => bare(Self::Ttl(Unit::Seconds)),
            "pttl" => bare(Self::Ttl(Unit::Milliseconds)),
            "expiretime" => bare(Self::Ttl(Unit::UnixSeconds)),
            "pexpiretime" => bare(Self::Ttl(Unit::UnixMilliseconds)),
            "persist" => bare(Self::Persist),
            "expire" => expire(Unit::Seconds, TimedCommand::Expire),
            "pexpire" => expire(Unit::Milliseconds, TimedCommand::Pexpire),
            "expireat" => expire(Unit::UnixSeconds, TimedCommand::Expireat),
            "pexpireat" => expire(Unit::UnixMilliseconds, TimedCommand::Pexpireat),
            _ => Err(ParseError::Unknown),
        }
    }

    pub(crate) fn class(self) -> Class {
        match self {
            Self::Exists | Self::Type | Self::Ttl(_) => Class::Read,
            Self::Expire(..) | Self::Persist => Class::Short,
        }
    }

    pub(crate) fn run(self, slot: &mut Slot) -> Result<Reply, CommandError> {
        let exists = slot.value.is_some();
        let end = slot.expires().map(signed);
        let now = signed(slot.now);
        let number = match self {
            Self::Type => return Ok(Reply::Kind(slot.value.as_ref().map(|value| value.kind.shown()))),
            Self::Exists => exists.into(),
            Self::Ttl(_) if !exists => NO_KEY,
            Self::Ttl(unit) => end.map_or(NO_EXPIRY, |end| unit.tell(end, now)),
            Self::Persist => slot.persist().into(),
            Self::Expire(asked, conditions) => {
                let time = asked.at(now)?;
                let applies = exists && conditions.allow(end, time);
                if applies {
                    slot.expire_at(time, asked);
                }
                applies.into()
            }
        };
        Ok(Reply::Integer(number))
    }
}
