//! Redis error replies.
//!
//! Each failure is given its [kind](FailureKind) where it is created. Rollbacks, retries and metrics depend on the
//! kind, and never on the text, which may quote keys or come from a script.
//!
//! Client libraries act on the first word, and many retry automatically after `TRYAGAIN` or `CLUSTERDOWN`. A write with
//! an unknown outcome therefore starts with `UNKNOWN`, which no library retries: the application decides.

use std::borrow::Cow;
use std::fmt::Display;

use dkvs_commands::{CommandError, ParseError, Reply as OperationReply};
use dkvs_driver::Error;
use dkvs_driver::error::{ErrorKind, QuorumKind};
use dkvs_metrics::Outcome;
use dkvs_proto::message::refused::{RefusalReason, USE_BUNDLE};
use dkvs_resp::Reply;
use serde::{Deserialize, Serialize};

/// The errors of the kind [`FailureKind::Oversized`].
const OVERSIZED: [CommandError; 3] =
    [CommandError::ChangeTooLarge, CommandError::ReadTooLarge, CommandError::LongReplyTooLong];

/// An error reply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    kind: FailureKind,
    /// The error text, whose first word is the error code.
    text: Cow<'static, str>,
}

/// Why a command has failed. Only a command that fails with `Unknown` may have written anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The command is wrong, or does not fit the value. As in Redis, its script or transaction may go on.
    Invalid,
    /// A *refusal*: DKVS rejects a command that Redis would have run. Many libraries swallow errors, so refusals are
    /// counted and logged.
    Refused(RefusalReason),
    /// The command exceeded a size or work limit of ordinary steps. It may succeed as a long step, which has higher
    /// limits and blocks its register while it runs.
    Oversized,
    /// A script or command was aborted, because B-tree pages that it needs were not cached. It runs again once they are
    /// fetched, so no client sees this error.
    PageMiss,
    /// A long step holds the command's register. The command may succeed after that step ends.
    Held,
    /// A bundle has no space. The metrics count that among the limits, but its reply is the `OOM` of a full Redis.
    BundleFull,
    /// A disk is full, or a memory budget that all clients share is exhausted.
    NoSpace,
    /// Other clients changed the command's keys faster than it could commit.
    Conflict,
    /// Servers are unreachable or overloaded.
    Unavailable,
    /// The write may take effect now, later or never.
    Unknown,
}

impl Failure {
    /// Redis's error for arguments that it cannot parse.
    pub const SYNTAX: Self = Self::fixed("ERR syntax error");
    /// The server stops before the command has its reply.
    pub const STOPPING: Self = Self::fixed("ERR the server is stopping");
    /// A write is [refused](dkvs_driver::absence::Clearance::Refused) after a long absence.
    pub const AFTER_ABSENCE: Self = Self::of(
        FailureKind::Unavailable,
        "TRYAGAIN nothing was done: this server was paused or cut off for seconds while the command waited",
    );
    /// Aborts a procedure that lacks pages.
    pub const PAGE_MISS: Self = Self::of(FailureKind::PageMiss, "ERR the attempt lacked some pages");
    /// The refusal of a step with keys in several databases.
    pub const ACROSS_DATABASES: Self = Self::of(
        FailureKind::Refused(RefusalReason::Unsupported),
        "ERR a step across databases is not supported: DKVS needs all its keys in the same one",
    );
    /// No further client can subscribe or block.
    pub const NO_WAITER_MEMORY: Self = Self::of(
        FailureKind::NoSpace,
        "OOM subscriptions and blocked commands take all of their share of the memory, or of redis_request_bytes_max",
    );

    /// The client has not authenticated.
    pub const NO_CREDENTIAL: Self = Self::fixed("NOAUTH Authentication required.");
    /// The cluster does not accept the credential.
    pub const WRONG_CREDENTIAL: Self =
        Self::fixed("WRONGPASS invalid username-password pair or user is disabled.");

    /// `text` begins with the error code.
    pub const fn of(kind: FailureKind, text: &'static str) -> Self {
        Self { kind, text: Cow::Borrowed(text) }
    }

    /// Like [`of`](Self::of), for a text that is built at run time.
    pub fn new(kind: FailureKind, text: String) -> Self {
        Self { kind, text: text.into() }
    }

    /// An [invalid](FailureKind::Invalid) command. `text` begins with the error code.
    pub const fn fixed(text: &'static str) -> Self {
        Self::of(FailureKind::Invalid, text)
    }

    /// An [invalid](FailureKind::Invalid) command, with the code `ERR`.
    pub fn other(text: impl Display) -> Self {
        Self::new(FailureKind::Invalid, format!("ERR {text}"))
    }

    /// The refusal of a command that Redis would have run, with the code `ERR`.
    pub fn refused(reason: RefusalReason, text: impl Display) -> Self {
        Self::new(FailureKind::Refused(reason), format!("ERR {text}"))
    }

    /// The refusal of a size or an amount of work that exceeds a limit of DKVS.
    pub fn limit(text: impl Display) -> Self {
        Self::refused(RefusalReason::Limit, text)
    }

    /// The refusal of values or replies whose total length exceeds `len_max`.
    pub fn too_many_bytes(what: &str, len_max: usize) -> Self {
        Self::limit(format_args!(
            "the {what} have more than {len_max} bytes, a limit that follows the server's memory: ask for less \
             at a time"
        ))
    }

    /// A command or an option that DKVS lacks.
    pub fn unsupported(text: impl Display) -> Self {
        Self::refused(RefusalReason::Unsupported, text)
    }

    /// The refusal of a step with several keys outside a bundle. Advice on the fix is appended to `text`.
    pub fn several_keys(text: impl Display) -> Self {
        Self::refused(
            RefusalReason::SeveralKeys,
            format_args!("{text}: for several keys in one step, {USE_BUNDLE}"),
        )
    }

    /// The command has too few or too many arguments.
    pub fn arity(command: &str) -> Self {
        ParseError::Arity(command.to_owned()).into()
    }

    /// The refusal of a command that the client's role does not allow.
    pub fn forbidden(command: &str) -> Self {
        let text = format!("NOPERM this user has no permissions to run the '{command}' command");
        Self::new(FailureKind::Invalid, text)
    }

    /// Wraps this failure in the `EXECABORT` error of an `EXEC` that had no effect.
    pub fn aborting(&self) -> Self {
        let reason = self.text.trim_start_matches("ERR ");
        Self::new(self.kind, format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    /// The refusal, by quorum keys, of a command that needs an atomic read-modify-write.
    pub fn needs_register(command: &str) -> Self {
        let text = format_args!("{command} does not work on quorum keys: {USE_BUNDLE}");
        Self::refused(RefusalReason::QuorumKeys, text)
    }

    /// Extends a [`needs_register`](Self::needs_register) refusal with a second fix: letting the key merge.
    pub fn or_merge(self) -> Self {
        let text = format!("{}. Or name the key in --redis-merge-keys, if its changes may merge", self.text);
        Self::new(self.kind, text)
    }

    /// The refusal of a value that is too long. It has a text of its own, because Redis's error names
    /// `proto-max-bulk-len`, which is far above this limit.
    pub fn value_too_long() -> Self {
        let text = "ERR string exceeds maximum allowed size (64 MiB)";
        Self::of(FailureKind::Refused(RefusalReason::Limit), text)
    }

    /// The refusal of a command that reads one key and changes another.
    pub fn needs_bundle(command: &str) -> Self {
        Self::several_keys(format_args!("{} does not work in this database", command.to_uppercase()))
    }

    /// Marks the failure of a multi-key command that has already changed other keys, or may have.
    pub fn after_others(self) -> Self {
        if self.kind == FailureKind::Unknown {
            self
        } else {
            Self::new(FailureKind::Unknown, format!("UNKNOWN other keys are changed: {}", self.text))
        }
    }

    /// Adds the key to the text.
    pub fn of_key(self, key: &[u8]) -> Self {
        Self::new(self.kind, format!("{} (key {})", self.text, String::from_utf8_lossy(key)))
    }

    /// Why the command has failed.
    pub fn kind(&self) -> FailureKind {
        self.kind
    }

    /// The outcome under which the operation metrics record this failure.
    pub fn outcome(&self) -> Outcome {
        use FailureKind::{
            BundleFull, Conflict, Held, Invalid, NoSpace, Oversized, PageMiss, Refused, Unavailable, Unknown,
        };
        match self.kind {
            Invalid | Refused(_) | Oversized => Outcome::Refused,
            BundleFull | NoSpace | Conflict | Held | PageMiss | Unavailable => Outcome::Unavailable,
            Unknown => Outcome::Unknown,
        }
    }

    /// The reason for the refusal, if Redis would have run the command.
    pub fn refusal(&self) -> Option<RefusalReason> {
        use FailureKind::{
            BundleFull, Conflict, Held, Invalid, NoSpace, Oversized, PageMiss, Refused, Unavailable, Unknown,
        };
        match self.kind {
            Refused(reason) => Some(reason),
            BundleFull | Oversized => Some(RefusalReason::Limit),
            Invalid | NoSpace | Conflict | Held | PageMiss | Unavailable | Unknown => None,
        }
    }

    /// Whether the command may succeed if it is simply repeated. A full disk needs an operator.
    pub fn is_transient(&self) -> bool {
        matches!(
            self.kind,
            FailureKind::Conflict | FailureKind::Held | FailureKind::Unavailable | FailureKind::Unknown
        )
    }

    /// Whether servers have not answered.
    pub fn is_outage(&self) -> bool {
        matches!(self.kind, FailureKind::Unavailable | FailureKind::Unknown)
    }

    /// Whether the command hit a limit of DKVS: a size, an amount of work, or one key per step outside a bundle.
    /// Programs that were written for Redis do not expect such an error, so it rolls back their whole script or
    /// transaction.
    pub fn is_limit(&self) -> bool {
        matches!(
            self.kind,
            FailureKind::Oversized | FailureKind::Refused(RefusalReason::Limit | RefusalReason::SeveralKeys)
        )
    }

    /// Converts a reply that reports a [limit](Self::is_limit) into a failure, and returns any other reply unchanged.
    pub fn unless_limit(reply: OperationReply) -> Result<OperationReply, Self> {
        if let OperationReply::Error(error) = reply
            && Self::from(error).is_limit()
        {
            return Err(error.into());
        }
        Ok(reply)
    }

    /// The error text, whose first word is the error code.
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        Self::Error(failure.text)
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        let kind = match error.refusal() {
            _ if error == CommandError::TooLong => return Self::value_too_long(),
            _ if error == CommandError::BundleFull => FailureKind::BundleFull,
            _ if OVERSIZED.contains(&error) => FailureKind::Oversized,
            Some(reason) => FailureKind::Refused(reason),
            None => FailureKind::Invalid,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<ParseError> for Failure {
    fn from(error: ParseError) -> Self {
        if let ParseError::Argument(error) = error {
            return error.into();
        }
        Self::new(error.refusal().map_or(FailureKind::Invalid, FailureKind::Refused), error.to_string())
    }
}

impl From<Error> for Failure {
    #[expect(clippy::wildcard_enum_match_arm, reason = "the driver's errors are not exhaustive")]
    fn from(error: Error) -> Self {
        let unavailable = |text| Self::new(FailureKind::Unavailable, text);
        match &error {
            Error::Unknown(report) => {
                Self::new(FailureKind::Unknown, format!("UNKNOWN {report}: it may take effect"))
            }
            _ if error.ends_watch() && error.kind() == ErrorKind::Overloaded => Self::of(
                FailureKind::NoSpace,
                "OOM clients wait for too many keys: a server watches at most 131,072",
            ),
            Error::Unavailable(report) if report.has_full_disk() => {
                Self::new(FailureKind::NoSpace, format!("OOM {report}"))
            }
            Error::Unavailable(report) if report.is_held() => {
                Self::new(FailureKind::Held, format!("TRYAGAIN {error}"))
            }
            Error::Unavailable(report) if report.kind == QuorumKind::Read => {
                unavailable(format!("CLUSTERDOWN {report}"))
            }
            Error::Unavailable(_) | Error::Connect { .. } | Error::UnexpectedAnswer { .. } => {
                unavailable(format!("TRYAGAIN {error}"))
            }
            Error::WrongRing { server, .. } => unavailable(format!(
                "TRYAGAIN {server} is on another ring. That passes when a membership change has reached it; if not, \
                 see 'dkvs-client status'"
            )),
            Error::Refused { .. } if error.kind() == ErrorKind::Overloaded => {
                unavailable(format!("TRYAGAIN {error}"))
            }
            // A command's own errors arrive as its reply, so here the driver has rejected a key, a value or a
            // commit.
            Error::Rejected(rejected)
                if OVERSIZED.contains(rejected) || *rejected == CommandError::BundleFull =>
            {
                Self::from(*rejected)
            }
            Error::Usage(_) | Error::Rejected(_) => Self::limit(error),
            _ => Self::other(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_on_watched_keys_is_no_outage() {
        let reason = dkvs_driver::failure_reason::FailureReason::TooManyWaiters;
        let failure = Failure::from(Error::Refused { server: "a:1".parse().unwrap(), reason });
        assert_eq!(failure.kind(), FailureKind::NoSpace, "{failure:?}");
    }

    #[test]
    fn a_commit_that_the_library_rejects_keeps_its_kind() {
        let kind = |error| Failure::from(Error::Rejected(error)).kind();
        assert_eq!(kind(CommandError::ChangeTooLarge), FailureKind::Oversized);
        assert_eq!(kind(CommandError::BundleFull), FailureKind::BundleFull);
        assert_eq!(kind(CommandError::Malformed), FailureKind::Refused(RefusalReason::Limit));
    }

    #[test]
    fn a_server_on_another_ring_is_a_reason_to_try_again() {
        let error = Error::WrongRing { server: "a:1".parse().unwrap(), theirs: "1".into(), ours: "2".into() };
        assert!(Failure::from(error).text().starts_with("TRYAGAIN a:1 is on another ring"));
    }
}
