//! Clients that time out, connect to any front end, and send their commands again.
//!
//! Among the faults only pops are sent again, because each other write has a token that must show once. How often a
//! resent write counts is tried afterwards, in a stall that nothing else disturbs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_core::register::bundle::BUNDLES;
use dkvs_resp::Reply;
use tokio::time::{sleep, timeout};

use super::{TIMEOUTS, Worker};
use crate::history::SETTLE;
use crate::history::redis::{Outcome, Request, Resent};
use crate::plan::REDIS_DB;
use crate::redis::connection::{Connection, Words, text, words};
use crate::redis::requests::Order;
use crate::trace::{micros, now};

/// One of so many connections has the short timeout.
const IMPATIENT_EVERY: u32 = 3;

const POP_RESENDS_MAX: usize = 3;

/// The stall lasts for so many timeouts.
const STALL_TIMEOUTS: u32 = 8;

/// The clients that write during the stall, and leave at once.
const SILENT_WRITERS: u64 = 3;

/// The clients that were connected before the stall, and time out on equal writes, one after the other.
const IMPATIENT_WRITERS: u64 = 3;

const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";

impl Worker {
    /// The timeout of an impatient connection. After the faults all are patient, since their calls must succeed.
    pub(super) fn short_timeout(&self, connection: u32) -> Option<Duration> {
        let is_impatient =
            connection.is_multiple_of(IMPATIENT_EVERY) && !self.shared.healed.load(Ordering::Relaxed);
        self.shared.plan.redis.short_timeout.filter(|_| is_impatient)
    }

    pub(super) async fn call_and_resend_pops(&mut self, mut orders: Vec<Order>) {
        let resends = if self.shared.plan.redis.short_timeout.is_some() { POP_RESENDS_MAX } else { 0 };
        for _ in 0..=resends {
            let mut outcomes = self.call(&orders).await.into_iter();
            orders.retain(|order| {
                matches!(outcomes.next(), Some(Outcome::Unknown(_))) && order.request == Request::Pop
            });
            if orders.is_empty() {
                return;
            }
        }
    }

    /// Stalls all scripts, and has a client insist on its pipeline meanwhile. The history gets the result.
    pub(super) async fn resend_in_a_stall(&mut self) {
        let healed = self.shared.recorder.with(|history| history.healed);
        let has_settled = healed.is_some_and(|healed| now() >= healed + micros(SETTLE));
        if self.shared.plan.redis.short_timeout.is_some() && has_settled {
            let resent = self.try_resends().await;
            self.shared.trace.note(now(), format_args!("the stall has ended in {resent:?}"));
            self.shared.recorder.with(|history| history.registers.resent = resent);
        }
    }

    /// `None` if a command has failed, which proves nothing about resends.
    async fn try_resends(&mut self) -> Option<Resent> {
        let shared = self.shared.clone();
        let short = shared.plan.timeout;
        let mut sha = String::new();
        for front_end in &shared.plan.redis.front_ends {
            self.front_end = *front_end;
            let load = vec!["SCRIPT".into(), "LOAD".into(), SCRIPT.into()];
            sha = text(&self.ask(&[load], short).await?[0])?.to_owned();
        }
        let mut connected = Vec::new();
        for _ in 0..IMPATIENT_WRITERS {
            connected.push(self.send(&[], short).await?);
        }
        sleep(short).await;

        let stall_end = now() + micros(short * STALL_TIMEOUTS);
        shared.scripts_stalled_until.store(stall_end, Ordering::Relaxed);
        let once = [words(&format!("EVALSHA {sha} 1 resent:silent"))];
        for _ in 0..SILENT_WRITERS {
            self.send(&once, short).await?;
        }

        let pipeline = [words("INCR resent:plain"), words(&format!("EVALSHA {sha} 1 resent:script"))];
        let mut attempts = 1;
        while now() + micros(2 * short) < stall_end {
            if self.ask(&pipeline, short).await.is_some() {
                return None;
            }
            attempts += 1;
            if let Some(mut writer) = connected.pop() {
                writer.send(&once, |len| len).await.ok()?;
                sleep(short / 4).await;
            }
            sleep(short / 4).await;
            self.fail_over();
        }
        // The last attempt is patient, and comes too late to be refused.
        sleep(Duration::from_micros(stall_end.saturating_sub(now())) + 2 * short).await;
        let patience = shared.plan.redis.patience(short) * TIMEOUTS * STALL_TIMEOUTS;
        self.ask(&pipeline, patience).await?;
        sleep(short * STALL_TIMEOUTS).await;

        let reads = ["plain", "script", "silent"].map(|key| words(&format!("INCRBY resent:{key} 0")));
        let [Reply::Integer(plain), Reply::Integer(script), Reply::Integer(silent)] =
            self.ask(&reads, patience).await?[..]
        else {
            return None;
        };
        Some(Resent {
            attempts,
            counts: [plain.unsigned_abs(), script.unsigned_abs()],
            silent_writes: SILENT_WRITERS + IMPATIENT_WRITERS - connected.len() as u64,
            silent_count: silent.unsigned_abs(),
        })
    }

    /// Sends commands on a new connection, to keys that no other client has.
    pub(super) async fn send(&mut self, commands: &[Words], time_max: Duration) -> Option<Connection> {
        let (mut connection, _) = self.connect().await.ok()?;
        connection.send(&[self.select(self.spare_db())], |len| len).await.ok()?;
        timeout(time_max, connection.read()).await.ok()?.ok()?;
        connection.send(commands, |len| len).await.ok()?;
        Some(connection)
    }

    /// The database of those keys. In a run with a bundle, it is another bundle.
    pub(super) fn spare_db(&self) -> u8 {
        let bundle = self.shared.plan.redis.bundle.as_ref();
        bundle.and_then(|bundle| BUNDLES.clone().find(|db| *db != bundle.db)).unwrap_or(REDIS_DB)
    }

    /// The replies, if all come in time and none is an error.
    pub(super) async fn ask(&mut self, commands: &[Words], time_max: Duration) -> Option<Vec<Reply>> {
        let mut connection = self.send(commands, time_max).await?;
        let reading = async {
            let mut replies = Vec::new();
            for _ in commands {
                replies.push(connection.read().await.ok().filter(|reply| !matches!(reply, Reply::Error(_)))?);
            }
            Some(replies)
        };
        timeout(time_max, reading).await.ok()?
    }
}
