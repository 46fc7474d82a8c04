//! Short faults in the second rush of Redis clients, which strike while transactions are under way.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::server;
use crate::faults::{Fault, LateFault, NetworkFault, OwnerFault, ProcessFault, Strike};
use crate::plan::{AbsenceKind, Plan};
use crate::seed::{self, pick};

/// Long enough for a reservation to end, and often for a failover.
const LASTS_MIN: Duration = Duration::from_millis(150);

#[derive(Clone, Copy)]
enum FrontEndFault {
    /// The first front end stands still.
    Pause,
    /// It hears its clients, but the answers of servers are late.
    Deaf,
    /// It reaches no other server.
    Mute,
    Kill,
    /// Transactions begin at one proposer, and end at another.
    Failover,
}

/// Draws faults of two kinds, which follow each other through a rush that begins at `start`.
pub(crate) fn plan(plan: &Plan, start: Duration) -> Vec<Strike> {
    let random = &mut seed::random(plan.seed, "faults in the rush", 0);
    let all = [
        FrontEndFault::Pause,
        FrontEndFault::Deaf,
        FrontEndFault::Deaf,
        FrontEndFault::Mute,
        FrontEndFault::Kill,
        FrontEndFault::Failover,
    ];
    let kinds = [*pick(&all, random), *pick(&all, random)];
    let mut strikes = Vec::new();
    let mut at = start;
    while at < start + plan.redis.rush {
        at += plan.redis.think.mul_f64(random.random_range(0.3..1.3));
        let lasts = LASTS_MIN + plan.redis.think.mul_f64(random.random_range(0.0..1.0));
        let faults = faults(plan, *pick(&kinds, random), lasts, random);
        strikes.extend(faults.into_iter().map(|fault| Strike { at, lasts, fault }));
        at += lasts;
    }
    strikes
}

/// The fault that makes the first front end absent.
pub(crate) fn absence(plan: &Plan, kind: AbsenceKind) -> Fault {
    let front_end = plan.redis.front_ends[0];
    let cut_from = |hosts: u16| {
        let others = (0..usize::from(hosts)).filter(|other| *other != front_end);
        let pairs = others.flat_map(|other| [(front_end, other), (other, front_end)]);
        Fault::Network(NetworkFault::Cut(pairs.collect()))
    };
    match kind {
        AbsenceKind::Pause => Fault::Process(ProcessFault::Pause(front_end)),
        AbsenceKind::CutFromServers => cut_from(plan.servers),
        AbsenceKind::CutFromAll => cut_from(plan.servers + plan.client_hosts),
    }
}

fn faults(plan: &Plan, kind: FrontEndFault, lasts: Duration, random: &mut StdRng) -> Vec<Fault> {
    let front_end = plan.redis.front_ends[0];
    let others = (0..usize::from(plan.servers)).filter(|other| *other != front_end);
    match kind {
        FrontEndFault::Pause => vec![Fault::Process(ProcessFault::Pause(front_end))],
        FrontEndFault::Deaf => {
            others.map(|other| Fault::Late(LateFault::HeldUp(other, front_end, lasts))).collect()
        }
        FrontEndFault::Mute => {
            vec![Fault::Network(NetworkFault::Cut(others.map(|other| (front_end, other)).collect()))]
        }
        FrontEndFault::Kill => vec![Fault::Process(ProcessFault::Kill(vec![server(plan, random)]))],
        FrontEndFault::Failover => vec![Fault::Owners(OwnerFault::Unreachable(0, 0))],
    }
}
