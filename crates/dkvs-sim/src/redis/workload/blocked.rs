//! Clients that are blocked in a bundle, in two scenes after the faults. A random history does not tell when a command
//! has reached the writer, so these clients leave a timeout between their commands.

use std::net::IpAddr;
use std::time::Duration;

use dkvs_resp::Reply;
use tokio::time::{sleep, timeout};

use super::{POP_TIMEOUTS, Worker};
use crate::history::SETTLE;
use crate::history::writers::ServedLine;
use crate::host::Host;
use crate::redis::connection::{Connection, text, words};
use crate::shared::Shared;
use crate::trace::{micros, now};

/// On a slower network, a living origin may call so late that the writer passes over its clients.
const LATENCY_MAX: Duration = Duration::from_millis(10);

/// The clients in the line.
const CLIENTS: usize = 4;

/// By then the writer has answered the last call of an origin, and misses the next one.
const SILENCE: Duration = Duration::from_millis(500);

impl Worker {
    /// Blocks clients at one front end after the other, and pushes an element for each. The history gets the result.
    pub(super) async fn serve_a_line(&mut self) {
        let shared = self.shared.clone();
        let plan = &shared.plan;
        let healed = shared.recorder.with(|history| history.healed);
        let has_settled = healed.is_some_and(|healed| now() >= healed + micros(SETTLE));
        // A pop that becomes a long step leaves the line.
        let is_quick = plan.latency.1 <= LATENCY_MAX && plan.redis.step_limits.is_none() && !plan.redis.fills;
        let is_calm = has_settled && plan.members.is_none() && plan.scarcity.is_none();
        if plan.redis.bundle.is_some() && is_quick && is_calm {
            let line = self.try_line().await;
            shared.trace.note(now(), format_args!("the line has ended in {line:?}"));
            shared.recorder.with(|history| history.registers.writers.line = line);
        }
    }

    /// Pushes an element while the origin of a blocked client is cut off. No other client may be at work.
    pub(super) async fn push_past_a_silent_origin(&mut self) {
        let is_kept = self.try_silent_origin().await;
        self.shared.trace.note(now(), format_args!("kept from the silent origin: {is_kept:?}"));
        self.shared.recorder.with(|history| history.registers.writers.is_kept_from_silent_origin = is_kept);
    }

    /// `None` if a command has failed, which proves nothing about the order.
    async fn try_line(&mut self) -> Option<ServedLine> {
        let shared = self.shared.clone();
        let patience = shared.plan.timeout * POP_TIMEOUTS;
        let mut blocked = Vec::new();
        for front_end in shared.plan.redis.front_ends.iter().cycle().take(CLIENTS) {
            blocked.push(self.block(*front_end, "line:jobs").await?);
        }
        self.fail_over();
        let elements = Vec::from_iter((0..CLIENTS).map(|element| element.to_string())).join(" ");
        let push = [words(&format!("RPUSH line:jobs {elements}")), words("LLEN line:jobs")];
        let [_, Reply::Integer(left)] = self.ask(&push, patience).await?[..] else { return None };
        let mut received = Vec::new();
        // A client that was not served would never get its reply.
        for connection in blocked.iter_mut().filter(|_| left == 0) {
            let Reply::Array(popped) = timeout(patience, connection.read()).await.ok()?.ok()? else {
                return None;
            };
            received.push(text(popped.last()?)?.parse().ok()?);
        }
        Some(ServedLine { received, left })
    }

    /// `None` if a command has failed.
    async fn try_silent_origin(&mut self) -> Option<bool> {
        let shared = self.shared.clone();
        let patience = shared.plan.timeout * POP_TIMEOUTS;
        self.ask(&[words("INCR silent:count")], patience).await?;
        let writer = shared.writer_of(self.spare_db())?;
        let origin = self.origin()?;
        let _blocked = self.block(origin, "silent:jobs").await?;

        for_each_link_of(&shared, origin, turmoil::hold);
        sleep(SILENCE).await;
        self.front_end = writer;
        let replies = self.ask(&[words("RPUSH silent:jobs job"), words("LLEN silent:jobs")], patience).await;
        for_each_link_of(&shared, origin, turmoil::release);
        sleep(shared.plan.timeout).await;
        Some(replies?[1] != Reply::Integer(0))
    }

    /// Returns a connection that has had the time to block at the writer.
    async fn block(&mut self, front_end: Host, key: &str) -> Option<Connection> {
        let short = self.shared.plan.timeout;
        self.front_end = front_end;
        // After this write, the bundle has a writer, and the front end has found it.
        self.ask(&[words("INCR blocked:count")], short * POP_TIMEOUTS).await?;
        let connection = self.send(&[words(&format!("BLPOP {key} 0"))], short).await?;
        sleep(short).await;
        Some(connection)
    }

    /// A front end that is not the writer of the [spare](Self::spare_db) bundle. `None` if that has no writer.
    pub(super) fn origin(&self) -> Option<Host> {
        let writer = self.shared.writer_of(self.spare_db())?;
        self.shared.plan.redis.front_ends.iter().copied().find(|host| *host != writer)
    }
}

/// Calls `change` with this server and each other one.
fn for_each_link_of(shared: &Shared, server: Host, change: fn(IpAddr, IpAddr)) {
    for other in (0..shared.servers.len()).filter(|other| *other != server) {
        change(shared.ips[server], shared.ips[other]);
    }
}
