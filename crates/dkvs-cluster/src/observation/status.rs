//! Answers admin requests: the server's ring, status, health and records.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dkvs_commands::merged_value;
use dkvs_core::causal::record::{Body, OpId, Record, Sibling, Write};
use dkvs_core::merging::MergedValue;
use dkvs_core::merkle::EntryHash;
use dkvs_core::numbering::Numbering;
use dkvs_core::ring::RingId;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_proto::message::Refusal;
use dkvs_proto::message::admin::{
    AdminAnswer, AdminRequest, HintReport, KeyReport, PeerReport, RingReport, ScopedDefaults, SiblingReport,
    StatedNumbering, StatusReport,
};
use dkvs_proto::message::health::HealthState;
use dkvs_proto::message::register::RegisterReport;
use dkvs_proto::message::view::ViewReport;
use dkvs_replica::anti_entropy::AntiEntropy;
use dkvs_replica::{Hint, ReplicaError, Stored, merkle_rebuild};
use tokio::time::Instant;

use crate::background::anti_entropy;
use crate::config::ServerConfig;
use crate::membership::Membership;
use crate::observation::activity::Activity;
use crate::observation::health::Monitor;
use crate::observation::metrics::Metrics;
use crate::requests::register::{Registers, check_name};
use crate::shared::datacenters::stagger::ALL_AFTER;
use crate::shared::exclusion::Exclusion;
use crate::shared::kind::all_totals;
use crate::shared::millis::ms;
use crate::shared::owners::{Owners, store_refusal};

pub(crate) struct Status {
    pub(crate) monitor: Rc<Monitor>,
    pub(crate) owners: Rc<Owners>,
    pub(crate) anti_entropy: Rc<AntiEntropy>,
    pub(crate) membership: Rc<Membership>,
    pub(crate) registers: Rc<Registers>,
    pub(crate) config: Rc<ServerConfig>,
    /// The number of completed *scrubs*, which read all stored data to find corruption.
    pub(crate) scrubs: Rc<Cell<u64>>,
    pub(crate) start: Instant,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) activity: Activity,
}

impl Status {
    pub(crate) async fn answer(&self, request: AdminRequest) -> Result<AdminAnswer, Refusal> {
        let Owners { peers, replica, .. } = &*self.owners;
        Ok(match request {
            AdminRequest::Lag => AdminAnswer::Lag(self.owners.lag()),
            AdminRequest::Activity => self.activity.answer(&self.config).await,
            AdminRequest::DiskCapacity => AdminAnswer::DiskCapacity(replica.disk_capacity()),
            AdminRequest::Memory => AdminAnswer::Memory(dkvs_metrics::memory::report()),
            AdminRequest::EvictionGoal(db) => AdminAnswer::EvictionGoal(self.registers.eviction_goal(db)),
            AdminRequest::Ring => match peers.exclusion.get() {
                Some(why) if self.has_wrong_ring(why) => return Err(why.refusal()),
                Some(_) | None => AdminAnswer::Ring(self.ring(), self.defaults()),
            },
            AdminRequest::Status => AdminAnswer::Status(Box::new(self.status())),
            AdminRequest::Scan { after, len_max } => {
                AdminAnswer::Page(replica.scan(after, len_max).await.map_err(store_refusal)?)
            }
            AdminRequest::Cluster
            | AdminRequest::Change(_)
            | AdminRequest::Recover { .. }
            | AdminRequest::RecoverRegisters { .. }
            | AdminRequest::Renumber { .. }
                if peers.check().is_err() =>
            {
                // This server has left or is excluded. The client should ask another one.
                return Err(Refusal::WrongRing { ring: peers.ring.id() });
            }
            AdminRequest::Cluster => AdminAnswer::Cluster(self.membership.report().await),
            AdminRequest::Change(change) => self.membership.command(change).await?,
            AdminRequest::Recover { epoch, lost } => self.membership.recover(epoch, &lost).await?,
            AdminRequest::RecoverRegisters { epoch } => self.membership.recover_registers(epoch).await?,
            AdminRequest::Renumber { epoch, numbering: StatedNumbering::Bundles } => {
                self.membership.renumber(epoch, Numbering::Bundles).await?
            }
            AdminRequest::Renumber { epoch, numbering: StatedNumbering::Closed } => {
                if self.config.eviction.check_open(Numbering::Closed).is_err() {
                    return Err(Refusal::invalid(
                        "evict_from names a database from 0 to 15, so these cannot be closed",
                    ));
                }
                self.membership.renumber(epoch, Numbering::Closed).await?
            }
            AdminRequest::Renumber { .. } | AdminRequest::OldNumbers => {
                return Err(Refusal::invalid(
                    "the old numbering of the databases has ended: upgrade dkvs-client",
                ));
            }
            AdminRequest::Revoked => AdminAnswer::Revoked(self.membership.report_revoked()?),
            AdminRequest::Revoke(names) => AdminAnswer::Revoked(self.membership.add_revoked(names).await?),
            AdminRequest::Registers => AdminAnswer::Registers(self.registers.report()),
            AdminRequest::RegisterCounts => {
                peers.check()?;
                // The copies of a server that casts no votes are stale.
                replica.check_voting()?;
                AdminAnswer::RegisterCounts(self.registers.counts().await)
            }
            AdminRequest::ExplainRegister { ring, name } => {
                AdminAnswer::Register(self.explain_register(ring, &name).await?)
            }
            // An `Explain` without a key is the request for the server's health.
            AdminRequest::Explain { key, .. } if key.is_empty() => AdminAnswer::Health(self.monitor.check()),
            AdminRequest::Explain { key, .. } => AdminAnswer::Key(self.explain(&key).await?),
        })
    }

    /// Whether an *excluded* server, one that refuses all work, has a ring that clients must not mistake for the
    /// cluster's.
    fn has_wrong_ring(&self, why: Exclusion) -> bool {
        let view = self.membership.views.view();
        match why {
            Exclusion::OtherCluster => true,
            Exclusion::OlderPeer => false,
            Exclusion::OlderCopy => view.is_alone(),
            Exclusion::EmptyDisk | Exclusion::OtherDisk | Exclusion::Left => view.epoch == 0,
        }
    }

    fn ring(&self) -> RingReport {
        let view = self.membership.views.view();
        let copies = view.goal().copies;
        // The configured R and W apply only to the configured N.
        let majority = copies / 2 + 1;
        let is_configured = copies == self.config.quorum.n();
        let (r, w) = if is_configured {
            (self.config.quorum.r(), self.config.quorum.w())
        } else {
            (majority, majority)
        };
        let [r, w] = [r, w].map(|number| u16::try_from(number).unwrap_or(u16::MAX));
        RingReport { view: ViewReport::from(&*view), r, w, sloppy: self.config.sloppy }
    }

    fn defaults(&self) -> ScopedDefaults {
        let ServerConfig { quorum, scope, .. } = *self.config;
        let quorum =
            [quorum.n(), quorum.r(), quorum.w()].map(|number| u16::try_from(number).unwrap_or(u16::MAX));
        ScopedDefaults { scope, quorum }
    }

    fn status(&self) -> StatusReport {
        let Owners { peers, replica, clock, .. } = &*self.owners;
        let totals = replica.totals();
        let [found, _, waiting] = replica.damage();
        let counters = peers.endpoint.counters();
        let disk_free = replica.free_space();
        let health = self.monitor.check();
        // `poisoned` tells older clients why writes are refused. A full disk has fields of its own.
        let is_poisoned = !health.state.takes_writes() && health.state != HealthState::DiskFull;
        StatusReport {
            version: dkvs_metrics::build_info::semantic_version(),
            ring: peers.ring.id(),
            uptime_ms: ms(self.start.elapsed()),
            keys: totals.keys,
            tombstones: totals.tombstones,
            bytes: totals.bytes,
            data_dir: self.config.data_dir.clone(),
            clock_skew_ms: clock.skew_ms_seen(),
            junk_datagrams: counters.junk.load(Ordering::Relaxed),
            poisoned: if is_poisoned { health.reason } else { String::new() },
            disk_free,
            disk_free_min: replica.free_space_needed(),
            damaged_found: found,
            damaged_waiting: waiting + replica.damaged_registers(),
            scrubs: self.scrubs.get(),
            siblings_warned: replica.siblings_warned(),
            partitions_unread: replica.tree_unknown_len() as u64,
            reaped: replica.reaped(),
            longest_turn_us: counters.longest_tick_us.load(Ordering::Relaxed),
            converges_ms: self.converges_in().map(ms),
            secret: peers.endpoint.keys().own().secret(),
            secrets_shown: peers.endpoint.keys().secrets_in_use(),
            requests: self.metrics.requests.report(),
            peers: peers.others().map(|server| self.peer(server)).collect(),
        }
    }

    /// Worst-case time to convergence once all faults have ended. The worst case is that this server was empty, or that
    /// all others were.
    fn converges_in(&self) -> Option<Duration> {
        let has_far = self.owners.peers.ring.datacenters().len() > 1;
        let noticed = self.config.ping_interval * 2 + if has_far { ALL_AFTER } else { Duration::ZERO };
        let totals = all_totals(&self.owners.replica);
        let entries = totals.keys + totals.tombstones;
        let compared = anti_entropy::takes_at_most(
            &self.anti_entropy,
            self.owners.peers.intervals_per_lap(),
            entries,
            totals.bytes,
        )?;
        Some(compared.saturating_add(noticed + merkle_rebuild::takes(entries)))
    }

    fn peer(&self, server: ServerIndex) -> PeerReport {
        let Owners { peers, replica, .. } = &*self.owners;
        let mut view = peers.view_of(server);
        // A failed connection is reported only while the monitor's TCP probes fail too.
        if self.metrics.health.lock().tcp_blocked.contains(peers.name(server)) {
            view = view.shown(peers.now());
        }
        let pair = self.anti_entropy.with(server);
        let kept = replica.hints_for(peers.target(server));
        PeerReport {
            server,
            liveness: view.liveness,
            since_ms: ms(peers.now().saturating_sub(view.since)),
            reason: peers.in_words(server, view.reason),
            hints: kept.hints,
            hint_bytes: kept.bytes,
            agreed_ms: pair.agreed_ago().map(ms),
            differing_partitions: pair.differing.get() as u64,
            records_moved: pair.moved.get(),
        }
    }

    async fn explain_register(&self, ring: RingId, name: &Bytes) -> Result<RegisterReport, Refusal> {
        let Owners { peers, replica, .. } = &*self.owners;
        peers.check_ring(ring).and_then(|()| check_name(name))?;
        replica.load_register(name).await?;
        Ok(replica.explain_register(self.registers.group(name).id, name))
    }

    /// This server's record of a key, and its hints for the key. The server need not own the key.
    async fn explain(&self, key: &Bytes) -> Result<KeyReport, ReplicaError> {
        let Owners { peers, replica, .. } = &*self.owners;
        let stored = replica.fetch(key).await?;
        let is_damaged = stored.is_incomplete();
        let stored = if is_damaged { Stored::NOTHING } else { stored };
        let mut hints = Vec::new();
        let targets = replica.hint_targets();
        for server in
            peers.others().filter(|&server| !targets.is_empty() && targets.contains(&peers.target(server)))
        {
            if let Some((hint, bytes)) = replica.hint_for(peers.target(server), key).await? {
                hints.push(hint_report(server, key, hint.as_ref(), bytes));
            }
        }
        let record = stored.entry().record;
        Ok(KeyReport {
            // Peers compute the cluster's time from this, so it must be the server's own clock.
            clock_ms: (self.config.wall_clock)(),
            is_damaged,
            hash: stored.fingerprint(),
            bytes: stored.record_bytes().len() as u64,
            vv: record.vv().iter().collect(),
            siblings: sibling_reports(&record),
            hints,
        })
    }
}

/// Lists the siblings of a record. The parts of a key that merges appear as one sibling, with their merged value.
fn sibling_reports(record: &Record) -> Vec<SiblingReport> {
    let merged = MergedValue::of(record, 0).zip(record.parts().last()).map(|(reading, part)| {
        let body = merged_value(&reading).map_or(Body::Tombstone, |value| Body::Value(value.bytes));
        let hlc = record.last_written().unwrap_or_default();
        let write = Write { op: OpId { client: 0, sequence: 0 }, hlc, expires: reading.expires(), body };
        Sibling { dot: part.dot, write }
    });
    record.siblings().iter().chain(&merged).map(SiblingReport::from).collect()
}

fn hint_report(target: ServerIndex, key: &[u8], hint: Option<&Hint>, bytes: u64) -> HintReport {
    let record = hint.map(|hint| &hint.record);
    HintReport {
        target,
        hash: record.map(|record| EntryHash::of(key, record)),
        bytes,
        vv: record.into_iter().flat_map(|record| record.vv().iter()).collect(),
        siblings: record.into_iter().flat_map(sibling_reports).collect(),
    }
}
