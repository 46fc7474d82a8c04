//! The registers of a run, and the habits of their clients.

use std::time::Duration;

use rand::RngExt;

use super::KEY_PREFIX;
use crate::history::registers::Name;
use crate::seed::{self, pick};

/// Beside quorum keys, registers get one operation for so many of theirs.
const SPARSENESS: u32 = 10;

/// The registers that are seldom used.
const COLD: usize = 2;

/// The kinds of work that a worker draws from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// A get.
    Get,
    /// A set without a condition.
    Set,
    /// A set if there is no value.
    SetIfAbsent,
    /// A set or a delete, if the version is the last one that the worker has seen.
    IfVersion,
    /// An increment.
    Add,
    /// A delete.
    Delete,
    /// A transaction.
    Update,
}

/// The registers of a run.
#[derive(Clone, Debug, Default)]
pub struct RegisterPlan {
    /// Whether registers are the only keys in use.
    pub is_alone: bool,
    /// The registers that workers contend for.
    pub hot: Vec<Name>,
    /// The registers that are seldom used, and rest after a deletion.
    pub cold: Vec<Name>,
    /// Workers on each machine.
    pub workers_per_host: u16,
    /// All workers act once in this time, at about the same moment.
    pub beat: Duration,
    /// The kinds of work. Frequent ones are listed several times.
    pub mix: Vec<Work>,
    /// Part of the sets whose values expire.
    pub expiring: f64,
    /// Part of the changes that have an id, and are repeated under it.
    pub repeated: f64,
    /// Part of the steps in which a client makes a few calls at once.
    pub bursts: f64,
    /// Part of the steps in which a client makes more changes than a register's list holds.
    pub floods: f64,
}

impl RegisterPlan {
    /// Draws the registers of a seed. `keys` names its quorum keys, whose workers together act once in `pause`.
    pub(crate) fn of(seed: u64, keys: &[&str], hosts: u16, pause: Duration, is_alone: bool) -> Self {
        let random = &mut seed::random(seed, "registers", 0);
        let names = keys.iter().flat_map(|key| [0, 1].map(|db| Name { db, key: (*key).to_owned() }));
        let hot = names.take(random.random_range(1..=3)).collect();
        let cold = (0..COLD)
            .map(|i| Name { db: *pick(&[0, 1], random), key: format!("{KEY_PREFIX}cold-{i}") })
            .collect();
        let workers_per_host = if is_alone || hosts == 1 { 2 } else { 1 };
        let workers = u32::from(hosts * workers_per_host);
        let mut mix = vec![Work::Get, Work::Add];
        for work in
            [Work::Get, Work::Set, Work::SetIfAbsent, Work::IfVersion, Work::Add, Work::Delete, Work::Update]
        {
            mix.extend(std::iter::repeat_n(work, *pick(&[0, 1, 1, 3], random)));
        }
        Self {
            is_alone,
            hot,
            cold,
            workers_per_host,
            beat: pause * workers * if is_alone { 1 } else { SPARSENESS },
            mix,
            expiring: *pick(&[0.0, 0.0, 0.1, 0.5], random),
            repeated: *pick(&[0.0, 0.1, 0.4], random),
            bursts: *pick(&[0.0, 0.05, 0.15], random),
            floods: *pick(&[0.0, 0.0, if is_alone { 0.015 } else { 0.005 }], random),
        }
    }

    /// All registers.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.hot.iter().chain(&self.cold)
    }
}

/// The lock of runs with watches. The auditor leaves this database alone.
pub(crate) fn lock_name() -> Name {
    Name { db: super::REDIS_DB, key: format!("{KEY_PREFIX}queued-lock") }
}
