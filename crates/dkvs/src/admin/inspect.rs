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
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest, MemoryReport};
pub use dkvs_proto::message::admin::{
    HintReport, KeyReport, LagReport as Lag, Liveness, Operation, PeerReport as Peer, RequestsReport,
    ScanEntry as Entry, SiblingReport, SiblingState, StatusReport as Status,
};
use dkvs_proto::message::client::Token;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::Client;

/// The maximum bytes of keys and values in one page.
const PAGE_LEN: u32 = 256 * 1024;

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
        let status = self.status_on(&snapshot, server).await?;
        if status.ring != snapshot.ring.id() {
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
        let id = snapshot.ring.id();
        let is_elsewhere = |status: &Result<Status, _>| status.as_ref().is_ok_and(|status| status.ring != id);
        if statuses.iter().any(is_elsewhere)
            && let Some(newer) = self.newer_than(&snapshot, time_max).await
        {
            return (newer.ring.clone(), self.statuses_on(&newer, time_max).await);
        }
        (snapshot.ring.clone(), statuses)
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
        Ok(Page { entries: page.entries, next: page.next.map(|token| token.0) })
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
        let ask = |server| self.status_within(snapshot, server, time_max);
        join_all(snapshot.ring.servers().indices().map(ask)).await
    }

    pub(crate) async fn status_within(
        &self,
        snapshot: &Snapshot,
        server: ServerIndex,
        time_max: Duration,
    ) -> Result<Status, Error> {
        timeout(time_max, self.status_on(snapshot, server)).await.unwrap_or_else(|_| {
            let reason = format!("it did not answer in {} ms", time_max.as_millis()).into();
            Err(Error::Connect { server: snapshot.name(server).to_string(), reason })
        })
    }

    async fn status_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Result<Status, Error> {
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::Status).await?;
        let AdminAnswer::Status(report) = answer else { return Err(nonsense(snapshot, server)) };
        Ok(*report)
    }

    pub(crate) async fn disk_capacity_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Option<u64> {
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::DiskCapacity).await;
        if let Ok(AdminAnswer::DiskCapacity(capacity)) = answer { capacity } else { None }
    }

    pub(crate) async fn memory_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Option<MemoryReport> {
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::Memory).await;
        if let Ok(AdminAnswer::Memory(report)) = answer { report } else { None }
    }

    pub(crate) async fn lags_on(&self, snapshot: &Snapshot, server: ServerIndex) -> Vec<Lag> {
        if snapshot.ring.datacenters().len() < 2 {
            return Vec::new();
        }
        let answer = self.driver.ask_admin(snapshot, server, AdminRequest::Lag).await;
        if let Ok(AdminAnswer::Lag(reports)) = answer { reports } else { Vec::new() }
    }
}
