//! Checks that every operation succeeds some time after the faults. Cuts between datacenters fail no local one.
//!
//! While the servers change, a write may go to a server that is an owner in one layout only. If that server was
//! restarted since it last heard of the client, it cannot tell whether its earlier process has forwarded a copy, and
//! the outcome is unknown.

use crate::history::{Count, History, Operation, Outcome, SETTLE, Violation};
use crate::trace::micros;

pub(super) fn check(history: &History) -> Vec<Violation> {
    let Some(healed) = history.healed else { return Vec::new() };
    let during_faults = history.operations.iter().filter(|operation| operation.called <= healed);
    let over = during_faults.map(|operation| operation.returned.unwrap_or(operation.deadline)).max();
    let settled = over.map_or(healed, |over| over.max(healed)) + micros(SETTLE);
    let failed = history.operations.iter().filter(|operation| {
        (operation.called > settled || history.has_only_cuts && is_local(history, operation))
            && match operation.outcome {
                Outcome::Written { .. } | Outcome::Read { .. } | Outcome::NotShown => false,
                Outcome::Unknown if history.servers_change => false,
                Outcome::Pending | Outcome::Failed | Outcome::Unknown | Outcome::Unavailable => true,
            }
    });
    let violation = |operation: &Operation| Violation {
        invariant: "operations_succeed_once_faults_have_ended",
        what: format!("healed at {healed}: {operation:?}"),
    };
    failed.map(violation).collect()
}

/// Whether it needs only its own datacenter. An edit also needs the cluster's first view, which a cut can delay.
fn is_local(history: &History, operation: &Operation) -> bool {
    let [Count { datacenter: Some(home), .. }] = operation.counts[..] else { return false };
    let mut at_home = (0..history.datacenters.len()).filter(|&server| history.datacenters[server] == home);
    let has_view = |server| history.merging.first_views.get(&server).is_some_and(|&at| at < operation.called);
    !history.merging.edits.contains_key(&operation.id) || at_home.all(has_view)
}
