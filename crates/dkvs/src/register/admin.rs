//! Status and repair of registers, for operators: what a cluster and its servers report about them.

use dkvs_core::keyspace::Keyspace;
use dkvs_core::membership::view::Features;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_driver::admin::request::{ServerRef, nonsense};
use dkvs_driver::error::Error;
use dkvs_driver::into_bytes::IntoBytes;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::register::RegisterReport;
use tokio::time::Instant;

use super::RegisterStatus;
use crate::client::Client;

impl Client {
    /// Whether the cluster is known to have registers, which requires that all servers have been in contact once.
    /// [`Client::refresh`] updates the answer.
    #[must_use]
    pub fn has_registers(&self) -> bool {
        self.driver.snapshot().ring.features().has_met()
    }

    /// The acceptors of the registers with this key. The first one that is up proposes.
    #[must_use]
    pub fn register_owners(&self, key: &[u8]) -> Vec<ServerIndex> {
        self.driver.snapshot().ring.group(Partition::of_key(key)).owners.clone()
    }

    /// The state of a server's registers; `None` if the cluster has none yet. Needs the role admin.
    ///
    /// # Errors
    /// [`Error::Connect`] if the server does not answer.
    pub async fn register_status(
        &self,
        server: impl Into<ServerRef>,
    ) -> Result<Option<RegisterStatus>, Error> {
        let (known, server) = self.driver.find(server.into()).await?;
        if !known.ring.features().has_met() {
            // The client's view may be stale, so the server's own view decides whether it supports the request.
            let answer = self.driver.ask_admin(&known, server, AdminRequest::Ring).await?;
            let has_registers = matches!(
                answer,
                AdminAnswer::Ring(ring, _) if Features(ring.view.protocol).has_met()
            );
            if !has_registers {
                return Ok(None);
            }
        }
        let answer = self.driver.ask_admin(&known, server, AdminRequest::Registers).await?;
        let AdminAnswer::Registers(report) = answer else { return Err(nonsense(&known, server)) };
        Ok(Some(report))
    }

    /// One server's promise and state for a register. It changes nothing. Needs the role admin.
    ///
    /// `db` is the number of a Redis database, so the namespace 1 is database 101. In a bundle, every key stands for
    /// its one register.
    ///
    /// # Errors
    /// [`Error::Connect`] if the server does not answer.
    pub async fn explain_register<K>(
        &self,
        server: impl Into<ServerRef>,
        db: u8,
        key: impl IntoBytes<K>,
    ) -> Result<RegisterReport, Error> {
        let deadline = Instant::now() + self.timeout();
        let (mut snapshot, mut server) = self.driver.find(server.into()).await?;
        self.driver.with_registers(deadline).await?;
        let register = match self.driver.keyspace(db, deadline).await? {
            Keyspace::Bundle(stored) => self.driver.bundle(stored),
            Keyspace::Registers(namespace) => self.driver.register(namespace, key),
            Keyspace::Quorum => {
                return Err(Error::Usage(format!("database {db} has quorum keys: use Client::explain")));
            }
        };
        register.check()?;
        loop {
            let request =
                AdminRequest::ExplainRegister { ring: snapshot.ring.id(), name: register.name.clone() };
            match self.driver.ask_admin(&snapshot, server, request).await {
                Ok(AdminAnswer::Register(report)) => return Ok(report),
                Ok(_) => return Err(nonsense(&snapshot, server)),
                Err(error) => self.driver.follow(&snapshot, error, deadline).await?,
            }
            (snapshot, server) = self.driver.find(ServerRef::Name(snapshot.name(server))).await?;
        }
    }

    /// Lets all servers vote with the registers that they hold, although their disks were rolled back or are corrupt.
    /// **Registers may revert to older values.** `epoch` is that of the view that the operator has seen. Returns the
    /// new epoch.
    ///
    /// # Errors
    /// The same as for [`Client::change`].
    pub async fn recover_registers(&self, epoch: u64) -> Result<u64, Error> {
        let before =
            self.driver.with_registers(Instant::now() + self.timeout()).await?.ring.features().recoveries();
        self.command(AdminRequest::RecoverRegisters { epoch }, epoch, |view| {
            view.features().recoveries() > before
        })
        .await
    }
}
