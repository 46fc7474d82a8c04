//! Counts a register's *holders*: the owners that have synced all changes that were decided before the count began.
//!
//! Each quorum has an owner that has accepted the last of those changes. So the highest ballot in any quorum is a
//! *target*: a state with that ballot, or with a higher one, builds on the change. The lowest target counts, so a
//! slow owner need not keep up with later changes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::register::{Ballot, partition_of};
use dkvs_core::ring::groups::Group;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_net::CallOptions;
use dkvs_proto::message::Answer;
use dkvs_proto::message::client::{ClientAnswer, ClientRequest};
use dkvs_proto::message::register::{Action, Held, Order, ReadRegisters};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::RegisterDriver;
use super::propose::likely_proposer;
use super::shared::{Destination, Patience};
use crate::routing::snapshot::Snapshot;

/// An owner is asked again after half of the time so far, but at the latest after this pause.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// An owner that is behind for this long has probably missed the proposal, so the proposer is asked to repeat it.
const REPAIR_INTERVAL: Duration = Duration::from_millis(500);

/// The ballot of each owner that has answered. `None` if it has no state.
type Ballots = BTreeMap<ServerIndex, Option<Ballot>>;

impl RegisterDriver {
    /// Waits until there are `wanted` holders, and calls `report` with each count on the way. It has no timeout.
    pub async fn await_holders(&self, wanted: usize, mut report: impl FnMut(usize)) {
        while !self.await_holders_in(&self.driver.snapshot(), wanted, &mut report).await {}
    }

    /// Returns `false` if the ring changes first.
    async fn await_holders_in(
        &self,
        snapshot: &Snapshot,
        wanted: usize,
        report: &mut impl FnMut(usize),
    ) -> bool {
        let group = snapshot.ring.group(partition_of(&self.name));
        let began = Instant::now();
        let ask = |owner, pause| async move {
            sleep(pause).await;
            (owner, self.held_by(snapshot, owner).await)
        };
        let mut answers = FuturesUnordered::new();
        for &owner in &group.owners {
            answers.push(ask(owner, Duration::ZERO));
        }
        let mut ballots = Ballots::new();
        let mut target = None;
        let mut repaired = began;
        while let Some((owner, held)) = answers.next().await {
            if self.driver.snapshot().ring.id() != snapshot.ring.id() {
                return false;
            }
            answers.push(ask(owner, (began.elapsed() / 2).min(PAUSE_MAX)));
            let Some(Held { ballot, .. }) = held else { continue };
            ballots.insert(owner, ballot);
            target = target.into_iter().chain(lowest_target(group, &ballots)).min();
            let Some(target) = target else { continue };
            let holders = ballots.values().filter(|ballot| **ballot >= target).count();
            report(holders);
            if holders >= wanted {
                break;
            }
            if ballot < target && repaired.elapsed() >= REPAIR_INTERVAL {
                repaired = Instant::now();
                tokio::spawn(self.clone().repropose());
            }
        }
        true
    }

    /// `None` if the owner does not answer, or does not trust its own state.
    async fn held_by(&self, snapshot: &Snapshot, owner: ServerIndex) -> Option<Held> {
        let names = vec![self.name.clone()];
        let read = ReadRegisters { ring: snapshot.ring.id(), owner, command: Bytes::new(), names };
        let options = CallOptions::until(Instant::now() + self.timeout);
        let call =
            self.driver.call(snapshot, owner, ClientRequest::ReadRegisters(read), options, false).ok()?;
        let Answer::Client(ClientAnswer::Held(mut held)) = call.await.ok()?.answer else { return None };
        held.pop().flatten()
    }

    /// Asks the proposer to have all owners accept the newest state again. If that fails, anti-entropy does it later.
    async fn repropose(self) {
        let snapshot = self.driver.snapshot();
        let group = snapshot.ring.group(partition_of(&self.name));
        let Some(owner) = likely_proposer(&snapshot, group, &[]) else { return };
        let to = Destination { snapshot, owner, timeout: self.timeout, patience: Patience::Usual };
        let orders = vec![Order { name: self.name.clone(), action: Action::Settle }];
        let _ = self.driver.send_commands(&to, &[], orders, Instant::now() + self.timeout, None).await;
    }
}

/// `None` until a quorum has answered.
fn lowest_target(group: &Group, ballots: &Ballots) -> Option<Option<Ballot>> {
    let is_target = |target: &Option<Ballot>| {
        group.is_quorum(|owner| ballots.get(&owner).is_some_and(|ballot| ballot <= target))
    };
    ballots.values().copied().filter(is_target).min()
}
