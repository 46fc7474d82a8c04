//! Disks that are slow, that fail, or that lose data.

use std::time::Duration;

use dkvs_fake_disk::DiskConditions;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{QUIET, server, shuffled};
use crate::faults::{DiskFault, Fault, ProcessFault, Strike};
use crate::plan::{DISK_FREE_BYTES_MIN, Plan};
use crate::registers::losses;
use crate::seed::{self, pick};
use crate::world::World;

/// Time enough for a clean stop.
const STOP: Duration = Duration::from_millis(1_500);

/// In half of the runs with damage, one disk gets a snapshot and later returns to it. The snapshot is that of a clean
/// stop, or of the middle of a run.
pub(super) fn rollback(plan: &Plan) -> Vec<Strike> {
    let random = &mut seed::random(plan.seed, "rollback", 0);
    if !plan.damage || random.random_bool(0.5) {
        return Vec::new();
    }
    let server = server(plan, random);
    let mut strikes = Vec::new();
    let mut at = QUIET + plan.chaos.mul_f64(random.random_range(0.0..0.3));
    if random.random_bool(0.5) {
        strikes.push(Strike { at, lasts: STOP + QUIET, fault: Fault::Process(ProcessFault::Stop(server)) });
        at += STOP;
    }
    strikes.push(Strike { at, lasts: Duration::ZERO, fault: Fault::Disk(DiskFault::Snapshot(server)) });
    at += 2 * QUIET + plan.chaos.mul_f64(random.random_range(0.0..0.4));
    strikes.push(Strike { at, lasts: QUIET, fault: Fault::Disk(DiskFault::RollBack(server)) });
    strikes
}

/// Draws a fault that damages data. It needs `World::may_damage`.
pub(super) fn damage(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let server = server(plan, random);
    let fault = match random.random_range(0..5) {
        0 | 1 => DiskFault::Copy,
        2 | 3 => DiskFault::Restore(server),
        _ => DiskFault::Flip(server),
    };
    plan.damage.then_some(Fault::Disk(fault))
}

pub(super) fn slow(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let longest = Duration::from_millis(*pick(&[20, 100, 500], random));
    Some(Fault::Disk(DiskFault::Slow(server(plan, random), longest)))
}

pub(super) fn failing(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let server = server(plan, random);
    let fault = match random.random_range(0..3) {
        0 => DiskFault::Failing(server, random.random_range(0.0..0.1), 0.0),
        1 => DiskFault::Failing(server, 0.0, random.random_range(0.0..0.1)),
        _ => {
            // Leave space for background writes but not for puts, or for neither, or for nothing at all.
            let free = *pick(&[DISK_FREE_BYTES_MIN - 1, DISK_FREE_BYTES_MIN / 4 - 1, 0], random);
            DiskFault::Full(server, free)
        }
    };
    Some(Fault::Disk(fault))
}

/// As when a storage network fails, which all servers may share.
pub(super) fn unreadable(plan: &Plan, random: &mut StdRng) -> Option<Fault> {
    let mut servers = shuffled(plan, random);
    servers.truncate(random.random_range(1..=servers.len()));
    Some(Fault::Disk(DiskFault::Unreadable(servers)))
}

impl DiskFault {
    pub(super) fn start(&self, world: &mut World) -> bool {
        match *self {
            Self::Copy => {
                world.copy_disks();
                false
            }
            Self::Restore(server) => world.restore(server),
            Self::Snapshot(server) => {
                world.take_snapshot(server);
                false
            }
            Self::RollBack(server) => world.roll_back(server),
            Self::Flip(server) => world.flip(server, None),
            Self::SpoilRegister(server, spoil) => {
                if let Some(name) = losses::spoil(&world.shared, server, spoil) {
                    world.note(format_args!("damage: register {name:?} on server {server}"));
                }
                false
            }
            Self::SpoilPage(server, spoil) => {
                if let Some(id) = losses::spoil_page(&world.shared, server, spoil) {
                    world.note(format_args!("damage: page {id:?} on server {server}"));
                }
                false
            }
            Self::Slow(server, longest) => world.set_disk(server, |disk| {
                (disk.write_max, disk.flush_max) = (longest, longest);
            }),
            Self::Failing(server, reads, writes) => world.set_disk(server, |disk| {
                (disk.read_fault, disk.write_fault) = (reads, writes);
            }),
            Self::Unreadable(ref servers) => {
                servers.iter().all(|&server| world.set_disk(server, |disk| disk.read_fault = 1.0))
            }
            Self::Full(server, free) => world.set_disk(server, |disk| disk.free = free),
        }
    }

    pub(super) fn end(&self, world: &mut World) {
        let healthy = DiskConditions::healthy();
        match *self {
            Self::Copy | Self::Snapshot(_) | Self::SpoilRegister(..) | Self::SpoilPage(..) => {}
            Self::Restore(server) | Self::RollBack(server) | Self::Flip(server) => world.start(server),
            Self::Slow(server, _) => {
                world.set_disk(server, |disk| {
                    (disk.write_max, disk.flush_max) = (healthy.write_max, healthy.flush_max);
                });
            }
            Self::Failing(server, ..) => {
                world.set_disk(server, |disk| (disk.read_fault, disk.write_fault) = (0.0, 0.0));
                world.restart_if_poisoned(server);
            }
            Self::Unreadable(ref servers) => {
                for &server in servers {
                    world.set_disk(server, |disk| disk.read_fault = 0.0);
                }
            }
            Self::Full(server, _) => {
                world.set_disk(server, |disk| disk.free = healthy.free);
                world.restart_if_poisoned(server);
            }
        }
    }
}
