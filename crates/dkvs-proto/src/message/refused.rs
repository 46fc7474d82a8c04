//! Why a Redis front end has refused a command that Redis would have executed.
//!
//! A [`RefusedCommand`] carries the reason in its name, as `EVAL/several_keys`, so older clients can read the report.

use super::register::RefusedCommand;

/// Why a Redis command was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RefusalReason {
    /// The command needs a register, and database 0 has quorum keys.
    QuorumKeys,
    /// The command needs several keys in one step.
    SeveralKeys,
    /// The command exceeds a limit, such as the length of a value.
    Limit,
    /// The command deletes all keys, and the setting `redis_flush` is off.
    FlushOff,
    /// DKVS lacks the command or an option.
    Unsupported,
}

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
    pub fn advice(self) -> &'static str {
        match self {
            Self::QuorumKeys => {
                "end the program's Redis URL with /16, or start all servers with --redis-db0 bundle. Without \
                 job queues and scripts on several keys, --redis-db0 atomic does too"
            }
            Self::SeveralKeys => {
                "let the program select database 16 (any of 16 to 31), or start all servers with --redis-db0 bundle"
            }
            Self::Limit => {
                "a script ran too long, or something was too large, such as an element or message above 8 MiB, \
                 a string above 64 MiB, a collection near 1 GiB or a bundle near 32 GiB. That key keeps its old value"
            }
            Self::FlushOff => "no key was deleted. To allow that, set redis_flush = true on all servers",
            Self::Unsupported => "DKVS lacks that command or option, so this part of the program needs Redis",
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
