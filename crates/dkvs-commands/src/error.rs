//! Errors, with the texts of Redis. The first word of a text is its code.

use dkvs_core::register::VALUE_LEN_MAX;
use dkvs_proto::message::refused::{RefusalReason, USE_BUNDLE};
use serde::{Deserialize, Serialize};

/// The limit for a reply that a server makes.
pub(crate) const SHORT_REPLY_LEN_MAX: usize = 2 * VALUE_LEN_MAX;

/// The limit for a reply that a client builds from the pages of a large collection.
pub(crate) const LONG_REPLY_LEN_MAX: usize = 64 << 20;

/// The most bytes that a command of a long step holds in memory at once: its arguments, its sources, its result or its
/// reply.
pub(crate) const LONG_STEP_LEN_MAX: usize = 256 << 20;

/// Why a command changed nothing. It holds no text, so that it fits a short reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The value is of another kind.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The value or an argument is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    /// The sum overflows a 64-bit integer.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// The value would be longer than [`STRING_LEN_MAX`](dkvs_core::register::STRING_LEN_MAX).
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    TooLong,
    /// The value or an argument is not a floating-point number.
    #[error("ERR value is not a valid float")]
    NotFloat,
    /// The sum is not finite.
    #[error("ERR increment would produce NaN or Infinity")]
    NotFinite,
    /// The expiry is out of range.
    #[error("ERR invalid expire time in '{}' command", .0.name())]
    ExpireTime(TimedCommand),
    /// A combination, or a collection in a cluster without pages, would be longer than
    /// [`VALUE_LEN_MAX`](dkvs_core::register::VALUE_LEN_MAX).
    #[error("ERR collection exceeds maximum allowed size (1 MiB)")]
    CollectionTooLong,
    /// The value's bytes are not a valid collection of its kind.
    #[error("ERR the value is not a well-formed collection")]
    Malformed,
    /// The reply would be more than twice as long as a value may be.
    #[error("ERR reply exceeds maximum allowed size (2 MiB)")]
    ReplyTooLong,
    /// The command would block its thread for too long.
    #[error(
        "ERR the command takes too much work (about 8 million comparisons for a pattern, 32 MiB of sets outside \
         a bundle, or about 43,000 operations of BITFIELD): use a simpler pattern, or fewer arguments"
    )]
    TooMuchWork,
    /// Like [`ParseError::Syntax`], for commands in which Redis checks the key before the options.
    #[error("ERR syntax error")]
    Syntax,
    /// The value of a field is not a 64-bit integer.
    #[error("ERR hash value is not an integer")]
    FieldNotInteger,
    /// The value of a field is not a floating-point number.
    #[error("ERR hash value is not a float")]
    FieldNotFloat,
    /// `LSET` has found no list.
    #[error("ERR no such key")]
    NoKey,
    /// `LSET` has found no element.
    #[error("ERR index out of range")]
    NoIndex,
    /// A score would be the sum of both infinities.
    #[error("ERR resulting score is not a number (NaN)")]
    ScoreNotNumber,
    /// One of the `WEIGHTS` is not a floating-point number.
    #[error("ERR weight value is not a float")]
    WeightNotFloat,
    /// The `LIMIT` of an intersection is negative, or not an integer.
    #[error("ERR LIMIT can't be negative")]
    NegativeLimit,
    /// `SORT` without `ALPHA` has found an element that is not a number.
    #[error("ERR One or more scores can't be converted into double")]
    NotSortable,
    /// The collection would be longer than [`COLLECTION_LEN_MAX`](dkvs_core::register::COLLECTION_LEN_MAX).
    #[error(
        "ERR collection exceeds maximum allowed size (1 GiB, of which a bundle reserves the last 64 MiB for workers): \
         remove elements, or spread them over several keys"
    )]
    CollectionFull,
    /// An argument of a command on a collection is longer than an element may be.
    #[error(
        "ERR arguments exceed maximum allowed size (8 MiB for an element or a stream's entry; 1 MiB for the \
         name of a group or consumer): send shorter ones"
    )]
    ArgumentsTooLong,
    /// One command or transaction would write too much.
    #[error(
        "ERR change exceeds maximum allowed size (256 MiB for a stored result, or about 4 million places for \
         LREM; less on a server with little memory; 16 MiB outside the Redis port): make it in several steps"
    )]
    ChangeTooLarge,
    /// One command or transaction would read too many pages.
    #[error(
        "ERR the command reads too much of the collection (256 MiB, or less on a server with little memory): work on a \
         smaller range"
    )]
    ReadTooLarge,
    /// A reply with elements of a large collection would be too long.
    #[error(
        "ERR reply exceeds maximum allowed size (256 MiB, or less on a server with little memory; 64 MiB for \
         a key that merges): ask for a range or a smaller COUNT, or use HSCAN, SSCAN, ZSCAN or \
         GETRANGE"
    )]
    LongReplyTooLong,
    /// The command needs a large collection as one value.
    #[error(
        "ERR the collection is too large to be read as one value (1 MiB): ask for a range, or use HSCAN, SSCAN or ZSCAN"
    )]
    TooLongToFetch,
    /// A collection that merges would grow too large.
    #[error(
        "ERR collection exceeds maximum allowed size (1,024 elements or 1 MiB for a key that merges): use several \
         keys, or a register"
    )]
    MergingFull,
    /// The command needs consensus, but was sent to a key that merges.
    #[error("ERR the command needs agreement, which a key that merges does not have: use a register")]
    NeedsAgreement,
    /// A bundle has no space for the change.
    #[error(
        "OOM this database is full: it takes no new work beyond 15/16 of its limit, which is 32 GiB. \
         'dkvs-client largest' shows what fills it. Delete or trim those keys, or move some to another database"
    )]
    BundleFull,
    /// The name of a key in a bundle is too long.
    #[error("ERR key exceeds maximum allowed size (32 KiB)")]
    KeyTooLong,
    /// A fault that only streams have.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The string does not begin like a HyperLogLog.
    #[error("WRONGTYPE Key is not a valid HyperLogLog string value.")]
    NotHyperLogLog,
    /// The string begins like a HyperLogLog, but its cells are corrupt.
    #[error("INVALIDOBJ Corrupted HLL object detected")]
    DamagedHyperLogLog,
}

/// Why a command has left a stream unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// Never occurs. It keeps the numbers of the others.
    #[error("ERR streams are not supported")]
    NotUpgraded,
    /// The id of a new entry is not above the last one.
    #[error("ERR The ID specified in XADD is equal or smaller than the target stream top item")]
    IdTooSmall,
    /// No id is above the last one.
    #[error("ERR The stream has exhausted the last possible ID, unable to add more items")]
    IdsExhausted,
    /// `XSETID` would set an id below that of a deleted entry.
    #[error("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")]
    BelowDeleted,
    /// `XSETID` would set an id below that of the last entry.
    #[error("ERR The ID specified in XSETID is smaller than the target stream top item")]
    BelowLastEntry,
    /// `XSETID` would count fewer entries than there are.
    #[error("ERR The entries_added specified in XSETID is smaller than the target stream length")]
    TooFewAdded,
    /// `XGROUP` has found no stream.
    #[error(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
         option to create an empty stream automatically."
    )]
    NoStream,
    /// The stream or its group does not exist.
    #[error("NOGROUP No such key or consumer group")]
    NoGroup,
    /// The stream has a group with this name.
    #[error("BUSYGROUP Consumer Group name already exists")]
    GroupExists,
    /// The stream has no number left to assign to a new group or consumer.
    #[error(
        "ERR stream exceeds maximum allowed size (about 900,000 groups and consumers): delete unused ones with XGROUP"
    )]
    TooManyNames,
    /// The stream is full. Its remaining space is reserved for pending entries, so that consumers can drain it.
    #[error("ERR stream exceeds maximum allowed size (992 MiB): remove finished entries with XTRIM or XDEL")]
    Full,
}

/// Why a request is not a valid command, whatever the key holds.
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
    /// The named options contradict each other.
    #[error("ERR {0} options at the same time are not compatible")]
    Incompatible(&'static str),
    /// The named command would change one key based on another.
    #[error("ERR {0} takes one key here, in all its places: for several keys in one step, {USE_BUNDLE}")]
    SeveralKeys(String),
    /// The named command has a `numkeys` below 1.
    #[error("ERR at least 1 input key is needed for '{0}' command")]
    NoSource(String),
    /// A fault that only one family of commands has, with its text.
    #[error("ERR {0}")]
    Other(&'static str),
    /// An argument has a fault that a value can have too.
    #[error(transparent)]
    Argument(#[from] CommandError),
    /// The named command has no such subcommand, or the subcommand takes other arguments.
    #[error("ERR unknown subcommand or wrong number of arguments for '{1}'. Try {0} HELP.")]
    Subcommand(&'static str, String),
    /// `XCLAIM` has no such option.
    #[error("ERR Unrecognized XCLAIM option '{0}'")]
    ClaimOption(String),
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

impl CommandError {
    /// The reason if this is a refusal, where DKVS fails and Redis would succeed, and otherwise `None`. A refusal for a
    /// limit rolls back the command's whole script or transaction.
    #[doc(hidden)]
    #[must_use]
    pub fn refusal(self) -> Option<RefusalReason> {
        match self {
            Self::TooLong
            | Self::CollectionTooLong
            | Self::ReplyTooLong
            | Self::TooMuchWork
            | Self::CollectionFull
            | Self::ArgumentsTooLong
            | Self::ChangeTooLarge
            | Self::ReadTooLarge
            | Self::LongReplyTooLong
            | Self::TooLongToFetch
            | Self::MergingFull
            | Self::BundleFull
            | Self::KeyTooLong => Some(RefusalReason::Limit),
            Self::Stream(error) => error.refusal(),
            Self::WrongType
            | Self::NotInteger
            | Self::Overflow
            | Self::NotFloat
            | Self::NotFinite
            | Self::ExpireTime(_)
            | Self::Malformed
            | Self::Syntax
            | Self::FieldNotInteger
            | Self::FieldNotFloat
            | Self::NoKey
            | Self::NoIndex
            | Self::ScoreNotNumber
            | Self::WeightNotFloat
            | Self::NegativeLimit
            | Self::NotSortable
            | Self::NotHyperLogLog
            | Self::DamagedHyperLogLog
            | Self::NeedsAgreement => None,
        }
    }

    /// The error for a reply that exceeds this limit.
    pub(crate) fn reply_beyond(len_max: usize) -> Self {
        if len_max <= SHORT_REPLY_LEN_MAX { Self::ReplyTooLong } else { Self::LongReplyTooLong }
    }
}

impl StreamError {
    /// Like [`CommandError::refusal`]: the reason if Redis would have succeeded.
    fn refusal(self) -> Option<RefusalReason> {
        match self {
            Self::NotUpgraded | Self::TooManyNames | Self::Full => Some(RefusalReason::Limit),
            Self::IdTooSmall
            | Self::IdsExhausted
            | Self::BelowDeleted
            | Self::BelowLastEntry
            | Self::TooFewAdded
            | Self::NoStream
            | Self::NoGroup
            | Self::GroupExists => None,
        }
    }
}

impl ParseError {
    /// Like [`CommandError::refusal`]: the reason if Redis would have succeeded.
    #[must_use]
    pub fn refusal(&self) -> Option<RefusalReason> {
        match self {
            Self::SeveralKeys(_) => Some(RefusalReason::SeveralKeys),
            Self::Argument(error) => error.refusal(),
            Self::Unknown
            | Self::Arity(_)
            | Self::Syntax
            | Self::UnsupportedOption(_)
            | Self::Incompatible(_)
            | Self::NoSource(_)
            | Self::Other(_)
            | Self::Subcommand(..)
            | Self::ClaimOption(_) => None,
        }
    }

    pub(crate) fn arity(name: &str) -> Self {
        Self::Arity(name.to_owned())
    }

    /// The error for a subcommand that is unknown, or that counts its own arguments.
    #[must_use]
    pub fn subcommand(command: &'static str, subcommand: &[u8]) -> Self {
        Self::Subcommand(command, String::from_utf8_lossy(subcommand).into_owned())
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
