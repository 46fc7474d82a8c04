//! Errors. Each variant tells the caller what to do. A missed quorum comes with a [`QuorumReport`] of each server's
//! answer.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use dkvs_commands::CommandError;
use dkvs_core::item::ItemError;
use dkvs_core::quorum::QuorumError;
use dkvs_core::ring::servers::{NameError, ServerName, ServersError};
use dkvs_net::config::ConfigError;
use tokio::time::Instant;

use crate::failure_reason::FailureReason;
use crate::quorum_keys::context::Context;

/// Why an operation did not succeed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The call is invalid and must be fixed. Nothing was sent.
    #[error("{0}")]
    Usage(String),
    /// The command does not fit the value, or exceeds a limit. Nothing was written.
    #[error("{}", .0.to_string().trim_start_matches("ERR "))]
    Rejected(CommandError),
    /// A server cannot be reached or does not exist. Nothing was written.
    #[error("cannot reach {server}: {reason}")]
    Connect {
        /// The server, as the caller gave it.
        server: String,
        /// The reason.
        reason: FailureReason,
    },
    /// A server's answer does not fit the request.
    #[error("cannot reach {server}: {reason}")]
    UnexpectedAnswer {
        /// The server, or the servers that were asked.
        server: String,
        /// What is wrong with the answer.
        reason: FailureReason,
    },
    /// The client and the servers have different rings. Give the client the `servers.txt` of the servers, or
    /// let it ask a server for the ring. Nothing was written.
    #[error("{}", wrong_ring(server, theirs, ours))]
    WrongRing {
        /// The server that noticed it.
        server: ServerName,
        /// The server's ring.
        theirs: String,
        /// The client's ring.
        ours: String,
    },
    /// A server refused. Nothing was written.
    #[error("{server} refused: {reason}")]
    Refused {
        /// The server that refused.
        server: ServerName,
        /// The reason.
        reason: FailureReason,
    },
    /// A get found siblings where the caller wanted [one value](crate::quorum_keys::got::Got::value). Nothing was
    /// written.
    #[error(transparent)]
    Siblings(#[from] Siblings),
    /// The put would exceed the limit on siblings. Nothing was written. Get the key, merge its siblings, and put the
    /// result with the context of that get. To replace them unread, put with this error's `context`.
    #[error(
        "{server} refused: the key has {siblings} siblings, and a put may leave at most {siblings_max}; \
         get the key, merge its siblings, and put the result with the context of that get"
    )]
    TooManySiblings {
        /// The server that refused.
        server: ServerName,
        /// Number of siblings of the key.
        siblings: u32,
        /// The most siblings that a put may leave.
        siblings_max: u32,
        /// Covers all siblings that this server holds.
        context: Context,
    },
    /// The write may take effect now, later or never. Write again, or read to find out.
    #[error("{0}: the write may take effect now, later or never")]
    Unknown(QuorumReport),
    /// Too few servers answered a read, or none could be reached. Nothing was written. Retry, or use a smaller quorum.
    #[error("{0}")]
    Unavailable(QuorumReport),
}

/// The kind of an [`Error`], for a `match` on what to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The servers or this client are overloaded. Nothing was written. Back off and retry.
    Overloaded,
    /// A server's disk is full. Nothing was written.
    DiskFull,
    /// Too few servers answered. Nothing was written. Try again.
    Unavailable,
    /// The write may take effect now, later or never, whatever the cause.
    Unknown,
    /// The key's siblings have to be merged first. Nothing was written.
    Siblings,
    /// The request or the client's configuration is wrong, so a retry would fail too. Nothing was written.
    Invalid,
}

impl Error {
    /// Classifies the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unknown(_) => ErrorKind::Unknown,
            Self::Unavailable(report) if report.has_full_disk() => ErrorKind::DiskFull,
            Self::Unavailable(report) if report.is_overloaded() => ErrorKind::Overloaded,
            Self::Refused { reason, .. } | Self::Connect { reason, .. } if reason.is_overload() => {
                ErrorKind::Overloaded
            }
            Self::Unavailable(_) | Self::Connect { .. } | Self::UnexpectedAnswer { .. } => {
                ErrorKind::Unavailable
            }
            Self::Siblings(_) | Self::TooManySiblings { .. } => ErrorKind::Siblings,
            Self::Usage(_) | Self::Rejected(_) | Self::WrongRing { .. } | Self::Refused { .. } => {
                ErrorKind::Invalid
            }
        }
    }

    /// Whether the write certainly has no effect, now or later.
    #[must_use]
    pub fn nothing_was_written(&self) -> bool {
        !matches!(self, Self::Unknown(_))
    }

    /// Whether a read has failed only because copies of its key are corrupt. If too many copies are corrupt, reads keep
    /// failing until the key is written again.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        let Self::Unavailable(report) = self else { return false };
        let failed =
            || report.owners.iter().map(|(_, report)| report).filter(|report| **report != OwnerReport::Ok);
        let is_corrupt = |report: &OwnerReport| matches!(report, OwnerReport::Failed(FailureReason::Corrupt));
        failed().next().is_some() && failed().all(is_corrupt)
    }

    /// Whether this error ends a [`Watch`](crate::watch::Watch): its arguments are wrong, there are too many watchers,
    /// or its servers now form another cluster.
    #[must_use]
    pub fn ends_watch(&self) -> bool {
        if let Self::Refused { reason, .. } | Self::Connect { reason, .. } = self {
            return matches!(reason, FailureReason::TooManyWaiters | FailureReason::ClusterReplaced);
        }
        matches!(self, Self::Usage(_) | Self::Rejected(_))
    }

    /// Whether a server has refused the client's ring, and has not sent a newer one.
    pub(crate) fn is_refusal_of_ring(&self) -> bool {
        let Self::Unavailable(report) = self else { return matches!(self, Self::WrongRing { .. }) };
        report.has_reason(|reason| *reason == FailureReason::Behind)
    }

    /// The error without the name of the server.
    pub fn reason(self) -> FailureReason {
        if let Self::Refused { reason, .. } = self { reason } else { self.to_string().into() }
    }
}

impl From<QuorumError> for Error {
    fn from(error: QuorumError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<ItemError> for Error {
    fn from(error: ItemError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<ServersError> for Error {
    fn from(error: ServersError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<NameError> for Error {
    fn from(error: NameError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Self {
        Self::Usage(error.to_string())
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Connect { server: "the network".into(), reason: error.to_string().into() }
    }
}

/// Several values of one key that were written concurrently, so that none replaces another.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the key has {} siblings, values that were written at the same time: merge them and put the result \
     with their context, or choose the latest", .values.len()
)]
pub struct Siblings {
    /// The values, latest first; `None` for a deletion.
    pub values: Vec<Option<Bytes>>,
    /// Covers exactly these values: a put with this context replaces them.
    pub context: Context,
}

/// A server that stood in for an owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandIn {
    /// The server. It does not own the key.
    pub server: ServerName,
    /// The owner. After a write, the server keeps a hint for it.
    pub owner: ServerName,
}

/// The servers that answered a request, and those that did not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumReport {
    /// The quorum that was missed.
    pub kind: QuorumKind,
    /// Number of answers that the request needed.
    pub needed: usize,
    /// The servers that were asked, with their answers.
    pub owners: Vec<(ServerName, OwnerReport)>,
    /// The servers that stood in for owners.
    pub stand_ins: Vec<StandIn>,
    /// How long the request waited for answers.
    pub waited: Duration,
}

/// The quorum that a request has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumKind {
    /// A coordinator found too few owners to acknowledge a write.
    Write,
    /// A coordinator found too few owners to agree on a read.
    Read,
    /// No server could be found to coordinate.
    Coordinator,
    /// The client shed the operation without sending it, because earlier ones took too long.
    NotSent,
}

/// The answer of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnerReport {
    /// The server answered successfully.
    Ok,
    /// The server did not answer in time.
    TimedOut,
    /// The server answers by UDP, but no connection to this TCP port can be opened. Values over a kilobyte need TCP.
    NoStream {
        /// The port.
        port: u16,
    },
    /// The server closed the connection instead of answering.
    Closed,
    /// The server failed or refused, for this reason.
    Failed(FailureReason),
}

impl QuorumReport {
    /// The number of servers that answered successfully, stand-ins included.
    #[must_use]
    pub fn acked(&self) -> usize {
        let owners = self.owners.iter().filter(|(_, report)| *report == OwnerReport::Ok).count();
        owners + self.stand_ins.len()
    }

    /// Whether the client or a server shed the request because of overload.
    #[must_use]
    pub fn is_overloaded(&self) -> bool {
        self.kind == QuorumKind::NotSent || self.has_reason(FailureReason::is_overload)
    }

    /// Whether the change was refused because a long script or transaction has reserved the register. It may succeed
    /// afterwards.
    #[doc(hidden)]
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.has_reason(|reason| *reason == FailureReason::Held)
    }

    /// Whether a server refused a write because its disk is full.
    #[must_use]
    pub fn has_full_disk(&self) -> bool {
        self.has_reason(FailureReason::is_full_disk)
    }

    /// Whether some server has failed for a reason that `is_meant` accepts.
    pub fn has_reason(&self, is_meant: impl Fn(&FailureReason) -> bool) -> bool {
        self.owners
            .iter()
            .any(|(_, report)| matches!(report, OwnerReport::Failed(reason) if is_meant(reason)))
    }
}

impl fmt::Display for QuorumReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let acked = self.acked();
        let needed = self.needed;
        match self.kind {
            // The count alone would contradict itself: the answers were enough, but from the wrong servers.
            QuorumKind::Write | QuorumKind::Read if acked >= needed => write!(
                f,
                "the request needs a quorum in each datacenter of its scope, and during a membership change one of \
                 the old owners and one of the new; the answers do not make all of these"
            )?,
            QuorumKind::Write => write!(f, "the write needs {needed} servers, and {acked} confirmed it")?,
            QuorumKind::Read => write!(f, "the read needs {needed} servers, and {acked} answered")?,
            QuorumKind::Coordinator => write!(f, "no server answered")?,
            QuorumKind::NotSent => {
                write!(f, "overloaded: the servers are busy with earlier requests; try again later")?;
            }
        }
        for (index, (server, report)) in self.owners.iter().enumerate() {
            f.write_str(if index == 0 { " (" } else { ", " })?;
            match report {
                OwnerReport::Ok => write!(f, "{server} ok")?,
                OwnerReport::TimedOut => write!(f, "{server} did not answer in {}", Seconds(self.waited))?,
                OwnerReport::NoStream { port } => {
                    write!(
                        f,
                        "{server} answers by UDP but not by TCP port {port}: is a firewall in between?"
                    )?;
                }
                OwnerReport::Closed => write!(f, "{server} closed the connection")?,
                OwnerReport::Failed(reason) => write!(f, "{server} failed: {reason}")?,
            }
        }
        for StandIn { server, owner } in &self.stand_ins {
            write!(f, ", {server} stood in for {owner}")?;
        }
        if self.owners.is_empty() { Ok(()) } else { f.write_str(")") }
    }
}

/// Formats a duration for people: `1 s`, `0.9 s`, `45 ms`.
struct Seconds(Duration);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = (self.0.as_millis() + 50) / 100;
        match (self.0.as_millis(), tenths % 10) {
            (ms @ 0..100, _) => write!(f, "{ms} ms"),
            (_, 0) => write!(f, "{} s", tenths / 10),
            (_, tenth) => write!(f, "{}.{tenth} s", tenths / 10),
        }
    }
}

/// The error for reaching a limit on waiters that belongs to no single server. `awaited` takes the place of the
/// server's name.
pub fn too_many_waiters(awaited: &str) -> Error {
    Error::Connect { server: awaited.into(), reason: FailureReason::TooManyWaiters }
}

/// The error for an answer of the wrong type.
pub fn unexpected_answer(server: String) -> Error {
    Error::UnexpectedAnswer { server, reason: FailureReason::UnexpectedAnswer }
}

/// The error that aborts a `Get::if_short` whose answer exceeds a datagram.
pub(crate) fn long_answer(server: ServerName) -> Error {
    Error::Refused { server, reason: FailureReason::LongAnswer }
}

fn wrong_ring(server: &ServerName, theirs: &str, ours: &str) -> String {
    // A server that moves to another view refuses all requests under way, and names the ring that it moves to.
    if theirs == ours {
        return format!("{server} is only now entering the ring of this client: try again");
    }
    format!(
        "{server} is on another ring ({theirs}) than this client ({ours}): give both the same servers.txt"
    )
}

/// The report if no server has answered since `start`.
pub fn no_server(owners: Vec<(ServerName, OwnerReport)>, start: Instant) -> QuorumReport {
    let waited = start.elapsed();
    QuorumReport { kind: QuorumKind::Coordinator, needed: 1, owners, stand_ins: Vec::new(), waited }
}

/// The error of a read that too few of these owners have answered.
pub fn no_read_quorum(needed: usize, owners: Vec<(ServerName, OwnerReport)>, start: Instant) -> Error {
    Error::Unavailable(QuorumReport { kind: QuorumKind::Read, needed, ..no_server(owners, start) })
}

#[cfg(test)]
mod tests {
    use dkvs_net::CallError;
    use dkvs_proto::message::Refusal;

    use super::*;

    #[test]
    fn a_missed_quorum_names_who_answered_and_who_did_not() {
        let name = |port| ServerName::new("127.0.0.1", port).unwrap();
        let report = QuorumReport {
            kind: QuorumKind::Write,
            needed: 2,
            owners: vec![
                (name(1234), OwnerReport::Ok),
                (name(1235), OwnerReport::TimedOut),
                (name(1236), OwnerReport::Failed(FailureReason::Overloaded)),
                (name(1237), OwnerReport::Closed),
            ],
            stand_ins: Vec::new(),
            waited: Duration::from_millis(980),
        };
        assert_eq!(
            Error::Unknown(report.clone()).to_string(),
            "the write needs 2 servers, and 1 confirmed it (127.0.0.1:1234 ok, 127.0.0.1:1235 did not answer in 1 s, \
             127.0.0.1:1236 failed: overloaded, 127.0.0.1:1237 closed the connection): the write may take effect \
             now, later or never"
        );
        let stand_ins = vec![StandIn { server: name(1237), owner: name(1235) }];
        let owners = vec![(name(1235), OwnerReport::TimedOut)];
        let report = QuorumReport { stand_ins, owners, ..report };
        assert_eq!(
            Error::Unavailable(report).to_string(),
            "the write needs 2 servers, and 1 confirmed it (127.0.0.1:1235 did not answer in 1 s, \
             127.0.0.1:1237 stood in for 127.0.0.1:1235)"
        );
    }

    #[test]
    fn overload_has_one_kind_wherever_it_is_noticed() {
        let server = ServerName::new("127.0.0.1", 1).unwrap();
        let report = |reason: FailureReason| {
            no_server(vec![(server.clone(), OwnerReport::Failed(reason))], Instant::now())
        };
        let busy = CallError::Overloaded { repeated: false, is_busy: true };
        for reason in [FailureReason::from(&Refusal::Overloaded), (&busy).into(), (&CallError::Full).into()] {
            assert_eq!(Error::Unavailable(report(reason.clone())).kind(), ErrorKind::Overloaded, "{reason}");
            assert_eq!(Error::Unknown(report(reason)).kind(), ErrorKind::Unknown);
        }
        let stopping = report(FailureReason::from(&Refusal::Stopping));
        assert_eq!(Error::Unavailable(stopping.clone()).kind(), ErrorKind::Unavailable);
        let not_sent = QuorumReport { kind: QuorumKind::NotSent, ..stopping };
        assert_eq!(Error::Unavailable(not_sent).kind(), ErrorKind::Overloaded);
    }

    #[test]
    fn the_kind_follows_the_variant_of_a_reason_and_not_its_text() {
        let server = ServerName::new("127.0.0.1", 1).unwrap();
        let kind = |reason| {
            let owners = vec![(server.clone(), OwnerReport::Failed(reason))];
            Error::Unavailable(no_server(owners, Instant::now())).kind()
        };
        let full = Refusal::DiskFull { path: "data".into(), free: 1, needed: 2 };
        for reason in [FailureReason::from(&full), FailureReason::OwnersFull] {
            assert_eq!(kind(reason.to_string().into()), ErrorKind::Unavailable);
            assert_eq!(kind(reason), ErrorKind::DiskFull);
        }
    }

    #[test]
    fn durations_read_well() {
        let texts =
            [7, 99, 100, 949, 951, 1_000, 12_340].map(|ms| Seconds(Duration::from_millis(ms)).to_string());
        assert_eq!(texts, ["7 ms", "99 ms", "0.1 s", "0.9 s", "1 s", "1 s", "12.3 s"]);
    }
}
