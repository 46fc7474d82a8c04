//! Errors. Each variant tells the caller what to do. A missed quorum comes with a [`QuorumReport`] of each server's
//! answer.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use dkvs_core::item::ItemError;
use dkvs_core::quorum::QuorumError;
use dkvs_core::ring::servers::{NameError, ServerName, ServersError};
use dkvs_net::CallError;
use dkvs_net::config::ConfigError;
use dkvs_proto::message::Refusal;
use tokio::time::Instant;

use crate::quorum_keys::context::Context;

/// Why an operation did not succeed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The call is invalid and must be fixed. Nothing was sent.
    #[error("{0}")]
    Usage(String),
    /// A server cannot be reached or does not exist. Nothing was written.
    #[error("cannot reach {server}: {reason}")]
    Connect {
        /// The server, as the caller gave it.
        server: String,
        /// The reason.
        reason: String,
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
        reason: String,
    },
    /// A get found siblings where the caller wanted [one value](crate::Got::value). Nothing was written.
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
            Self::Refused { reason, .. } | Self::Connect { reason, .. } if is_overload(reason) => {
                ErrorKind::Overloaded
            }
            Self::Unavailable(_) | Self::Connect { .. } => ErrorKind::Unavailable,
            Self::Siblings(_) | Self::TooManySiblings { .. } => ErrorKind::Siblings,
            Self::Usage(_) | Self::WrongRing { .. } | Self::Refused { .. } => ErrorKind::Invalid,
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
        let is_corrupt =
            |report: &OwnerReport| matches!(report, OwnerReport::Failed(reason) if reason == CORRUPT);
        failed().next().is_some() && failed().all(is_corrupt)
    }

    /// Whether this error ends a [`Watch`](crate::Watch): its arguments are wrong, there are too many watchers, or its
    /// servers now form another cluster.
    #[must_use]
    pub fn ends_watch(&self) -> bool {
        if let Self::Refused { reason, .. } | Self::Connect { reason, .. } = self {
            return [TOO_MANY_WAITERS, REPLACED].contains(&&**reason);
        }
        matches!(self, Self::Usage(_))
    }

    /// Whether a server has refused the client's ring, and has not sent a newer one.
    pub(crate) fn is_refusal_of_ring(&self) -> bool {
        let Self::Unavailable(report) = self else { return matches!(self, Self::WrongRing { .. }) };
        report
            .owners
            .iter()
            .any(|(_, report)| matches!(report, OwnerReport::Failed(reason) if reason == BEHIND))
    }

    /// The text of the error without the name of the server.
    pub(crate) fn reason(self) -> String {
        if let Self::Refused { reason, .. } = self { reason } else { self.to_string() }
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
        Self::Connect { server: "the network".into(), reason: error.to_string() }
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
    Failed(String),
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
        let is_busy =
            |report: &OwnerReport| matches!(report, OwnerReport::Failed(reason) if is_overload(reason));
        self.kind == QuorumKind::NotSent || self.owners.iter().any(|(_, report)| is_busy(report))
    }

    /// Whether the change was refused because a long script or transaction has reserved the register. It may succeed
    /// afterwards.
    #[doc(hidden)]
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.owners.iter().any(|(_, report)| matches!(report, OwnerReport::Failed(why) if why == HELD))
    }

    /// Whether a server refused a write because its disk is full.
    #[must_use]
    pub fn has_full_disk(&self) -> bool {
        let is_full =
            |report: &OwnerReport| matches!(report, OwnerReport::Failed(why) if why.starts_with(DISK_FULL));
        self.owners.iter().any(|(_, report)| is_full(report))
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

/// The prefix of the reason that a full disk is reported with.
const DISK_FULL: &str = "disk full";

/// The report of a proposer that has settled a change as refused.
pub(crate) const NO_SPACE: &str = "disk full: too few owners have space; see 'dkvs-client status'";

const CORRUPT: &str = "its copy of the key is corrupt or outdated, and being repaired from the other owners";

/// The reason that a proposer gives while a long script or transaction has reserved the register.
pub(crate) const HELD: &str = "a long script or transaction holds the key";

/// The reason that a server gives when it sheds load.
pub(crate) const OVERLOADED: &str = "overloaded";

pub(crate) const TOO_MANY_WAITERS: &str = "overloaded: too many are waiting; try again later";

pub(crate) const REPLACED: &str =
    "its servers now form another cluster, perhaps one that was rebuilt from a backup; connect again";

/// The error for reaching a limit on waiters that belongs to no single server. `awaited` takes the place of the
/// server's name.
pub(crate) fn too_many_waiters(awaited: &str) -> Error {
    Error::Connect { server: awaited.into(), reason: TOO_MANY_WAITERS.into() }
}

/// Whether `reason` means overload. It compares texts, because reports carry their reasons as text.
fn is_overload(reason: &str) -> bool {
    reason == OVERLOADED || reason == TOO_MANY_WAITERS || reason == CallError::Full.to_string()
}

/// The reason that aborts a `Get::if_short` whose answer exceeds a datagram. Callers never see it.
pub(crate) const LONG_ANSWER: &str = "the answer does not fit a datagram";

pub(crate) fn long_answer(server: ServerName) -> Error {
    Error::Refused { server, reason: LONG_ANSWER.into() }
}

/// Why a server that refuses the client's ring counts as down, if it has no newer view.
pub(crate) const BEHIND: &str = "it has yet to learn the membership, or has left the cluster";

fn wrong_ring(server: &ServerName, theirs: &str, ours: &str) -> String {
    // A server that moves to another view refuses all requests under way, and names the ring that it moves to.
    if theirs == ours {
        return format!("{server} is only now entering the ring of this client: try again");
    }
    format!(
        "{server} is on another ring ({theirs}) than this client ({ours}): give both the same servers.txt"
    )
}

/// Describes a server's refusal.
pub(crate) fn in_words(refusal: &Refusal) -> String {
    match refusal {
        Refusal::Overloaded => OVERLOADED.into(),
        Refusal::AnotherServer => "another server has taken over its address".into(),
        Refusal::WrongRing { ring } => {
            format!("it has yet to learn the membership, or its servers.txt differs (ring {ring})")
        }
        Refusal::NoVote => {
            "it does not vote on registers: its disk is not confirmed yet, or has lost votes".into()
        }
        Refusal::NotOwner => "it does not own the key".into(),
        Refusal::BadContext => "the context is corrupt, too old, or of another key: get the key again".into(),
        Refusal::TooLong { what, len, len_max } => {
            format!("the {what} has {len} bytes; at most {len_max} are allowed")
        }
        Refusal::Invalid(reason) => reason.clone(),
        Refusal::Storage(reason) => format!("its storage failed: {reason}"),
        Refusal::Stopping => "it is stopping".into(),
        Refusal::DiskFull { path, free, needed } => {
            format!("{DISK_FULL}: {path} has {free} bytes free, but needs {needed}")
        }
        Refusal::Damaged => CORRUPT.into(),
        Refusal::TooManySiblings { siblings, .. } => {
            format!("the key has {siblings} siblings, too many for a put")
        }
    }
}

/// The report if no server has answered since `start`.
pub(crate) fn no_server(owners: Vec<(ServerName, OwnerReport)>, start: Instant) -> QuorumReport {
    let waited = start.elapsed();
    QuorumReport { kind: QuorumKind::Coordinator, needed: 1, owners, stand_ins: Vec::new(), waited }
}

pub(crate) fn no_read_quorum(needed: usize, owners: Vec<(ServerName, OwnerReport)>, start: Instant) -> Error {
    Error::Unavailable(QuorumReport { kind: QuorumKind::Read, needed, ..no_server(owners, start) })
}

#[cfg(test)]
mod tests {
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
                (name(1236), OwnerReport::Failed("overloaded".into())),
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
        let report =
            |reason: String| no_server(vec![(server.clone(), OwnerReport::Failed(reason))], Instant::now());
        let busy = CallError::Overloaded { repeated: false, is_busy: true };
        for reason in [in_words(&Refusal::Overloaded), busy.to_string(), CallError::Full.to_string()] {
            assert_eq!(Error::Unavailable(report(reason.clone())).kind(), ErrorKind::Overloaded, "{reason}");
            assert_eq!(Error::Unknown(report(reason)).kind(), ErrorKind::Unknown);
        }
        let stopping = report(in_words(&Refusal::Stopping));
        assert_eq!(Error::Unavailable(stopping.clone()).kind(), ErrorKind::Unavailable);
        let not_sent = QuorumReport { kind: QuorumKind::NotSent, ..stopping };
        assert_eq!(Error::Unavailable(not_sent).kind(), ErrorKind::Overloaded);
    }

    #[test]
    fn durations_read_well() {
        let texts =
            [7, 99, 100, 949, 951, 1_000, 12_340].map(|ms| Seconds(Duration::from_millis(ms)).to_string());
        assert_eq!(texts, ["7 ms", "99 ms", "0.1 s", "0.9 s", "1 s", "1 s", "12.3 s"]);
    }
}
