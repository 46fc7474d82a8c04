//! Redis error replies.
//!
//! Client libraries act on the first word, and many retry automatically after `TRYAGAIN` or `CLUSTERDOWN`. A write with
//! an unknown outcome therefore starts with `UNKNOWN`, which no library retries: the application decides.

use std::borrow::Cow;

use dkvs::{Error, ErrorKind, QuorumKind, QuorumReport};
use dkvs_commands::{CommandError, ParseError, SEVERAL_KEYS_CURE};
use dkvs_metrics::Outcome;
use dkvs_resp::Reply;

use crate::refusals;

/// The text of an error reply. Its first word is the error code.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Failure(Cow<'static, str>);

/// The first word when a write may have taken effect.
const UNKNOWN: &str = "UNKNOWN";

impl Failure {
    pub(crate) const SYNTAX: Self = Self::fixed("ERR syntax error");
    pub(crate) const NO_INTEGER: Self = Self::fixed("ERR value is not an integer or out of range");
    pub(crate) const STOPPING: Self = Self::fixed("ERR the server is stopping");
    pub(crate) const ACROSS_DATABASES: Self =
        Self::fixed("ERR a step across databases is not supported: DKVS needs all its keys in the same one");

    pub(crate) const NO_CREDENTIAL: Self = Self::fixed("NOAUTH Authentication required.");
    pub(crate) const WRONG_CREDENTIAL: Self =
        Self::fixed("WRONGPASS invalid username-password pair or user is disabled.");

    pub(crate) const fn fixed(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    pub(crate) fn new(text: String) -> Self {
        Self(text.into())
    }

    /// A generic `ERR`.
    pub(crate) fn other(text: impl std::fmt::Display) -> Self {
        Self(format!("ERR {text}").into())
    }

    pub(crate) fn arity(command: &str) -> Self {
        Self::other(format_args!("wrong number of arguments for '{command}' command"))
    }

    /// The refusal of a command that the client's role does not allow.
    pub(crate) fn forbidden(command: &str) -> Self {
        Self::new(format!("NOPERM this user has no permissions to run the '{command}' command"))
    }

    /// An `EXEC` that has run nothing.
    pub(crate) fn aborted(reason: impl std::fmt::Display) -> Self {
        Self::new(format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    /// This failure as the reason of an `EXEC` that has had no effect.
    pub(crate) fn aborting(&self) -> Self {
        Self::aborted(self.0.trim_start_matches("ERR "))
    }

    /// The refusal, by quorum keys, of a command that needs an atomic read-modify-write.
    pub(crate) fn needs_register(command: &str) -> Self {
        Self::other(format_args!(
            "{command} needs a consistent key: use database 1 (any of 1 to 15), or start all servers with \
             --redis-db0 atomic. For job queues and scripts with several keys, use database 16. \
             Database 0 keeps siblings, and cannot read and change a key in one step"
        ))
    }

    /// Adds the second cure to that refusal.
    pub(crate) fn or_merge(self) -> Self {
        Self::new(format!("{}. Or name the key in --redis-merge-keys, if its changes may merge", self.0))
    }

    /// The refusal of a command that reads one key and changes another.
    pub(crate) fn needs_bundle(command: &str) -> Self {
        Self::other(format_args!(
            "{} does not work in this database: {SEVERAL_KEYS_CURE}",
            command.to_uppercase()
        ))
    }

    /// Marks the failure of a multi-key command that has already changed other keys, or may have.
    pub(crate) fn after_others(self) -> Self {
        if self.0.starts_with(UNKNOWN) {
            self
        } else {
            Self(format!("{UNKNOWN} other keys are changed: {}", self.0).into())
        }
    }

    /// Adds the key to the text.
    pub(crate) fn of_key(self, key: &[u8]) -> Self {
        Self(format!("{} (key {})", self.0, String::from_utf8_lossy(key)).into())
    }

    /// The outcome that the first word stands for.
    pub(crate) fn outcome(&self) -> Outcome {
        match self.0.split(' ').next() {
            Some(UNKNOWN) => Outcome::Unknown,
            Some("TRYAGAIN" | "CLUSTERDOWN" | "OOM") => Outcome::Unavailable,
            _ => Outcome::Refused,
        }
    }

    /// Whether the command may succeed if it is simply repeated. A full disk needs an operator.
    pub(crate) fn may_pass(&self) -> bool {
        matches!(self.0.split(' ').next(), Some(UNKNOWN | "TRYAGAIN" | "CLUSTERDOWN"))
    }

    /// Whether it is a limit of DKVS: a size, an amount of work, or the one key of a step. Programs that were written
    /// for Redis do not expect such an error, so it undoes their whole script or transaction.
    pub(crate) fn is_limit(&self) -> bool {
        self.outcome() == Outcome::Refused && refusals::is_limit(&self.0)
    }

    pub(crate) fn text(&self) -> &str {
        &self.0
    }

    pub(crate) fn into_text(self) -> Cow<'static, str> {
        self.0
    }
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        Self::Error(failure.0)
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::new(error.to_string())
    }
}

impl From<ParseError> for Failure {
    fn from(error: ParseError) -> Self {
        Self::new(error.to_string())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let text = match &error {
            Error::Unknown(report) => format!("{UNKNOWN} {report}: it may take effect"),
            Error::Unavailable(report) => unavailable(report),
            Error::Connect { .. } => format!("TRYAGAIN {error}"),
            Error::WrongRing { server, .. } => format!(
                "TRYAGAIN {server} is on another ring. That passes when a membership change has reached it; if not, \
                 see 'dkvs-client status'"
            ),
            Error::Refused { .. } if error.kind() == ErrorKind::Overloaded => format!("TRYAGAIN {error}"),
            // The proposer has found a bundle full.
            Error::Usage(text) if text.starts_with("OOM ") => text.clone(),
            Error::Usage(_) | Error::Refused { .. } | Error::Siblings(_) | Error::TooManySiblings { .. } => {
                format!("ERR {error}")
            }
        };
        Self(text.into())
    }
}

/// The error text for a missed quorum that wrote nothing.
fn unavailable(report: &QuorumReport) -> String {
    match report.kind {
        _ if report.has_full_disk() => format!("OOM {report}"),
        QuorumKind::Read => format!("CLUSTERDOWN {report}"),
        QuorumKind::Write | QuorumKind::Coordinator | QuorumKind::NotSent => format!("TRYAGAIN {report}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_on_another_ring_is_a_reason_to_try_again() {
        let error = Error::WrongRing { server: "a:1".parse().unwrap(), theirs: "1".into(), ours: "2".into() };
        assert!(Failure::from(error).text().starts_with("TRYAGAIN a:1 is on another ring"));
    }
}
