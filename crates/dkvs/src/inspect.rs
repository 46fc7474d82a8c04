//! Asks servers for their status and their data.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::Socket;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, PeerReport, ScanPage, StatusReport};
pub use dkvs_proto::message::admin::{
    HintReport, KeyReport, Liveness, Operation, RequestsReport, SiblingReport, SiblingState,
};
use dkvs_proto::message::client::Token;
use futures::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::Client;
use crate::client::check_key;
use crate::error::Error;
use crate::into_bytes::IntoBytes;
use crate::snapshot::Snapshot;

/// The most bytes of keys and values in one page.
const PAGE_LEN: u32 = 256 * 1024;

/// A server that is asked about itself: its name, or its place on the present [ring](Client::ring). The place may
/// change when servers come or go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerRef {
    /// The place on the present ring.
    Index(ServerIndex),
    /// The name.
    Name(ServerName),
}

impl From<ServerIndex> for ServerRef {
    fn from(server: ServerIndex) -> Self {
        Self::Index(server)
    }
}

impl From<&ServerName> for ServerRef {
    fn from(server: &ServerName) -> Self {
        Self::Name(server.clone())
    }
}

/// The status of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its version of DKVS.
    pub version: String,
    /// The fingerprint of its ring, 16 hexadecimal digits.
    pub ring: String,
    /// Time since its start.
    pub uptime: Duration,
    /// Keys with a value. An expired value counts until its bytes are dropped.
    pub keys: u64,
    /// Deleted and expired keys that the server still remembers.
    pub tombstones: u64,
    /// Bytes of keys and values stored.
    pub bytes: u64,
    /// Its data directory; empty if the data is in memory.
    pub data_dir: String,
    /// The most that the clock of another server was ahead, if this server ignored it.
    pub clock_skew: Duration,
    /// Datagrams that it dropped because they were foreign, damaged or malformed.
    pub junk_datagrams: u64,
    /// The reason why it takes no writes, unless its disk is merely [full](Status::is_full). [`Client::health`] tells
    /// more.
    pub poisoned: Option<String>,
    /// Free bytes on its disk; `None` if the data is in memory, or the system does not know.
    pub disk_free: Option<u64>,
    /// Free bytes that it needs to accept puts.
    pub disk_free_min: u64,
    /// Damaged records that it has found since its start.
    pub damaged_found: u64,
    /// Damaged records that are not repaired yet.
    pub damaged_waiting: u64,
    /// Completed searches for damage through all its records since its start.
    pub scrubs: u64,
    /// Puts since its start that left a key with many siblings (`siblings_warn`).
    pub siblings_warned: u64,
    /// Partitions that it must read before it can compare them with other servers.
    pub partitions_unread: u64,
    /// Deleted keys that it has removed from its disk since its start.
    pub reaped: u64,
    /// The longest time since its start for which all requests had to wait for the server's own work.
    pub longest_turn: Duration,
    /// The longest time after the end of all faults until all servers hold the same records. It follows from
    /// the configuration and the amount of data, and assumes that requests leave time for comparisons. `None`
    /// if servers do not compare their records.
    pub converges: Option<Duration>,
    /// The number of the cluster's secret that it uses. `None` without secrets, and 0 if it has some and uses none.
    pub secret: Option<u16>,
    /// The numbers of the secrets from which its callers have shown credentials in the last minute.
    pub secrets_shown: Vec<u16>,
    /// Clients' requests since its start, by operation.
    pub requests: Vec<RequestsReport>,
    /// Its view of the other servers.
    pub peers: Vec<Peer>,
}

/// One server's view of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The other server.
    pub server: ServerIndex,
    /// Whether the other server answers.
    pub liveness: Liveness,
    /// Time since the last change of `liveness`.
    pub since: Duration,
    /// The reason for `liveness`.
    pub reason: String,
    /// Hints that wait for the other server: writes that it has missed.
    pub hints: u64,
    /// Bytes of these hints.
    pub hint_bytes: u64,
    /// Always 0. Anti-entropy finds the writes for which no hint was kept.
    #[deprecated(note = "use `differing_partitions`")]
    pub dirty_partitions: u64,
    /// Time since a comparison found the two equal; `None` if none did since the start.
    pub agreed: Option<Duration>,
    /// Partitions that differ, and wait for repair.
    pub differing_partitions: u64,
    /// Records that comparisons have copied between the two since the start.
    pub records_moved: u64,
}

impl Status {
    /// Whether the server refuses puts because its disk is full.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.disk_free.is_some_and(|free| free < self.disk_free_min)
    }
}

/// A key on a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value that a get would show.
    pub value: Bytes,
    /// Number of values that no other value has replaced.
    pub siblings: u32,
}

/// A part of a server's keys, and the place of the next part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// In the order of partitions, then keys.
    pub entries: Vec<Entry>,
    /// The argument `after` of the next call; `None` at the end.
    pub next: Option<Bytes>,
}

impl<S: Socket> Client<S> {
    /// Asks a server for its status. If it is on a newer ring, the client takes that ring, in which its peers count.
    ///
    /// # Errors
    /// [`Error::Connect`] when it does not answer, or is not in the cluster.
    pub async fn status(&self, server: impl Into<ServerRef>) -> Result<Status, Error> {
        let (snapshot, server) = self.find(server.into()).await?;
        let status = self.status_on(&snapshot, server).await?;
        if status.ring != snapshot.ring.id().to_string() {
            let deadline = Instant::now() + self.config().silence_max;
            let _ = timeout_at(deadline, self.outcome(&snapshot, server, deadline)).await;
        }
        Ok(status)
    }

    /// Asks all servers for their status at the same time. The answers are in the order of the ring that is
    /// returned with them. A server that takes longer than `time_max` counts as down. If a server is on a newer
    /// ring, the client takes that ring, and asks again.
    pub async fn statuses(&self, time_max: Duration) -> (Arc<Ring>, Vec<Result<Status, Error>>) {
        let snapshot = self.snapshot();
        let statuses = self.statuses_on(&snapshot, time_max).await;
        let id = snapshot.ring.id().to_string();
        let is_elsewhere = |status: &Result<Status, _>| status.as_ref().is_ok_and(|status| status.ring != id);
        if statuses.iter().any(is_elsewhere)
            && let Some(newer) = self.newer_than(&snapshot, time_max).await
        {
            return (newer.ring.clone(), self.statuses_on(&newer, time_max).await);
        }
        (snapshot.ring.clone(), statuses)
    }

    /// The latest ring, if the servers tell one in time that differs from this one.
    pub(crate) async fn newer_than(&self, snapshot: &Snapshot, time_max: Duration) -> Option<Arc<Snapshot>> {
        timeout(time_max, self.refresh()).await.ok()?.ok()?;
        Some(self.snapshot()).filter(|newer| newer.ring.id() != snapshot.ring.id())
    }

    pub(crate) async fn statuses_on(
        &self,
        snapshot: &Snapshot,
        time_max: Duration,
    ) -> Vec<Result<Status, Error>> {
        let ask = |server| async move {
            timeout(time_max, self.status_on(snapshot, server)).await.unwrap_or_else(|_| {
                let reason = format!("it did not answer in {} ms", time_max.as_millis());
                Err(Error::Connect { server: snapshot.name(server).to_string(), reason })
            })
        };
        join_all(snapshot.ring.servers().indices().map(ask)).await
    }

    async fn status_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Result<Status, Error> {
        match self.ask_admin(snapshot, server, AdminRequest::Status, false).await? {
            AdminAnswer::Status(report) => Ok(status(*report)),
            AdminAnswer::Ring(_)
            | AdminAnswer::Page(_)
            | AdminAnswer::Refused(_)
            | AdminAnswer::Key(_)
            | AdminAnswer::Cluster(_)
            | AdminAnswer::Changed { .. }
            | AdminAnswer::Health(_)
            | AdminAnswer::Undecided { .. } => Err(nonsense(snapshot, server)),
        }
    }

    /// Reads a page of all keys on a server, with those that it does not own. Start with `None`, and go on
    /// with the page's `next`.
    ///
    /// # Errors
    /// [`Error::Connect`] when it does not answer.
    pub async fn page(&self, server: impl Into<ServerRef>, after: Option<Bytes>) -> Result<Page, Error> {
        let request = AdminRequest::Scan { after: after.map(Token), len_max: PAGE_LEN };
        let (snapshot, server) = self.find(server.into()).await?;
        match self.ask_admin(&snapshot, server, request, true).await? {
            AdminAnswer::Page(page) => Ok(read_page(page)),
            AdminAnswer::Ring(_)
            | AdminAnswer::Status(_)
            | AdminAnswer::Refused(_)
            | AdminAnswer::Key(_)
            | AdminAnswer::Cluster(_)
            | AdminAnswer::Changed { .. }
            | AdminAnswer::Health(_)
            | AdminAnswer::Undecided { .. } => Err(nonsense(&snapshot, server)),
        }
    }

    /// Describes a server's own copy of a key, without the values. Ask all owners of the key to compare their
    /// copies.
    ///
    /// # Errors
    /// [`Error::Usage`] when the key's length is not allowed, [`Error::Connect`] when the server does not
    /// answer.
    pub async fn explain<K>(
        &self,
        server: impl Into<ServerRef>,
        key: impl IntoBytes<K>,
    ) -> Result<KeyReport, Error> {
        let key = key.into_bytes();
        check_key(&key)?;
        let deadline = Instant::now() + self.config().timeout;
        let (mut snapshot, mut server) = self.find(server.into()).await?;
        loop {
            let request = AdminRequest::Explain { ring: snapshot.ring.id(), key: key.clone() };
            match self.ask_admin(&snapshot, server, request, false).await {
                Ok(AdminAnswer::Key(report)) => return Ok(report),
                Ok(
                    AdminAnswer::Ring(_)
                    | AdminAnswer::Status(_)
                    | AdminAnswer::Page(_)
                    | AdminAnswer::Refused(_)
                    | AdminAnswer::Cluster(_)
                    | AdminAnswer::Changed { .. }
                    | AdminAnswer::Health(_)
                    | AdminAnswer::Undecided { .. },
                ) => return Err(nonsense(&snapshot, server)),
                Err(error) => self.follow(&snapshot, error, deadline).await?,
            }
            (snapshot, server) = self.find(ServerRef::Name(snapshot.name(server))).await?;
        }
    }

    /// The server's place on the latest ring.
    async fn find(&self, server: ServerRef) -> Result<(Arc<Snapshot>, ServerIndex), Error> {
        let name = match server {
            ServerRef::Index(server) => return Ok((self.snapshot(), server)),
            ServerRef::Name(name) => name,
        };
        let on_ring = || {
            let snapshot = self.snapshot();
            let place = snapshot.ring.servers().position(&name);
            place.map(|place| (snapshot, place))
        };
        if let Some(found) = on_ring() {
            return Ok(found);
        }
        self.refresh().await?;
        let reason = "it is not in the cluster".into();
        on_ring().ok_or_else(|| Error::Connect { server: name.to_string(), reason })
    }
}

fn nonsense(snapshot: &Snapshot, server: ServerIndex) -> Error {
    Error::Connect {
        server: snapshot.name(server).to_string(),
        reason: "it answered another question".into(),
    }
}

fn status(report: StatusReport) -> Status {
    Status {
        version: report.version,
        ring: report.ring.to_string(),
        uptime: Duration::from_millis(report.uptime_ms),
        keys: report.keys,
        tombstones: report.tombstones,
        bytes: report.bytes,
        data_dir: report.data_dir,
        clock_skew: Duration::from_millis(report.clock_skew_ms),
        junk_datagrams: report.junk_datagrams,
        poisoned: Some(report.poisoned).filter(|reason| !reason.is_empty()),
        disk_free: report.disk_free,
        disk_free_min: report.disk_free_min,
        damaged_found: report.damaged_found,
        damaged_waiting: report.damaged_waiting,
        scrubs: report.scrubs,
        siblings_warned: report.siblings_warned,
        partitions_unread: report.partitions_unread,
        reaped: report.reaped,
        longest_turn: Duration::from_micros(report.longest_turn_us),
        converges: report.converges_ms.map(Duration::from_millis),
        secret: (report.secret > 0 || !report.secrets_shown.is_empty()).then_some(report.secret),
        secrets_shown: report.secrets_shown,
        requests: report.requests,
        peers: report.peers.into_iter().map(peer).collect(),
    }
}

#[expect(deprecated, reason = "programs may still read the field")]
fn peer(report: PeerReport) -> Peer {
    Peer {
        server: report.server,
        liveness: report.liveness,
        since: Duration::from_millis(report.since_ms),
        reason: report.reason,
        hints: report.hints,
        hint_bytes: report.hint_bytes,
        dirty_partitions: 0,
        agreed: report.agreed_ms.map(Duration::from_millis),
        differing_partitions: report.differing_partitions,
        records_moved: report.records_moved,
    }
}

fn read_page(page: ScanPage) -> Page {
    let entry = |entry: dkvs_proto::message::admin::ScanEntry| Entry {
        key: entry.key,
        value: entry.value,
        siblings: entry.siblings,
    };
    Page { entries: page.entries.into_iter().map(entry).collect(), next: page.next.map(|token| token.0) }
}
