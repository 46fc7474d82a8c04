//! A client that pops a job in an outage, and waits for its reply.
//!
//! Random faults seldom leave a pop's commit both stored and unacknowledged. So this outage is timed for it, once all
//! other clients have finished: the owners store the commit only after the servers are cut off from each other.

use std::net::IpAddr;

use dkvs_resp::Reply;
use tokio::time::{sleep, timeout};

use super::{LOOK_PAUSE, POP_TIMEOUTS, Worker};
use crate::history::redis::OutagePop;
use crate::redis::connection::{text, words};
use crate::shared::Shared;
use crate::trace::now;

/// The servers are cut off for so many timeouts.
const CUT_TIMEOUTS: u32 = 3;

const PUSH: &str = "EVAL return(redis.call('RPUSH',KEYS[1],'job')) 1 outage:jobs";
const POP: &str = "EVAL return(redis.call('LPOP',KEYS[1])) 1 outage:jobs";
const COUNT: &str = "LLEN outage:jobs";

impl Worker {
    /// Runs the outage in patient runs with registers alone, if nothing else goes on that it would disturb. The history
    /// gets the result.
    pub(super) async fn pop_in_an_outage(&mut self) {
        let shared = self.shared.clone();
        let plan = &shared.plan;
        let is_calm = plan.members.is_none() && plan.datacenters.is_none() && !plan.watches;
        if !(plan.redis.is_patient && plan.registers.is_alone && is_calm) {
            return;
        }
        while !shared.have_workers_finished() {
            sleep(LOOK_PAUSE).await;
        }
        let popped = self.try_pop().await;
        shared.trace.note(now(), format_args!("the outage has ended in {popped:?}"));
        if plan.redis.bundle.is_some() {
            shared.recorder.with(|history| history.registers.writers.relayed_pop = popped);
            self.push_past_a_silent_origin().await;
        } else {
            shared.recorder.with(|history| history.registers.outage_pop = popped);
        }
    }

    /// `None` if a command outside the outage has failed, which proves nothing about pops.
    async fn try_pop(&mut self) -> Option<OutagePop> {
        let shared = self.shared.clone();
        let short = shared.plan.timeout;
        let patience = shared.plan.redis.patience(short) * POP_TIMEOUTS;
        self.ask(&[words(PUSH)], patience).await?;
        // In a bundle, an origin relays the pop.
        self.front_end = self.origin().unwrap_or(self.front_end);

        let mut connection = self.send(&[], short).await?;
        connection.send(&[words(POP)], |len| len).await.ok()?;
        hold_commits(&shared, true);
        sleep(short).await;
        for_each_link(&shared, turmoil::hold);
        hold_commits(&shared, false);
        sleep(short * CUT_TIMEOUTS).await;
        for_each_link(&shared, turmoil::release);

        let reply = timeout(patience, connection.read()).await.ok()?;
        let is_received = reply.is_ok_and(|reply| text(&reply) == Some("job"));
        sleep(short * CUT_TIMEOUTS).await;
        let is_left = self.ask(&[words(COUNT)], patience).await?[0] == Reply::Integer(1);
        Some(OutagePop { is_received, is_left })
    }
}

fn hold_commits(shared: &Shared, are_held: bool) {
    for server in &shared.servers {
        server.disk.lock().script.are_commits_held = are_held;
    }
}

/// Calls `change` with each pair of servers.
fn for_each_link(shared: &Shared, change: fn(IpAddr, IpAddr)) {
    let servers = &shared.ips[..shared.servers.len()];
    for (at, one) in servers.iter().enumerate() {
        for other in &servers[..at] {
            change(*one, *other);
        }
    }
}
