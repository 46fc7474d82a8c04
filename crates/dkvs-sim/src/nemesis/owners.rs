//! Several faults that hit the owners of one key together.
//!
//! An owner loses a record while another owner is behind and the rest cannot be reached:
//! ```text
//!   missed     nobody reaches one owner, which misses some writes
//!   damaged    that owner is back; bits flip in another owner's record, and nobody reaches the others
//!
//!   missed     as above, while the commits of another owner are slow, and fail now and then
//!   restarted  both are back, and nobody reaches the others
//! ```
//! Replaced values would come back if a server took the record of the owner that was behind for complete.
//! Writes would be lost if a server acknowledged them before their commit.
//!
//! Or one owner misses the last writes of a key that clients then stop using. Only hints can bring them:
//! ```text
//!   missed     nobody reaches the owner, or it comes and goes; commits of the others may be slow
//!   retired    the last write of the key has begun
//!   kept       the others have written their hints for the owner; they lose power, and start again
//!   delivered  the owner can be reached
//! ```
//!
//! Or two owners of a key cannot reach each other, though all other machines reach both, and deletions may be
//! forgotten:
//! ```text
//!   hinted     some clients never reach the first owner; the second keeps their writes for the third
//!   deleted    other clients delete the key through the first owner, which reaches both
//!   forgotten  nobody writes the key any more; the second owner still has its hints
//!   delivered  the second owner reaches the third
//! ```
//!
//! Or one owner loses power around the time at which a deletion is forgotten. Disks are flushed late in these
//! runs, and there is no other fault:
//! ```text
//!   forgotten  nobody writes the key; all owners have said that they hold the tombstone, and remove it
//!   lost       one owner loses power, and all that it had not flushed
//! ```

use std::time::Duration;

use dkvs_fake_disk::DiskConditions;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{QUIET, shuffled};
use crate::faults::{Fault, OwnerFault, Strike};
use crate::host::Host;
use crate::invariants::acknowledged_writes_reach_all_owners::HINTED;
use crate::plan::{Plan, Rests};
use crate::seed::{self, pick};
use crate::world::{World, owner};

/// Part of a dying disk's commits that fail.
const FAILING: f64 = 0.2;

/// Draws all faults of this kind for a run.
pub(super) fn plan(plan: &Plan) -> Vec<Strike> {
    let mut strikes = outvoted_now_and_then(plan, &mut seed::random(plan.seed, "outvoted", 0));
    for (number, key) in plan.keys.iter().enumerate() {
        let mut random = seed::random(plan.seed, "last writes", number as u64);
        strikes.extend(key.retires.into_iter().flat_map(|at| last_writes(plan, number, at, &mut random)));
        let mut random = seed::random(plan.seed, "estranged", number as u64);
        strikes.extend(key.rests.into_iter().flat_map(|rests| estranged(plan, number, rests, &mut random)));
    }
    strikes
}

/// Half of the runs have these.
fn outvoted_now_and_then(plan: &Plan, random: &mut StdRng) -> Vec<Strike> {
    if !random.random_bool(0.5) {
        return Vec::new();
    }
    let mut strikes = Vec::new();
    let mut at = QUIET;
    while at < plan.chaos_max() {
        at += Duration::from_secs(4).mul_f64(random.random_range(0.0..1.0));
        let missed = plan.timeout.mul_f64(random.random_range(0.5..2.0));
        let lasts = Duration::from_secs(3).mul_f64(random.random_range(0.0..1.0));
        strikes.extend(outvoted(plan, at, missed, lasts, random));
        at += missed + lasts;
    }
    strikes
}

fn outvoted(
    plan: &Plan,
    at: Duration,
    missed: Duration,
    lasts: Duration,
    random: &mut StdRng,
) -> Vec<Strike> {
    let key = random.random_range(0..plan.keys.len());
    let copies = plan.keys[key].n_max();
    let mut places = shuffled(plan, random).into_iter().filter(|&place| place < copies);
    let (Some(behind), Some(victim)) = (places.next(), places.next()) else { return Vec::new() };
    let strike = |at, lasts, fault| Strike { at, lasts, fault: Fault::Owners(fault) };
    let lost = if plan.damage && random.random_bool(0.5) {
        strike(at + missed, lasts, OwnerFault::Flip(key, victim))
    } else {
        let slow = Duration::from_millis(*pick(&[50, 200], random));
        strike(at, missed, OwnerFault::Dying(key, victim, slow))
    };
    let apart = places.map(|place| strike(at + missed, lasts, OwnerFault::Unreachable(key, place)));
    let behind = strike(at, missed, OwnerFault::Unreachable(key, behind));
    [behind, lost].into_iter().chain(apart).collect()
}

fn last_writes(plan: &Plan, key: usize, retires: Duration, random: &mut StdRng) -> Vec<Strike> {
    let copies = plan.keys[key].n_max();
    let mut places = shuffled(plan, random).into_iter().filter(|&place| place < copies);
    let (Some(behind), others) = (places.next(), places.collect::<Vec<_>>()) else { return Vec::new() };
    let missed = plan.timeout.mul_f64(random.random_range(0.1..2.0));
    let kept = retires + plan.timeout + HINTED;
    let cut = kept + HINTED.mul_f64(random.random_range(0.0..1.0));
    let lasts = HINTED.mul_f64(random.random_range(0.0..1.0));
    let from = retires.saturating_sub(missed).max(QUIET);
    let strike = |at, until, fault| Strike { at, lasts: until - at, fault: Fault::Owners(fault) };
    let mut strikes = Vec::new();
    if random.random_bool(0.5) {
        strikes.push(strike(from, cut + lasts, OwnerFault::Unreachable(key, behind)));
        strikes
            .extend(others.iter().map(|&place| strike(cut, cut + lasts, OwnerFault::PowerCut(key, place))));
    } else {
        let period = Duration::from_millis(*pick(&[50, 200, 1_000], random));
        strikes.push(strike(from, kept, OwnerFault::ComesAndGoes(key, behind, period)));
        let slow = Duration::from_millis(*pick(&[0, 100, 500], random));
        strikes.extend(others.iter().map(|&place| strike(from, kept, OwnerFault::Slow(key, place, slow))));
    }
    strikes
}

/// Draws faults around each rest of the key, when nobody writes it.
fn estranged(plan: &Plan, key: usize, rests: Rests, random: &mut StdRng) -> Vec<Strike> {
    let mut strikes = Vec::new();
    if plan.keys[key].n_max() < 3 || plan.client_hosts < 2 || random.random_bool(0.5) {
        return strikes;
    }
    let strike = |at, lasts, fault| Strike { at, lasts, fault: Fault::Owners(fault) };
    let client = usize::from(plan.servers + random.random_range(0..plan.client_hosts));
    strikes.push(strike(QUIET, plan.chaos_max(), OwnerFault::Shunned(key, 0, client)));
    for begins in rests.begins(plan.chaos_max()) {
        let hinted = plan.timeout.mul_f64(random.random_range(1.0..6.0));
        let forgotten = rests.lasts.mul_f64(random.random_range(0.7..1.0));
        let at = begins.saturating_sub(hinted).max(QUIET);
        strikes.push(strike(at, begins.saturating_sub(at) + forgotten, OwnerFault::Estranged(key, 1, 2)));
    }
    strikes
}

/// Draws power cuts around the times at which deletions are forgotten, for runs with disks that are flushed
/// late.
pub(super) fn power_cuts(plan: &Plan) -> Vec<Strike> {
    let mut strikes = Vec::new();
    for (number, key) in plan.keys.iter().enumerate() {
        let mut random = seed::random(plan.seed, "power cuts", number as u64);
        let Some(rests) = key.rests else { continue };
        for begins in rests.begins(plan.chaos_max()) {
            let at = begins + rests.lasts.mul_f64(random.random_range(0.3..1.2));
            let lasts = Duration::from_secs(1).mul_f64(random.random_range(0.0..1.0));
            let fault = Fault::Owners(OwnerFault::PowerCut(number, random.random_range(0..key.n_max())));
            strikes.push(Strike { at, lasts, fault });
        }
    }
    strikes.sort_by_key(|strike| strike.at);
    strikes
}

/// Returns both directions of all links of one machine.
fn links(world: &World, host: Host) -> Vec<(Host, Host)> {
    let others = (0..world.shared.ips.len()).filter(|&other| other != host);
    others.flat_map(|other| [(host, other), (other, host)]).collect()
}

impl OwnerFault {
    pub(super) fn start(&self, world: &mut World) -> bool {
        match *self {
            Self::Unreachable(key, place) => {
                let owner = owner(&world.shared, key, place);
                links(world, owner).into_iter().for_each(|(from, to)| world.cut(from, to));
                true
            }
            Self::Estranged(key, one, other) => {
                let [one, other] = [one, other].map(|place| owner(&world.shared, key, place));
                [(one, other), (other, one)].into_iter().for_each(|(from, to)| world.cut(from, to));
                true
            }
            Self::Shunned(key, place, client) => {
                let owner = owner(&world.shared, key, place);
                [(owner, client), (client, owner)].into_iter().for_each(|(from, to)| world.cut(from, to));
                true
            }
            Self::ComesAndGoes(key, place, period) => {
                let links = links(world, owner(&world.shared, key, place));
                world.flap(links, period);
                true
            }
            Self::PowerCut(key, place) => {
                world.cut_power(owner(&world.shared, key, place));
                true
            }
            Self::Slow(key, place, slow) => world.set_disk(owner(&world.shared, key, place), |disk| {
                (disk.write_max, disk.flush_max) = (slow, slow);
            }),
            Self::Flip(key, place) => {
                let owner = owner(&world.shared, key, place);
                let name = world.shared.plan.keys[key].name.clone();
                world.flip(owner, Some(&name))
            }
            Self::Dying(key, place, slow) => world.set_disk(owner(&world.shared, key, place), |disk| {
                (disk.write_max, disk.flush_max, disk.write_fault) = (slow, slow, FAILING);
            }),
        }
    }

    pub(super) fn end(&self, world: &mut World) {
        match *self {
            Self::Unreachable(key, place) => {
                let owner = owner(&world.shared, key, place);
                links(world, owner).into_iter().for_each(|(from, to)| world.repair(from, to));
            }
            Self::Estranged(key, one, other) => {
                let [one, other] = [one, other].map(|place| owner(&world.shared, key, place));
                [(one, other), (other, one)].into_iter().for_each(|(from, to)| world.repair(from, to));
            }
            Self::Shunned(key, place, client) => {
                let owner = owner(&world.shared, key, place);
                [(owner, client), (client, owner)].into_iter().for_each(|(from, to)| world.repair(from, to));
            }
            Self::ComesAndGoes(key, place, _) => {
                let links = links(world, owner(&world.shared, key, place));
                world.stop_flapping(&links);
            }
            Self::Flip(key, place) | Self::PowerCut(key, place) => {
                world.start(owner(&world.shared, key, place));
            }
            Self::Slow(key, place, _) | Self::Dying(key, place, _) => {
                let owner = owner(&world.shared, key, place);
                let healthy = DiskConditions::healthy();
                world.set_disk(owner, |disk| {
                    (disk.write_max, disk.flush_max) = (healthy.write_max, healthy.flush_max);
                    disk.write_fault = 0.0;
                });
                world.restart_if_poisoned(owner);
            }
        }
    }
}
