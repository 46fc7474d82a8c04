//! Computes this server's health state. Logs, probes, metrics and `status` only display it.
//!
//! ```text
//!   exclusion, store, age of the commit,  ──> Facts ──judge──> Health ──┬─> the log, at each change of state
//!   free space, certificate, TCP probes                                 ├─> replies: status, top, the live page
//!                                                                       └─> Findings: probes and metrics
//! ```
//! The state is computed once a second and on each query, without waiting for the disk or a peer.
//!
//! Pings and small values travel by UDP, so a firewall that blocks TCP would go unnoticed until the first large value.
//! The monitor therefore opens a TCP connection to its neighbors periodically, and to the other peers round robin. A
//! call that fails to connect proves nothing, because packet loss has the same effect. It only triggers a probe of that
//! peer within a second. A peer that seems blocked is probed every second, so that the state clears as soon as the
//! block is lifted.
//!
//! Not detected: a disk that hangs while nothing is written, and a firewall between a client and this server.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::numbering;
use dkvs_core::register::DATABASES;
use dkvs_core::register::state::EXPIRY_GRACE_MS;
use dkvs_core::ring::machines::Exposure;
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_core::utc;
use dkvs_proto::message::admin::LagReport;
use dkvs_proto::message::front_end::{FrontEndAnswer, FrontEndAsk, LongStepReport};
use dkvs_proto::message::health::{Health, HealthState};
use dkvs_proto::message::register::Voting;
use dkvs_proto::message::replica::Ask;
use dkvs_storage::StoreError;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::config::ServerConfig;
use crate::requests::register::{Largest, Registers};
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::exclusion::Exclusion;
use crate::shared::owners::Owners;
use crate::shared::peers::Peers;
use crate::shared::peers::far::AWAITS_VIEWS;

const TICK: Duration = Duration::from_secs(1);

/// A commit that takes longer means that the disk hangs.
const COMMIT_AGE_MAX: Duration = Duration::from_secs(10);

/// A certificate with less than 14 days left is reported as expiring.
const CERTIFICATE_LEFT_MS_MIN: u64 = 14 * 86_400_000;

/// The time between two passes of TCP probes, in ping intervals.
const PROBE_PINGS: u32 = 10;

/// The timeout of a TCP probe. It is long enough to survive one lost SYN.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(2_500);

/// Caps the servers named in a reason, so that the report fits a datagram and needs no TCP.
const NAMED_MAX: usize = 3;

/// The latest findings, readable from any thread. They survive ring changes.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) health: Health,
    pub(crate) certificate_expires: Option<WallMs>,
    pub(crate) lags: Vec<LagReport>,
    /// Whether this server may still be getting data from the others. Its state need not be `filling` then: it may not
    /// know yet, or have a worse state.
    pub(crate) is_unsure: bool,
    /// Servers that answered by UDP and not by TCP when they were last probed.
    pub(crate) tcp_blocked: BTreeSet<ServerName>,
    /// The oldest long step of the Redis front end, if it is overdue: a command or script so large that other clients
    /// of its key or bundle wait for it.
    long_step: Option<LongStepReport>,
}

pub(crate) struct Monitor {
    pub(crate) owners: Rc<Owners>,
    pub(crate) config: Rc<ServerConfig>,
    pub(crate) registers: Rc<Registers>,
    pub(crate) published: Arc<Mutex<Findings>>,
    pub(crate) cluster_clock: Arc<ClusterClock>,
}

#[derive(Default)]
struct Facts<'a> {
    /// Why this server refuses all work, if it does.
    exclusion: Option<Exclusion>,
    /// Whether this server's disk is empty, and some other datacenter has not answered since startup.
    awaits_far_views: bool,
    store_failure: Option<Arc<str>>,
    /// The error that keeps flushes from succeeding, if writes are refused for it.
    stall: Option<StoreError>,
    commit_age: Duration,
    data_dir: &'a str,
    disk_free: Option<u64>,
    disk_free_min: u64,
    tcp_blocked: Vec<&'a ServerName>,
    certificate_expires: Option<WallMs>,
    now: WallMs,
    /// How far this server's clock is ahead of the others'.
    clock_error_ms: i64,
    is_filling: bool,
    /// Whether this server still has to pull a large collection from other owners.
    is_behind: bool,
    largest: Largest,
    has_lost_votes: bool,
    /// Whether the disk may still lack quorum keys that it has lost in a rollback.
    is_unrepaired: bool,
    /// The peers that must confirm that this server's disk has lost no votes, and whose answers are overdue. The server
    /// does not vote on registers without them.
    overdue_witnesses: Vec<&'a ServerName>,
    long_step: Option<LongStepReport>,
    exposure: Option<Exposure>,
}

/// Keeps the state current until dropped. `monitor` returns the monitor of the current ring.
pub(crate) async fn watch(monitor: impl Fn() -> Rc<Monitor>) {
    let ticks = async {
        loop {
            monitor().check();
            sleep(TICK).await;
        }
    };
    let probes = async {
        let ping_interval = monitor().config.ping_interval;
        let mut due = Instant::now() + ping_interval;
        for pass in 0.. {
            while Instant::now() < due {
                sleep_until(due.min(Instant::now() + TICK)).await;
                monitor().probe_tcp(None).await;
            }
            monitor().probe_tcp(Some(pass)).await;
            due = Instant::now() + ping_interval * PROBE_PINGS;
        }
    };
    let long_steps = async {
        loop {
            sleep(TICK).await;
            monitor().ask_for_long_steps().await;
        }
    };
    tokio::join!(biased; ticks, probes, long_steps);
}

impl Monitor {
    /// Computes the state, publishes it, and logs a change.
    pub(crate) fn check(&self) -> Health {
        let Owners { peers, replica, .. } = &*self.owners;
        let blocked = self.published.lock().tcp_blocked.clone();
        let up = peers.others().filter(|&server| peers.is_up(server)).map(|server| peers.name(server));
        // A joining server briefly knows no cluster after it starts. That is not a fault.
        let is_joining = self.config.is_joining && !peers.over.is_cancelled() && peers.ring.epoch() == 0;
        let overdue_witnesses = self.registers.disk_check.overdue_witnesses();
        let facts = Facts {
            exclusion: if is_joining { None } else { peers.exclusion.get() },
            awaits_far_views: peers.exclusion.get().is_none() && peers.far.are_views_overdue(),
            store_failure: replica.poisoned(),
            stall: replica.stalled_by(),
            commit_age: replica.commit_times.age(),
            data_dir: &self.config.data_dir,
            disk_free: replica.peek_free_space(),
            disk_free_min: replica.free_space_needed(),
            tcp_blocked: up.filter(|name| blocked.contains(name)).collect(),
            certificate_expires: (self.config.certificate_expires)(),
            now: (self.config.wall_clock)(),
            clock_error_ms: self.cluster_clock.time().error_ms,
            has_lost_votes: replica.voting() == Voting::No,
            is_unrepaired: replica.check_up_to_date().is_err(),
            overdue_witnesses: overdue_witnesses.iter().collect(),
            long_step: self.published.lock().long_step.clone(),
            exposure: peers.exposure,
            is_behind: self.registers.is_behind(),
            largest: self.registers.metrics.largest(),
            is_filling: is_joining || !peers.ring.layouts()[0].has(peers.me),
        };
        let health = facts.judge();
        let before = {
            let mut findings = self.published.lock();
            findings.certificate_expires = facts.certificate_expires;
            findings.lags = self.owners.lag();
            findings.is_unsure = self.registers.is_unsure() || facts.is_filling || facts.is_behind;
            std::mem::replace(&mut findings.health, health.clone()).state
        };
        if health.state != before {
            log(peers.name(peers.me), before, &health);
        }
        health
    }

    async fn ask_for_long_steps(&self) {
        let Some(front_end) = &self.config.front_end else { return };
        let answer = timeout(TICK, front_end(FrontEndAsk::LongSteps)).await;
        let steps = if let Ok(Some(FrontEndAnswer::LongSteps(steps))) = answer { steps } else { Vec::new() };
        let overdue = steps.into_iter().filter(LongStepReport::is_overdue);
        self.published.lock().long_step = overdue.max_by_key(|step| step.age_ms);
    }

    /// Probes the peers that failed to connect or seem blocked, plus those that a periodic `pass` selects. Probes run
    /// one at a time, so that they need only one file descriptor.
    async fn probe_tcp(&self, pass: Option<usize>) {
        let peers = &self.owners.peers;
        let visited = pass.and_then(|pass| peers.successors().nth(pass % peers.ring.servers().len()));
        let is_due = |&server: &_| {
            peers.work(server).has_failed_to_connect.take()
                || self.published.lock().tcp_blocked.contains(peers.name(server))
                || pass.is_some() && peers.is_neighbor(server)
                || Some(server) == visited
        };
        for server in peers.others().filter(is_due) {
            // An excluded server sends nothing.
            if peers.check().is_err() {
                return;
            }
            let is_blocked = is_tcp_blocked(peers, server).await;
            let name = peers.name(server);
            let blocked = &mut self.published.lock().tcp_blocked;
            blocked.retain(|other| other != name && peers.ring.servers().position(other).is_some());
            if is_blocked {
                blocked.insert(name.clone());
            }
        }
    }
}

/// Whether a peer answers pings while two TCP connections to it fail. The repetition rules out a peer that is merely
/// restarting.
async fn is_tcp_blocked(peers: &Peers, server: ServerIndex) -> bool {
    peers.is_up(server)
        && connection_fails(peers, server).await
        && peers.check().is_ok()
        && peers.ask(server, Ask::Ping, Instant::now() + CONNECT_TIME_MAX).await.is_ok()
        && connection_fails(peers, server).await
        // The peer may have stopped again, or this server may be cut off entirely.
        && peers.check().is_ok()
        && peers.ask(server, Ask::Ping, Instant::now() + CONNECT_TIME_MAX).await.is_ok()
}

/// Whether a connection fails the way it would at a firewall. Running out of descriptors or ports does not count.
async fn connection_fails(peers: &Peers, server: ServerIndex) -> bool {
    let Ok(address) = peers.addresses.current(server) else { return false };
    let Ok(connected) = timeout(CONNECT_TIME_MAX, peers.endpoint.probe_tcp(address)).await else {
        return true;
    };
    connected.is_err_and(|error| {
        matches!(
            error.kind(),
            ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
                | ErrorKind::HostUnreachable
                | ErrorKind::NetworkUnreachable
                | ErrorKind::PermissionDenied
                | ErrorKind::TimedOut
        )
    })
}

impl Facts<'_> {
    /// The worst state that applies.
    fn judge(&self) -> Health {
        let excluded = |why: Exclusion| {
            let state = match why {
                Exclusion::EmptyDisk => HealthState::EmptyDisk,
                Exclusion::OtherDisk => HealthState::OtherDisk,
                Exclusion::OlderCopy => HealthState::OlderCopy,
                Exclusion::OtherCluster => HealthState::OtherCluster,
                Exclusion::OlderPeer => HealthState::OtherRing,
                Exclusion::Left => HealthState::Left,
            };
            Health::new(state, why.reason())
        };
        let certificate_left_ms = self.certificate_expires.map(|time| time.saturating_sub(self.now));
        let expiry = || utc::format(self.certificate_expires.unwrap_or_default());
        // Once a server has left, its disk is irrelevant. Any other excluded server needs its disk to rejoin.
        if self.exclusion == Some(Exclusion::Left) {
            excluded(Exclusion::Left)
        } else if let Some(failure) = &self.store_failure {
            Health::new(HealthState::StoreFailed, &**failure)
        } else if let Some(error) = &self.stall {
            let state = if error.is_shortage() { HealthState::DiskFull } else { HealthState::DiskHangs };
            Health::new(state, format!("it refuses writes until it can flush its WAL: {error}"))
        } else if self.commit_age > COMMIT_AGE_MAX {
            let age_s = self.commit_age.as_secs();
            Health::new(HealthState::DiskHangs, format!("a write to its disk has not ended for {age_s} s"))
        } else if let Some(why) = self.exclusion {
            excluded(why)
        } else if self.awaits_far_views {
            Health::new(HealthState::EmptyDisk, AWAITS_VIEWS)
        } else if let Some(free) = self.disk_free.filter(|free| *free < self.disk_free_min) {
            Health::disk_full(self.data_dir, free, self.disk_free_min)
        } else if certificate_left_ms == Some(0) {
            Health::new(HealthState::CertExpired, format!("it was valid until {}", expiry()))
        } else if self.has_lost_votes {
            let keys =
                if self.is_unrepaired { "count in no read until they are repaired" } else { "are repaired" };
            Health::new(HealthState::NoVote, format!("its disk is an older copy. Its quorum keys {keys}"))
        } else if !self.overdue_witnesses.is_empty() {
            let reason = format!("its disk is not confirmed by {}", listed(&self.overdue_witnesses));
            Health::new(HealthState::VoteWithheld, reason)
        } else if !self.tcp_blocked.is_empty() {
            let reason = format!("only UDP reaches {}, so long values do not", listed(&self.tcp_blocked));
            Health::new(HealthState::TcpBlocked, reason)
        } else if self.is_filling {
            // `Filling` outranks all other states that are not faults, because a rolling restart waits for it to end.
            Health::new(HealthState::Filling, "it serves, and gets its keys from the other servers")
        } else if self.is_behind {
            Health::new(
                HealthState::Filling,
                "it serves, and pulls a large collection. Stop no other server meanwhile",
            )
        } else if let Some(step) = &self.long_step {
            Health::new(HealthState::LongStep, describe_long_step(step))
        } else if self.clock_error_ms.unsigned_abs() > EXPIRY_GRACE_MS {
            let error_s = Duration::from_millis(self.clock_error_ms.unsigned_abs()).as_secs_f64();
            let direction = if self.clock_error_ms > 0 { "ahead of" } else { "behind" };
            Health::new(HealthState::ClockOff, format!("it is {error_s:.1} s {direction} the other servers"))
        } else if certificate_left_ms.is_some_and(|left| left < CERTIFICATE_LEFT_MS_MIN) {
            Health::new(HealthState::CertExpiring, format!("it is valid until {}", expiry()))
        } else if let Some(reason) = self.largest.warning() {
            Health::new(HealthState::KeyNearlyFull, reason)
        } else if let Some(exposure) = self.exposure {
            Health::new(HealthState::AtRisk, describe_exposure(exposure))
        } else {
            Health::default()
        }
    }
}

fn describe_exposure(Exposure { held, copies }: Exposure) -> String {
    match copies {
        1 => "each key has only one copy".into(),
        _ => format!("that machine holds {held} of the {copies} copies of some keys"),
    }
}

/// Describes an overdue long step. The text omits the key, because it is also written to the log.
fn describe_long_step(step: &LongStepReport) -> String {
    let LongStepReport { db, age_ms, script, .. } = step;
    let subject = if step.is_script() { format!("the script {script}") } else { "a command or MULTI".into() };
    let held = if *db < DATABASES { "a key of " } else { "" };
    let number = numbering::number_of_stored(*db);
    format!("{subject} has held up {held}Redis database {number} for {} s", age_ms / 1_000)
}

fn listed(servers: &[&ServerName]) -> String {
    let named = servers.iter().take(NAMED_MAX).map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match servers.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Recovery is logged as a warning, so that the default log level shows both ends of a problem.
fn log(server: &ServerName, before: HealthState, Health { state, reason, .. }: &Health) {
    let health = state.name();
    let was = before.name();
    let summary = state.summary();
    let reason = Some(reason.as_str()).filter(|reason| !reason.is_empty());
    let advice = state.advice();
    if state.is_fault() && *state != HealthState::Left {
        tracing::error!(%server, health, was, reason, advice, "this server {summary}");
    } else if advice.is_some() || before.advice().is_some() {
        tracing::warn!(%server, health, was, reason, advice, "this server {summary}");
    } else {
        tracing::info!(%server, health, was, reason, "this server {summary}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_that_fail_are_reported_with_their_error() {
        const ENOSPC: i32 = 28;
        let source = Arc::new(std::io::Error::from_raw_os_error(ENOSPC));
        let stall = Some(StoreError::Io { what: "create a file in", path: "log".into(), source });
        let health = Facts { stall, ..Facts::default() }.judge();
        assert_eq!(health.state, HealthState::DiskFull);
        assert!(health.reason.contains("create a file in log: No space left"), "{health:?}");
    }

    #[test]
    fn a_long_step_is_reported_under_the_number_of_its_database() {
        for (db, place) in [(32, "up Redis database 0 "), (1, "up a key of Redis database 101 ")] {
            let step = LongStepReport { id: 0, db, age_ms: 5_000, script: String::new(), may_write: true };
            assert!(describe_long_step(&step).contains(place), "{db}");
        }
    }

    #[test]
    fn each_state_outranks_those_before_it() {
        let other: ServerName = "192.0.2.1:1".parse().unwrap();
        let mut facts = Facts { now: 1_000, disk_free: Some(5), disk_free_min: 5, ..Facts::default() };
        (facts.commit_age, facts.certificate_expires) =
            (COMMIT_AGE_MAX, Some(1_000 + CERTIFICATE_LEFT_MS_MIN));
        let mut states = vec![facts.judge().state];
        let mut then = |change: &dyn for<'a> Fn(&mut Facts<'a>, &'a ServerName)| {
            change(&mut facts, &other);
            states.push(facts.judge().state);
        };
        then(&|facts, _| facts.exposure = Some(Exposure { held: 2, copies: 3 }));
        then(&|facts, _| facts.largest.nearly_full = Some("1/retry".into()));
        then(&|facts, _| facts.now += 1);
        then(&|facts, _| facts.clock_error_ms = -501);
        let step = LongStepReport { id: 0, db: 16, age_ms: 5_000, script: String::new(), may_write: true };
        then(&|facts, _| facts.long_step = Some(step.clone()));
        then(&|facts, _| facts.is_filling = true);
        then(&|facts, other| facts.tcp_blocked.push(other));
        then(&|facts, other| facts.overdue_witnesses.push(other));
        then(&|facts, _| facts.has_lost_votes = true);
        then(&|facts, _| facts.now += CERTIFICATE_LEFT_MS_MIN);
        then(&|facts, _| facts.disk_free = Some(4));
        then(&|facts, _| facts.exclusion = Some(Exclusion::OlderCopy));
        then(&|facts, _| facts.exclusion = Some(Exclusion::OtherDisk));
        then(&|facts, _| facts.exclusion = Some(Exclusion::OtherCluster));
        then(&|facts, _| facts.exclusion = Some(Exclusion::EmptyDisk));
        then(&|facts, _| facts.commit_age *= 2);
        then(&|facts, _| facts.store_failure = Some("failed".into()));
        then(&|facts, _| facts.exclusion = Some(Exclusion::Left));
        assert_eq!(states, HealthState::REPORTED);
    }
}
