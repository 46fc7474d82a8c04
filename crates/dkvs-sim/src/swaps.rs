//! Empties, swaps and puts back disks at any moment, also during a change. Nobody tells the cluster.
//!
//! A server starts with an empty disk, or with one that it had earlier: the one that the cluster still expects, or one
//! that was replaced long ago. One server is hit at a time, since some writes are on two disks only, but it may be hit
//! again and again. In the end it has the right disk or an empty one, and the servers must become whole by themselves.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_core::membership::view::View;
use rand::RngExt;
use rand::rngs::StdRng;

use crate::disk::Copy;
use crate::history::Damage;
use crate::host::Host;
use crate::operator::name_of;
use crate::plan::Plan;
use crate::seed::{self, pick};
use crate::shared::Shared;
use crate::world::{World, index};

/// The longest pauses between two steps: within a vote, within a replacement, and beyond a round of tombstone GC.
const PAUSES_MS: [u64; 4] = [300, 1_500, 1_500, 6_000];

/// Part of the steps that hit a server again before it is whole.
const HIT_AGAIN: f64 = 0.4;

/// A vote to give up a disk may still end after the disk has returned: until the next epoch, or for this long after the
/// faults.
const VOTE_LASTS: Duration = Duration::from_secs(25);

/// The swaps of one run.
pub(crate) struct Swaps {
    random: StdRng,
    next: Duration,
    /// The last time at which faults went on.
    chaos_at: Duration,
    /// The disks that each server had earlier.
    aside: Vec<Vec<Copy>>,
    /// The last swap, until the cluster is whole again.
    last: Option<Swap>,
}

#[derive(Clone, Copy)]
struct Swap {
    server: Host,
    is_put_back: bool,
    /// The newest epoch at that time.
    epoch: u64,
}

impl Swaps {
    pub(crate) fn new(plan: &Plan) -> Self {
        let (random, aside) = (seed::random(plan.seed, "swaps", 0), vec![Vec::new(); plan.servers.into()]);
        Self { random, next: Duration::ZERO, chaos_at: Duration::ZERO, aside, last: None }
    }

    /// Takes the next step if it is due.
    pub(crate) fn tend(&mut self, world: &mut World) {
        let (shared, now) = (world.shared.clone(), world.sim.elapsed());
        if !shared.plan.swaps_disks || now < self.next {
            return;
        }
        let longest = *pick(&PAUSES_MS, &mut self.random);
        self.next = now + Duration::from_millis(self.random.random_range(0..longest));
        let (is_chaos, whole) = (shared.is_chaos(now), whole_view(&shared));
        if is_chaos {
            self.chaos_at = now;
        }
        let Some(Swap { server, is_put_back, epoch }) = self.last else {
            if is_chaos && whole.is_some() {
                let server = self.random.random_range(0..shared.servers.len());
                self.swap(world, server, true);
            }
            return;
        };
        let is_refused = shared.servers[server].standing().as_ref().is_some_and(|(_, serves)| !serves);
        let is_member = whole.as_ref().is_none_or(|view| view.lists(name_of(&shared, server)));
        let is_final = |view: &View| !is_put_back || view.epoch > epoch || now > self.chaos_at + VOTE_LASTS;
        let whole = whole.filter(is_final);
        // An empty server that was cut off may have taken a write. It deletes no data, so an operator must empty it.
        let is_stuck =
            is_refused && now > self.chaos_at + VOTE_LASTS && shared.servers[server].disk.record_bytes() > 0;
        if is_chaos && self.random.random_bool(HIT_AGAIN) {
            self.swap(world, server, true);
        } else if is_stuck || is_put_back && (is_refused || !is_member) {
            self.swap(world, server, false);
        } else if let Some(view) = whole {
            self.last = None;
            shared.is_disk_lost.store(false, Ordering::Relaxed);
            world.note(format_args!("the cluster is whole in epoch {}", view.epoch));
            shared.recorder.with(|history| history.repaired.push(world.now()));
        }
    }

    fn swap(&mut self, world: &mut World, server: Host, may_put_back: bool) {
        let shared = world.shared.clone();
        let (parts, aside) = (&shared.servers[server], &mut self.aside[server]);
        let epochs = shared.servers.iter().filter_map(|parts| Some(parts.standing().as_ref()?.0.epoch));
        let epoch = epochs.max().unwrap_or(0);
        world.kill(server);
        let taken_out = parts.disk.copy(world.now());
        let is_put_back = may_put_back && !aside.is_empty() && self.random.random_bool(0.6);
        if is_put_back {
            parts.disk.restore(&aside.remove(self.random.random_range(0..aside.len())));
        } else {
            parts.disk.wipe();
        }
        aside.push(taken_out);
        // It may still have the first `servers.txt`.
        let is_listed = shared.first.servers().position(name_of(&shared, server)).is_some();
        parts.is_alone.store(!is_listed || self.random.random_bool(0.5), Ordering::Relaxed);
        *parts.standing() = None;
        world.note(format_args!(
            "server {server} gets {} disk",
            if is_put_back { "an earlier" } else { "an empty" }
        ));
        shared.recorder.damaged(Damage::Wiped { server: index(server), at: world.now() });
        shared.is_disk_lost.store(true, Ordering::Relaxed);
        self.last = Some(Swap { server, is_put_back, epoch });
        world.start(server);
    }
}

/// The newest view, if it gives up no disk and all its servers serve in it.
fn whole_view(shared: &Shared) -> Option<View> {
    let standings: Vec<_> = shared.servers.iter().map(|parts| parts.standing().clone()).collect();
    let newest = standings.iter().flatten().map(|(view, _)| view).max_by_key(|view| view.epoch)?;
    let serves =
        |server: Host| standings[server].as_ref().is_some_and(|(view, serves)| *serves && view == newest);
    let mut members = (0..standings.len()).filter(|&server| newest.lists(name_of(shared, server)));
    (newest.epoch > 0 && newest.lost.is_empty() && members.all(serves)).then(|| newest.clone())
}
