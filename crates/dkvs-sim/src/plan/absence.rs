//! The absence of a front end, which follows the second rush in some runs with Redis clients.

use std::time::Duration;

use rand::RngExt;

use super::Plan;
use crate::seed::{self, pick};

/// Part of the runs with Redis clients that have an absence.
const RUNS: f64 = 0.3;

/// A fault that outlasts the failover of the first front end's clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absence {
    pub(crate) kind: AbsenceKind,
    pub(crate) lasts: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AbsenceKind {
    Pause,
    /// It still hears its clients.
    CutFromServers,
    /// What its clients send arrives only afterwards.
    CutFromAll,
}

impl Plan {
    pub(crate) fn absence(&self) -> Option<Absence> {
        // Such a run promises that no local request fails.
        let has_only_cuts = self.datacenters.as_ref().is_some_and(|datacenters| datacenters.has_only_cuts);
        let random = &mut seed::random(self.seed, "absence", 0);
        if self.redis_workers() == 0 || has_only_cuts || !random.random_bool(RUNS) {
            return None;
        }
        let kind = *pick(&[AbsenceKind::Pause, AbsenceKind::CutFromServers, AbsenceKind::CutFromAll], random);
        Some(Absence {
            kind,
            lasts: Duration::from_secs(2) + self.timeout.mul_f64(random.random_range(2.0..6.0)),
        })
    }
}
