//! Asks servers for their status and their data.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_driver::admin::request::{ServerRef, nonsense};
use dkvs_driver::error::Error;
use dkvs_driver::into_bytes::IntoBytes;
use dkvs_driver::routing::snapshot::Snapshot;
use dkvs_net::join::join_all;
use dkvs_proto::message::admin::{
    AdminAnswer, AdminRequest, LagReport, MemoryReport, PeerReport, ScanEntry, ScanPage, StatusReport,
};
pub use dkvs_proto::message::admin::{
    HintReport, KeyReport, Liveness, Operation, RequestsReport, SiblingReport, SiblingState,
};
use dkvs_proto::message::client::Token;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::Client;

/// The maximum bytes of keys and values in one page.
const PAGE_LEN: u32 = 256 * 1024;

/// A server's status, and the commit that it was built from if it reports that.
type StatusWithCommit = (Status, Option<String>);

/// The status of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The server's version of DKVS.
    pub version: String,
    /// The id of its ring: a digest of 16 hexadecimal digits.
    pub ring: String,
    /// The time since the server started.
    pub uptime: Duration,
    /// Keys with a value. An expired value counts until its bytes are dropped.
    pub keys: u64,
    /// Tombstones of deleted and expired keys.
    pub tombstones: u64,
    /// Bytes of keys and values stored.
    pub bytes: u64,
    /// The server's data directory; empty if the data is in memory.
    pub data_dir: String,
    /// The largest lead of another server's clock that this server has ignored.
    pub clock_skew: Duration,
    /// Datagrams that it dropped as foreign, corrupt or malformed.
    pub junk_datagrams: u64,
    /// Why it refuses writes, unless its disk is merely [full](Status::is_full). See also [`Client::health`].
    pub poisoned: Option<String>,
    /// Free bytes on its disk; `None` if the data is in memory, or the kernel does not report them.
    pub disk_free: Option<u64>,
    /// Free bytes that it needs to accept puts.
    pub disk_free_min: u64,
    /// Corrupt records found since its start.
    pub damaged_found: u64,
    /// Corrupt records that await repair.
    pub damaged_waiting: u64,
    /// Scrubs (full scans for corruption) completed since its start.
    pub scrubs: u64,
    /// Puts since its start that left a key with many siblings (`siblings_warn`).
    pub siblings_warned: u64,
    /// Partitions that it must still read into its Merkle tree before anti-entropy can cover them.
    pub partitions_unread: u64,
    /// Tombstones that it has garbage-collected since its start.
    pub reaped: u64,
    /// The longest tick of its event loop since its start. All requests wait during a tick.
    pub longest_turn: Duration,
    /// An upper bound on the time from the last fault until all replicas agree. It is computed from the configuration
    /// and the amount of data, and assumes that requests leave time for anti-entropy. `None` if anti-entropy is off.
    pub converges: Option<Duration>,
    /// The number of the cluster key's secret that the server uses. `None` if the server has no secrets, and 0 if it
    /// has some but uses none.
    pub secret: Option<u16>,
    /// The numbers of the secrets behind the credentials that callers presented in the last minute.
    pub secrets_shown: Vec<u16>,
    /// Clients' requests since its start, by operation.
    pub requests: Vec<RequestsReport>,
    /// What the server knows of each other server.
    pub peers: Vec<Peer>,
}

/// What one server knows of another.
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
    /// The time since anti-entropy last found the two servers in sync; `None` if it has not since the start.
    pub agreed: Option<Duration>,
    /// Partitions that differ, and wait for repair.
    pub differing_partitions: u64,
    /// Records that anti-entropy has copied between the two since the start.
    pub records_moved: u64,
}

impl Status {
    /// Whether the server refuses puts because its disk is full.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.disk_free.is_some_and(|free| free < self.disk_free_min)
    }
}

/// How far another datacenter may be behind a server.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    /// The other datacenter.
    pub datacenter: String,
    /// The age of the server's oldest write that the datacenter may lack.
    pub age: Duration,
}

/// A key on a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value that a get would show.
    pub value: Bytes,
    /// The number of siblings.
    pub siblings: u32,
}

/// One page of a server's keys, with the cursor of the next page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The keys, ordered by partition and then by key.
    pub entries: Vec<Entry>,
    /// The argument `after` of the next call; `None` at the end.
    pub next: Option<Bytes>,
}

impl Client {
    /// Fetches a server's status. If the server has a newer ring, the client adopts it, as the peers' indices refer to
    /// it.
    ///
    /// # Errors
    /// [`Error::Connect`] when it does not answer, or is not in the cluster.
    pub async fn status(&self, server: impl Into<ServerRef>) -> Result<Status, Error> {
        let (snapshot, server) = self.driver.find(server.into()).await?;
        let (status, _) = self.status_on(&snapshot, server).await?;
        if status.ring != snapshot.ring.id().to_string() {
            let deadline = Instant::now() + self.driver.config().silence_max;
            let _ = timeout_at(deadline, self.driver.outcome(&snapshot, server, deadline)).await;
        }
        Ok(status)
    }

    /// Fetches the status of all servers concurrently, in the order of the returned ring. A server that takes longer
    /// than `time_max` counts as down. If a server has a newer ring, the client adopts it and asks again.
    pub async fn statuses(&self, time_max: Duration) -> (Arc<Ring>, Vec<Result<Status, Error>>) {
        let snapshot = self.driver.snapshot();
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

    /// How far each other datacenter may be behind a server. Empty unless the cluster has several.
    ///
    /// # Errors
    /// [`Error::Connect`] when the server does not answer, or is not in the cluster.
    pub async fn lags(&self, server: impl Into<ServerRef>) -> Result<Vec<Lag>, Error> {
        let (snapshot, server) = self.driver.find(server.into()).await?;
        self.lags_on(&snapshot, server).await
    }

    /// Reads one page of the keys that a server stores, including keys that it does not own. Start with `None`, and
    /// continue with the page's `next`.
    ///
    /// # Errors
    /// [`Error::Connect`] when it does not answer.
    pub async fn page(&self, server: impl Into<ServerRef>, after: Option<Bytes>) -> Result<Page, Error> {
        let request = AdminRequest::Scan { after: after.map(Token), len_max: PAGE_LEN };
        let (snapshot, server) = self.driver.find(server.into()).await?;
        let answer = self.driver.ask_admin(&snapshot, server, request).await?;
        let AdminAnswer::Page(page) = answer else { return Err(nonsense(&snapshot, server)) };
        Ok(read_page(page))
    }

    /// Describes one server's replica of a key, without the values. Ask every owner to compare the replicas.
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
        self.driver.check_key(&key)?;
        let deadline = Instant::now() + self.timeout();
        let (mut snapshot, mut server) = self.driver.find(server.into()).await?;
        loop {
            let request = AdminRequest::Explain { ring: snapshot.ring.id(), key: key.clone() };
            match self.driver.ask_admin(&snapshot, server, request).await {
                Ok(AdminAnswer::Key(report)) => return Ok(report),
                Ok(_) => return Err(nonsense(&snapshot, server)),
                Err(error) => self.driver.follow(&snapshot, error, deadline).await?,
            }
            (snapshot, server) = self.driver.find(ServerRef::Name(snapshot.name(server))).await?;
        }
    }

    /// Refreshes the ring within `time_max`, and returns the new snapshot if the ring has changed.
    pub(crate) async fn newer_than(&self, snapshot: &Snapshot, time_max: Duration) -> Option<Arc<Snapshot>> {
        timeout(time_max, self.refresh()).await.ok()?.ok()?;
        Some(self.driver.snapshot()).filter(|newer| newer.ring.id() != snapshot.ring.id())
    }

    async fn statuses_on(&self, snapshot: &Snapshot, time_max: Duration) -> Vec<Result<Status, Error>> {
        let answers = self.statuses_with_commits(snapshot, time_max).await;
        answers.into_iter().map(|answer| answer.map(|(status, _)| status)).collect()
    }

    pub(crate) async fn statuses_with_commits(
        &self,
        snapshot: &Snapshot,
        time_max: Duration,
    ) -> Vec<Result<StatusWithCommit, Error>> {
        let ask = |server| async move {
            timeout(time_max, self.status_on(snapshot, server)).await.unwrap_or_else(|_| {
                let reason = format!("it did not answer in {} ms", time_max.as_millis()).into();
                Err(Error::Connect { server: snapshot.name(server).to_string(), reason })
            })
        };
        join_all(snapshot.ring.servers().indices().map(ask)).await
    }

    async fn status_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Result<StatusWithCommit, Error> {
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::Status).await?;
        let AdminAnswer::Status(report) = answer else { return Err(nonsense(snapshot, server)) };
        let (version, commit) = match report.version.split_once('+') {
            Some((version, commit)) => (version.to_owned(), Some(commit.to_owned())),
            None => (report.version.clone(), None),
        };
        Ok((Status { version, ..status(*report) }, commit))
    }

    pub(crate) async fn disk_capacity_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Option<u64> {
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::DiskCapacity).await;
        if let Ok(AdminAnswer::DiskCapacity(capacity)) = answer { capacity } else { None }
    }

    pub(crate) async fn memory_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Option<MemoryReport> {
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::Memory).await;
        if let Ok(AdminAnswer::Memory(report)) = answer { report } else { None }
    }

    pub(crate) async fn lags_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Result<Vec<Lag>, Error> {
        if snapshot.ring.datacenters().len() < 2 {
            return Ok(Vec::new());
        }
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::Lag).await?;
        let AdminAnswer::Lag(reports) = answer else { return Err(nonsense(snapshot, server)) };
        let lag = |LagReport { datacenter, lag_ms }| Lag { datacenter, age: Duration::from_millis(lag_ms) };
        Ok(reports.into_iter().map(lag).collect())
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

fn peer(report: PeerReport) -> Peer {
    Peer {
        server: report.server,
        liveness: report.liveness,
        since: Duration::from_millis(report.since_ms),
        reason: report.reason,
        hints: report.hints,
        hint_bytes: report.hint_bytes,
        agreed: report.agreed_ms.map(Duration::from_millis),
        differing_partitions: report.differing_partitions,
        records_moved: report.records_moved,
    }
}

fn read_page(page: ScanPage) -> Page {
    let entry = |ScanEntry { key, value, siblings }| Entry { key, value, siblings };
    Page { entries: page.entries.into_iter().map(entry).collect(), next: page.next.map(|token| token.0) }
}
