//! The errors of commands on streams. Programs match the texts of Redis, so these are the same.

use dkvs_proto::message::refused::RefusalReason;
use serde::{Deserialize, Serialize};

/// Why a command has left a stream unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// Some server does not know streams.
    #[error("ERR streams need all servers to speak protocol 15: upgrade the others")]
    NotUpgraded,
    /// The id of a new entry is not above the last one.
    #[error("ERR The ID specified in XADD is equal or smaller than the target stream top item")]
    IdTooSmall,
    /// No id is above the last one.
    #[error("ERR The stream has exhausted the last possible ID, unable to add more items")]
    IdsExhausted,
    /// `XSETID` would go back behind a deleted entry.
    #[error("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")]
    BelowDeleted,
    /// `XSETID` would go back behind the last entry.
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
    /// The stream has no section left for a group or a consumer.
    #[error(
        "ERR stream exceeds maximum allowed size (about 900,000 groups and consumers): delete unused ones with XGROUP"
    )]
    TooManyNames,
    /// The stream has space only for pending entries.
    #[error("ERR stream exceeds maximum allowed size (992 MiB): remove finished entries with XTRIM or XDEL")]
    Full,
}

impl StreamError {
    /// As for [`CommandError::refusal`](crate::CommandError::refusal).
    pub(crate) fn refusal(self) -> Option<RefusalReason> {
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
