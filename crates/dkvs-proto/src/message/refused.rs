//! Why a Redis front end has refused a command that Redis would have executed.
//!
//! A [`RefusedCommand`] carries the reason in its name, as `EVAL/several_keys`, so older clients can read the report.

use serde::{Deserialize, Serialize};

use super::register::RefusedCommand;

/// Why a Redis command was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RefusalReason {
    /// The command needs a register or a bundle, and its database has quorum keys.
    QuorumKeys,
    /// The command needs a step that only a bundle runs, as with several keys, or a step across databases.
    SeveralKeys,
    /// The command exceeds a limit, such as the length of a value.
    Limit,
    /// The command deletes all keys, and the setting `redis_flush` is off.
    FlushOff,
    /// DKVS lacks the command or an option.
    Unsupported,
}

/// The cure for a command that only a bundle runs.
pub const USE_BUNDLE: &str = "use a database from 0 to 31";

impl RefusalReason {
    const ALL: [Self; 5] =
        [Self::QuorumKeys, Self::SeveralKeys, Self::Limit, Self::FlushOff, Self::Unsupported];

    /// The reason's name in JSON, metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::QuorumKeys => "quorum_keys",
            Self::SeveralKeys => "several_keys",
            Self::Limit => "limit",
            Self::FlushOff => "flush_off",
            Self::Unsupported => "unsupported",
        }
    }

    /// The cause, and what the operator can do.
    #[must_use]
    pub fn advice(self) -> String {
        match self {
            Self::QuorumKeys => USE_BUNDLE.into(),
            Self::SeveralKeys => format!("keep the keys of one step in the same database, and {USE_BUNDLE}"),
            Self::Limit => String::from(
                "a script ran too long, or something was too large, such as an element or message above 8 MiB, \
                 a string above 64 MiB, a collection near 1 GiB or a bundle near 32 GiB. That key keeps its old value",
            ),
            Self::FlushOff => {
                "no key was deleted. To allow that, set redis_flush = true on all servers".into()
            }
            Self::Unsupported => {
                "DKVS lacks that command or option, so this part of the program needs Redis".into()
            }
        }
    }

    /// The name under which a report counts the refusals of a command.
    #[must_use]
    pub fn label(self, command: &str) -> String {
        if self == Self::QuorumKeys { command.into() } else { format!("{command}/{}", self.name()) }
    }
}

impl RefusedCommand {
    /// The command and the reason. A reason that only a later release knows is read as [`RefusalReason::Unsupported`].
    #[must_use]
    pub fn command_and_reason(&self) -> (&str, RefusalReason) {
        let Some((command, name)) = self.name.split_once('/') else {
            return (&self.name, RefusalReason::QuorumKeys);
        };
        let known = RefusalReason::ALL.into_iter().find(|reason| reason.name() == name);
        (command, known.unwrap_or(RefusalReason::Unsupported))
    }
}
