//! Clients whose front end is [absent](crate::plan::Absence). They time out, close their connections, and write on
//! through another front end. Each has a key of its own, and reads it once the first front end has long been back.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_resp::Reply;
use futures::future::join_all;
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::{LOOK_PAUSE, TIMEOUTS, Worker};
use crate::history::SETTLE;
use crate::history::redis::FailedOver;
use crate::plan::Absence;
use crate::redis::connection::{Connection, text, words};
use crate::shared::Shared;
use crate::trace::{micros, now};

const CLIENTS: usize = 6;

/// The timeout that the manual gives to clients.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(500);

/// The clients connect this long before the absence.
const LEAD: Duration = Duration::from_secs(2);

/// The ways to write a value to a key. A script's reply is data, so its front end waits longest for the outcome.
const WRITES: [&str; 2] =
    ["SET {key} {value}", "EVAL return(redis.call('SET',KEYS[1],ARGV[1])and(ARGV[1])) 1 {key} {value}"];

/// Runs the clients, if the plan has an absence.
pub(super) async fn outlast_absence(shared: Arc<Shared>) {
    let Some(absence) = shared.plan.absence() else { return };
    let begins = || shared.absence_begins.load(Ordering::Relaxed);
    while now() + micros(LEAD) < begins() {
        sleep(LOOK_PAUSE).await;
    }
    let client = async |index| {
        let mut worker = Worker::new(shared.clone(), "failover client", index);
        let failed_over = worker.fail_over_and_read(format!("failover:{index}"), begins(), absence).await;
        shared.trace.note(now(), format_args!("a client has failed over: {failed_over:?}"));
        shared.recorder.with(|history| history.registers.failed_over.extend(failed_over));
    };
    join_all((0..CLIENTS).map(client)).await;
    shared.is_absence_judged.store(true, Ordering::Relaxed);
}

impl Worker {
    /// `None` if the client has not failed over in time, which proves nothing.
    async fn fail_over_and_read(&mut self, key: String, begins: u64, absence: Absence) -> Option<FailedOver> {
        let plan = &self.shared.clone().plan;
        let ends = begins + micros(absence.lasts);
        let form = WRITES[self.random.random_range(0..WRITES.len())];
        let write = |value: &str| [words(&form.replace("{key}", &key).replace("{value}", value))];

        self.front_end = plan.redis.front_ends[0];
        let mut connection = self.send(&write("first"), plan.timeout).await?;
        read_success(&mut connection, LEAD).await?;
        // Some writes are under way when the absence begins, and the others are sent during it.
        let delay_max = if self.random.random_bool(0.5) { 2 * plan.latency.1 } else { absence.lasts / 4 };
        let sent_at = begins - micros(plan.latency.1) + self.random.random_range(0..=micros(delay_max));
        sleep_until(sent_at).await;
        connection.send(&write("abandoned"), |len| len).await.ok()?;
        if timeout(CLIENT_TIMEOUT, connection.read()).await.is_ok() {
            return None;
        }
        drop(connection);

        // A server that has the write already may start it until its lease ends.
        sleep(plan.timeout).await;
        self.front_end = plan.redis.front_ends[1];
        self.ask(&write("acknowledged"), plan.timeout * TIMEOUTS).await?;
        if now() >= ends {
            return None;
        }

        sleep_until(ends + micros(absence.lasts.min(SETTLE) + 2 * plan.timeout)).await;
        let replies = self.ask(&[words(&format!("GET {key}"))], plan.timeout * TIMEOUTS).await?;
        Some(FailedOver { key, is_abandoned_write_read: text(&replies[0]) == Some("abandoned") })
    }
}

async fn read_success(connection: &mut Connection, time_max: Duration) -> Option<Reply> {
    let reply = timeout(time_max, connection.read()).await.ok()?.ok()?;
    Some(reply).filter(|reply| !matches!(reply, Reply::Error(_)))
}

async fn sleep_until(time: u64) {
    sleep(Duration::from_micros(time.saturating_sub(now()))).await;
}
