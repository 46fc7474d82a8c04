//! Status and repair of registers, for operators: what a cluster and its servers report about them.

use dkvs_core::membership::view::{Db0, Features};
use dkvs_core::register::bundle::BUNDLES;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_driver::admin::request::{ServerRef, nonsense};
use dkvs_driver::error::Error;
use dkvs_driver::into_bytes::IntoBytes;
use dkvs_proto::message::admin::{AdminAnswer, AdminRequest};
use dkvs_proto::message::refused::RefusalReason;
use dkvs_proto::message::register::{RefusedCommand, RegisterReport, RegistersReport, Voting};
use tokio::time::Instant;

use crate::client::Client;

/// The registers of one server. The counts of commands cover those that it has proposed since its start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegisterStatus {
    /// Whether the server votes as an acceptor.
    pub voting: Voting,
    /// The number of registers with a value that the server stores.
    pub registers: u64,
    /// The number of deleted registers that the server stores.
    pub tombstones: u64,
    /// The bytes of values and tombstones together.
    pub bytes: u64,
    /// Commands that were decided.
    pub done: u64,
    /// Commands that had no effect.
    pub not_done: u64,
    /// Commands with an unknown outcome. Their clients may have learned it from another proposer.
    pub unknown: u64,
    /// Decided commands whose condition did not hold.
    pub conflicts: u64,
    /// Paxos rounds that were preempted by a higher one. They are rare, unless two servers propose for the same keys.
    pub refused_rounds: u64,
    /// The server's setting for Redis database 0, if that is `quorum` or `atomic`. [`Client::redis_db0`] returns the
    /// mode in force.
    pub redis_db0: Option<Db0>,
    /// The commands that its Redis front end has refused in database 0, because they need registers, and how often.
    pub refused_commands: Vec<(String, u64)>,
    /// All commands that its Redis front end has refused although Redis would have run them.
    pub refusals: Vec<RedisRefusal>,
}

/// The refusals of one Redis command for one reason.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RedisRefusal {
    /// The command, in upper case.
    pub command: String,
    /// Why it was refused.
    pub reason: RefusalReason,
    /// How often, since the server's start.
    pub count: u64,
}

impl RegisterStatus {
    fn of(report: RegistersReport) -> Self {
        let RegistersReport { voting, registers, tombstones, bytes, done, not_done, unknown, .. } = report;
        let RegistersReport { conflicts, refused_rounds, redis_db0, refused_commands, .. } = report;
        let refusal = |refused: &RefusedCommand| {
            let (command, reason) = refused.command_and_reason();
            RedisRefusal { command: command.into(), reason, count: refused.count }
        };
        let refusals: Vec<_> = refused_commands.iter().map(refusal).collect();
        let of_db0 = refusals.iter().filter(|refusal| refusal.reason == RefusalReason::QuorumKeys);
        let refused_commands = of_db0.map(|refusal| (refusal.command.clone(), refusal.count)).collect();
        Self {
            voting,
            registers,
            tombstones,
            bytes,
            done,
            not_done,
            unknown,
            conflicts,
            refused_rounds,
            redis_db0,
            refused_commands,
            refusals,
        }
    }
}

impl Client {
    /// Whether the cluster is known to have registers, which requires that all servers have been in contact once.
    /// [`Client::refresh`] updates the answer.
    #[must_use]
    pub fn has_registers(&self) -> bool {
        self.driver.snapshot().ring.features().has_met()
    }

    /// The kind of keys in Redis database 0, as far as the client knows. [`Client::refresh`] updates the answer.
    #[must_use]
    pub fn redis_db0(&self) -> Db0 {
        self.driver.snapshot().ring.features().db0()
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
                AdminAnswer::Ring(ring) | AdminAnswer::ScopedRing(ring, _)
                    if Features(ring.view.protocol).has_met()
            );
            if !has_registers {
                return Ok(None);
            }
        }
        let answer = self.driver.ask_admin(&known, server, AdminRequest::Registers).await?;
        let AdminAnswer::Registers(report) = answer else { return Err(nonsense(&known, server)) };
        Ok(Some(RegisterStatus::of(report)))
    }

    /// One server's promise and state for a register. It changes nothing. Needs the role admin.
    ///
    /// In the databases 16 to 31 every key stands for the one register of its bundle.
    ///
    /// # Errors
    /// [`Error::Connect`] if the server does not answer.
    pub async fn explain_register<K>(
        &self,
        server: impl Into<ServerRef>,
        db: u8,
        key: impl IntoBytes<K>,
    ) -> Result<RegisterReport, Error> {
        let register =
            if BUNDLES.contains(&db) { self.driver.bundle(db) } else { self.driver.any_register(db, key) };
        let deadline = Instant::now() + self.timeout();
        register.check()?;
        let (mut snapshot, mut server) = self.driver.find(server.into()).await?;
        self.driver.with_registers(deadline).await?;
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
