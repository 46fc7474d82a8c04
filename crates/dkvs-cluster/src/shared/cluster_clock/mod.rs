//! The time that all kinds of keys use: this server's wall clock, unless most of its *witnesses*, the peers whose
//! clocks it polls, contradict it.
//!
//! [`dkvs_core::register::clocks`] has the rules. A server asks at most four others, so the cost does not grow with
//! the cluster. Its front ends read the same time, from their own threads.

pub(crate) mod witness;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_core::causal::hlc::WallMs;
use dkvs_core::register::clocks::ReadTime;
use dkvs_core::register::clocks::{Clocks, TOLERANCE_MS, Time, WITNESSES_MAX};
use dkvs_core::ring::servers::{ServerIndex, ServerName};
use dkvs_net::join::join_all_local;
use dkvs_replica::{Clock, WallClock};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::witness::{candidates, time_of};
use crate::config::{ServerConfig, SteadyClock};
use crate::shared::millis::ms;
use crate::shared::peers::Peers;

/// The timeout for reading a witness's clock. A slower answer would be too imprecise.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Ping intervals between two polls of the witnesses while all clocks agree. Otherwise there is one in every interval.
const POLL_PINGS: u32 = 10;

/// The pause between two polls until a witness has answered.
const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// Two readings of an origin differ by this much, because both clocks are rounded to milliseconds.
const ROUNDING_MS: u64 = 2;

/// No pair of clocks has this origin.
const NO_ORIGIN: WallMs = 1 << 63;

pub(crate) struct ClusterClock {
    wall: WallClock,
    steady: SteadyClock,
    heard: Mutex<Heard>,
    /// An [origin](Heard::origin) at which the present samples accept the local clock. While that origin lasts,
    /// requests read the time without the lock. It is written only under the lock.
    accepted_origin: AtomicU64,
    /// Notified when the local clock has jumped, which starts the next poll at once.
    jumped: Notify,
}

#[derive(Default)]
struct Heard {
    clocks: Clocks<ServerName>,
    /// Whether the time is confirmed: a witness has agreed with the local clock, or a whole poll has ended with some
    /// answers.
    is_enough: bool,
    /// The local wall clock minus the steady clock, at the start of the last completed poll. It changes when the wall
    /// clock jumps.
    origin: WallMs,
}

impl std::fmt::Debug for ClusterClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClusterClock({:?})", self.time())
    }
}

impl ClusterClock {
    pub(crate) fn new(config: &ServerConfig) -> Arc<Self> {
        Arc::new(Self {
            wall: config.wall_clock.clone(),
            steady: config.steady_clock.clone(),
            heard: Mutex::default(),
            accepted_origin: AtomicU64::new(NO_ORIGIN),
            jumped: Notify::new(),
        })
    }

    /// The best estimate of the time. It is the local clock until a witness has answered.
    pub(crate) fn time(&self) -> Time {
        self.heard.lock().clocks.time((self.wall)(), (self.steady)())
    }

    /// The time, if it is confirmed well enough to base decisions on. A server without peers trusts its own clock.
    ///
    /// After the local clock has jumped, the witnesses are polled again first. Their clocks may have jumped too, or
    /// this machine may have been suspended.
    pub(crate) fn confirmed_time(&self, peers: &Peers) -> Option<Time> {
        let time = self.time();
        let heard = self.heard.lock();
        if !time.is_own() && distance(self.origin(), heard.origin) > TOLERANCE_MS {
            self.jumped.notify_one();
            return None;
        }
        if !heard.is_enough && peers.others().next().is_some() {
            return None; // Too few witnesses have answered yet.
        }
        Some(time)
    }

    pub(crate) fn as_wall_clock(self: &Arc<Self>) -> WallClock {
        let clock = self.clone();
        Arc::new(move || clock.read(|time| time.now))
    }

    pub(crate) fn as_time(self: &Arc<Self>) -> ReadTime {
        let clock = self.clone();
        Arc::new(move || clock.time())
    }

    fn as_earliest_clock(self: &Arc<Self>) -> WallClock {
        let clock = self.clone();
        Arc::new(move || clock.read(|time| time.earliest))
    }

    /// The clock of quorum keys.
    pub(crate) fn for_replica(self: &Arc<Self>, skew_ms_max: u64) -> Clock {
        Clock::between(self.as_earliest_clock(), self.as_wall_clock(), skew_ms_max)
    }

    /// One end of [`Self::time`], cheap enough for each request.
    fn read(&self, end: impl FnOnce(Time) -> WallMs) -> WallMs {
        let wall_ms = (self.wall)();
        let steady = (self.steady)();
        let origin = wall_ms.wrapping_sub(ms(steady));
        if distance(origin, self.accepted_origin.load(Ordering::Relaxed)) <= ROUNDING_MS {
            return wall_ms;
        }
        let heard = self.heard.lock();
        let time = heard.clocks.time(wall_ms, steady);
        if time.is_own() {
            self.accepted_origin.store(origin, Ordering::Relaxed);
        } else if distance(origin, heard.origin) > TOLERANCE_MS {
            self.jumped.notify_one();
        }
        end(time)
    }

    /// Keeps the witnesses' clocks current, until dropped.
    pub(crate) async fn follow(self: Arc<Self>, peers: Rc<Peers>, ping_interval: Duration) {
        self.forget_former_members(&peers);
        while peers.others().next().is_some() {
            let origin = self.origin();
            let witnesses = candidates(&peers).into_iter().take(WITNESSES_MAX);
            join_all_local(witnesses.map(|witness| self.ask(&peers, witness))).await;
            self.heard.lock().origin = origin;
            if self.heard.lock().clocks.is_empty() {
                sleep(FIRST_PAUSE).await;
                continue;
            }
            self.heard.lock().is_enough = true;
            for _ in 0..POLL_PINGS {
                let has_jumped = timeout(ping_interval, self.jumped.notified()).await.is_ok();
                if has_jumped || !self.heard.lock().clocks.all_agree((self.wall)(), (self.steady)()) {
                    break;
                }
            }
        }
    }

    fn forget_former_members(&self, peers: &Peers) {
        let heard = &mut *self.change_samples();
        heard.clocks.retain(|name| peers.others().any(|other| peers.name(other) == name));
        heard.is_enough &= !heard.clocks.is_empty();
    }

    async fn ask(&self, peers: &Peers, witness: ServerIndex) {
        let sent = (self.steady)();
        if let Ok(Some(wall_ms)) = timeout(ANSWER_MAX, time_of(peers, witness)).await {
            if !peers.shares_host(witness) {
                // Keep one clock per machine: another server on the witness's machine may have been polled before.
                let name = peers.name(witness);
                self.change_samples().clocks.retain(|other| other == name || other.host() != name.host());
            }
            self.change_samples().clocks.hear(peers.name(witness).clone(), wall_ms, sent, (self.steady)());
            let agrees = self.time().is_own();
            self.heard.lock().is_enough |= agrees;
        }
    }

    fn origin(&self) -> WallMs {
        (self.wall)().wrapping_sub(ms((self.steady)()))
    }

    fn change_samples(&self) -> MutexGuard<'_, Heard> {
        let heard = self.heard.lock();
        self.accepted_origin.store(NO_ORIGIN, Ordering::Relaxed);
        heard
    }
}

/// The distance between two origins, which wrap around.
fn distance(one: WallMs, other: WallMs) -> u64 {
    one.wrapping_sub(other).cast_signed().unsigned_abs()
}
