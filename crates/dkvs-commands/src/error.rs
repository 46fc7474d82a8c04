//! Errors, with the texts of Redis. The first word of a text is its code.

use serde::{Deserialize, Serialize};

/// Why a command changed nothing. It holds no text, so that it fits a short reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The value is of another kind.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The value or an argument is no 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// The sum is no 64-bit integer.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// The value would be longer than [`VALUE_LEN_MAX`](dkvs_core::register::VALUE_LEN_MAX).
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    TooLong,
    /// The value or an argument is no floating-point number.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The sum is no finite number.
    #[error("ERR increment would produce NaN or Infinity")]
    NotFinite,
    /// The expiry is out of range.
    #[error("ERR invalid expire time in '{}' command", .0.name())]
    ExpireTime(TimedCommand),
    /// The collection would be longer than [`VALUE_LEN_MAX`](dkvs_core::register::VALUE_LEN_MAX), or the arguments are.
    #[error("ERR collection exceeds maximum allowed size (1 MiB)")]
    CollectionTooLong,
    /// The value's bytes are no collection of its kind.
    #[error("ERR the value is not a well-formed collection")]
    Malformed,
}

/// Why words are no command, whatever the key holds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// No command on one key has this name.
    #[error("ERR unknown command")]
    Unknown,
    /// Too few or too many arguments for the named command.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    /// An option is unknown, lacks its argument or contradicts another.
    #[error("ERR syntax error")]
    Syntax,
    /// `EXPIRE` has no such option.
    #[error("ERR Unsupported option {0}")]
    UnsupportedOption(String),
    /// The named options of `EXPIRE` contradict each other.
    #[error("ERR {0} options at the same time are not compatible")]
    Incompatible(&'static str),
    /// `DECRBY` cannot negate its argument.
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    /// `SETRANGE` has a negative offset.
    #[error("ERR offset is out of range")]
    Offset,
    /// An argument has a fault that a value can have too.
    #[error(transparent)]
    Argument(#[from] CommandError),
}

/// A command that takes a time, for its error to name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants are the names of Redis commands")]
#[non_exhaustive]
pub enum TimedCommand {
    Set,
    Setex,
    Psetex,
    Getex,
    Expire,
    Pexpire,
    Expireat,
    Pexpireat,
}

impl ParseError {
    pub(crate) fn arity(name: &str) -> Self {
        Self::Arity(name.to_owned())
    }
}

impl TimedCommand {
    fn name(self) -> &'static str {
        match self {
            Self::Set => "set",
            Self::Setex => "setex",
            Self::Psetex => "psetex",
            Self::Getex => "getex",
            Self::Expire => "expire",
            Self::Pexpire => "pexpire",
            Self::Expireat => "expireat",
            Self::Pexpireat => "pexpireat",
        }
    }
}
