//! The auditor's work on registers, after the quorum keys are done with.
//!
//! First it cures the servers that do not vote, as an operator would. Then it reads and changes every register.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs::Error;
use dkvs::register::Voting;
use futures::future::join_all;
use tokio::time::sleep;

use super::client::{self, Order};
use super::losses;
use crate::checkers::registers::{Condition, Outcome, Request};
use crate::client::Recorded;
use crate::history::registers::Name;
use crate::host::Host;
use crate::shared::{Shared, Task};
use crate::trace::now;

/// Pause before a call or a look is repeated.
const PAUSE: Duration = Duration::from_millis(200);

/// A server with small limits refuses many requests. It is asked this often before the cure begins anew.
const ASKS_MAX: usize = 10;

/// The least timeout of the auditor's calls.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Carries out the task that is wanted, if there is one.
pub(crate) async fn tend(client: &Recorded) {
    let shared = client.shared();
    let Some(task) = *shared.register_task() else { return };
    match task {
        Task::Cure => {
            let mut emptied = BTreeSet::new();
            loop {
                match cure(client, &mut emptied).await {
                    Ok(true) => break,
                    Ok(false) => {}
                    Err(error) => shared.trace.note(now(), format_args!("the cure waits: {error}")),
                }
                sleep(PAUSE).await;
            }
        }
        // With small limits, the calls would take each other's places.
        Task::Sweep if shared.plan.scarcity.is_some() => {
            for name in shared.plan.registers.names() {
                sweep(client, name).await;
            }
        }
        Task::Sweep => _ = join_all(shared.plan.registers.names().map(|name| sweep(client, name))).await,
    }
    shared.trace.note(now(), format_args!("registers: {task:?} done"));
    *shared.register_task() = None;
}

/// Takes one step of the cure. Returns whether all members vote.
///
/// One server whose disk was put back gets an empty one. If there are more, or if damaged copies take a register's
/// majority, all must vote again with what they hold.
async fn cure(recorded: &Recorded, emptied: &mut BTreeSet<Host>) -> Result<bool, Error> {
    let (shared, client) = (recorded.shared(), recorded.client());
    client.refresh().await?;
    let ring = client.ring();
    let mut votes = Vec::new();
    for (server, entry) in ring.servers().indices().zip(ring.servers().iter()) {
        let mut status = client.register_status(server).await;
        for _ in 1..ASKS_MAX {
            if status.is_err() {
                status = client.register_status(server).await;
            }
        }
        let voting = status?.map(|status| status.voting);
        votes.extend(shared.ring.servers().position(&entry.name).map(|server| (server.as_usize(), voting)));
    }
    shared.trace.note(now(), format_args!("the cure finds in epoch {}: {votes:?}", ring.epoch()));
    if votes.iter().any(|(_, voting)| !matches!(voting, Some(Voting::Yes | Voting::No))) {
        return Ok(false);
    }
    let silent: Vec<Host> =
        votes.iter().filter(|vote| vote.1 == Some(Voting::No)).map(|vote| vote.0).collect();
    if !silent.iter().all(|server| was_put_back(shared, *server) && !emptied.contains(server)) {
        // Nothing excuses it, so the run fails.
        return Ok(false);
    }
    let is_stuck = losses::note_stuck(shared, &silent);
    match silent[..] {
        [] if emptied.is_empty() => return Ok(true),
        [] => {
            let view = client.cluster().await?.view;
            return Ok(view.new.is_none() && view.lost.is_empty());
        }
        [server] if !is_stuck => {
            emptied.insert(server);
            shared.servers[server].must_lose.store(true, Ordering::Relaxed);
        }
        _ => {
            losses::note_recovery(shared, &silent);
            let recovered = client.recover_registers(ring.epoch()).await;
            shared
                .trace
                .note(now(), format_args!("the operator recovers registers, and hears {recovered:?}"));
        }
    }
    Ok(false)
}

fn was_put_back(shared: &Shared, server: Host) -> bool {
    shared.servers[server].votes_put_back().is_some()
}

/// Reads a register and changes it. Each call is repeated until it succeeds.
async fn sweep(client: &Recorded, name: &Name) {
    let shared = client.shared();
    let set = || Request::Set {
        value: client::new_value(shared, false),
        when: Condition::Always,
        expires_from: None,
    };
    for request in [&(|| Request::Get) as &dyn Fn() -> Request, &set] {
        let order = || Order::new(name, request(), TIMEOUT.max(shared.plan.timeout));
        while matches!(client::call(client, &order()).await, Outcome::NothingDone | Outcome::Unknown) {
            sleep(PAUSE).await;
        }
    }
}
