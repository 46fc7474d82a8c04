//! Hints bring every acknowledged write to all owners, even if no client reads (the part of G8 that hints
//! do).
//!
//! The check looks at the disks when all faults have ended, clients have finished and no hint is left. Then
//! each owner of a key, for the N of the write, must know the event of every acknowledged write. It holds the
//! value or has replaced it. A *coordinator* of the write is a server that made one of the events that the
//! acknowledgement covers.
//!
//! An owner may miss a write in these cases:
//!
//! - A coordinator crashed between the call and [`HINTED`] after it gave the owners up. It had not written
//!   the hint yet. The same holds for a later end, if the disk may have kept the coordinator from writing
//!   hints until then.
//! - A coordinator's disk had no space for hints in that time, and the budget for background work is small.
//!   So it may have tried only once.
//! - A coordinator's disk was emptied, restored, or (unless the level is `fsync`) cut off before a flush
//!   since the call. Its hints are lost.
//! - Any of this happened to a relay: another server of the owner's datacenter, when it got the write.
//! - The same happened to the owner's own disk, or bits flipped in its record of the key. Or the record was
//!   damaged earlier and is not repaired yet, so its content is unknown.
//! - The budget for hints is small. This hint may not have fitted, and then only anti-entropy helps.
//! - The servers changed, and the owner holds a copy beyond the cluster's number. A change does not bring these to new
//!   owners.
//!
//! Not checked: writes without a known event or without a known coordinator. The runner checks how long it
//! takes.

use std::collections::BTreeSet;
use std::time::Duration;

use dkvs_core::causal::version::Dot;
use dkvs_core::ring::servers::ServerIndex;

use super::Findings;
use crate::checkers::evidence::{Evidence, Fate, Key, Write, in_words};
use crate::history::{Damage, History, Micros};
use crate::plan::COPIES;
use crate::trace::micros;

/// A coordinator writes its hints within this time after it gave up the owners that did not acknowledge. Only
/// its disk may delay it. It has begun the write by the time of the acknowledgement, and then waits for
/// owners as long as the client's own timeout.
pub(crate) const HINTED: Duration = Duration::from_secs(1);

/// The time for which a coordinator then waits for another datacenter.
const CROSSED: Duration = Duration::from_secs(2);

pub(super) fn check(evidence: &Evidence<'_>, findings: &mut Findings) {
    let history = evidence.history;
    if history.quiet_disks.is_empty() {
        return;
    }
    for key in evidence.keys.values() {
        for write in &key.writes {
            let Some(owners) = history.owners.get(&(key.name.to_owned(), write.op.n)) else { continue };
            let Fate::Acknowledged(context) = write.fate else { continue };
            let dots: Vec<_> = write.dots.iter().filter(|&&dot| context.covers(dot)).collect();
            let numbered_by =
                dots.iter().map(|dot| history.coordinators.get(&dot.actor.incarnation).copied());
            let Some(coordinators) = numbered_by.collect::<Option<BTreeSet<_>>>() else { continue };
            let copies = if history.servers_change && history.datacenters.is_empty() {
                usize::from(COPIES)
            } else {
                owners.len()
            };
            let is_lost = |&server| may_have_kept_nothing(history, server, write);
            if dots.is_empty() || coordinators.iter().any(is_lost) {
                continue;
            }
            let owners = owners
                .iter()
                .take(copies)
                .filter(|&&owner| !may_have_lost_relay(history, owner, key, write, &dots));
            for owner in owners.filter(|&&owner| !is_excused(history, owner, &coordinators, key, write)) {
                let record = history.quiet_disks.get(owner).and_then(|disk| disk.get(key.name));
                let knows = record.is_some_and(|record| dots.iter().any(|&&dot| record.vv().covers(dot)));
                findings.claim(knows, || {
                    let what = in_words(write.op);
                    format!(
                        "after all hints were delivered, server {owner} has not heard of {what}: {record:?}"
                    )
                });
            }
        }
    }
}

/// Whether the coordinator may have ended, or been unable to write, before it had kept hints for the missing
/// owners.
fn may_have_kept_nothing(history: &History, coordinator: ServerIndex, write: &Write<'_>) -> bool {
    let (called, deadline) = (write.op.called, write.op.deadline);
    let begun = write.op.returned.unwrap_or(deadline);
    let far = if history.datacenters.is_empty() { Duration::ZERO } else { CROSSED };
    may_have_ended(history, coordinator, called, begun + (deadline - called) + micros(HINTED + far))
}

/// Whether another server of the owner's datacenter may have taken the write for it, and not passed it on.
fn may_have_lost_relay(
    history: &History,
    owner: ServerIndex,
    key: &Key<'_>,
    write: &Write<'_>,
    dots: &[&Dot],
) -> bool {
    let datacenter = |server: ServerIndex| history.datacenters.get(server.as_usize());
    let is_beside =
        |server| server != owner && datacenter(server).is_some() && datacenter(server) == datacenter(owner);
    let mut beside =
        history.stored.iter().filter(|((server, name), _)| name == key.name && is_beside(*server));
    beside.any(|(&(relay, _), stored)| {
        let has_it = stored.iter().any(|stored| dots.iter().any(|&&dot| stored.vv.covers(dot)));
        let is_lost = is_excused(history, owner, &BTreeSet::from([relay]), key, write);
        // A hint may bring the write again at any later time.
        has_it && (is_lost || may_have_ended(history, relay, write.op.called, Micros::MAX))
    })
}

fn may_have_ended(history: &History, holder: ServerIndex, called: Micros, until: Micros) -> bool {
    // A full disk loses a hint only if the server may try just once to write it.
    let full_disks = if history.background_is_scarce { &history.full_disks[..] } else { &[] };
    history
        .ends
        .iter()
        .chain(full_disks)
        .any(|&(server, from, to)| server == holder && from <= until && to >= called)
}

fn is_excused(
    history: &History,
    owner: ServerIndex,
    coordinators: &BTreeSet<ServerIndex>,
    key: &Key<'_>,
    write: &Write<'_>,
) -> bool {
    let is_damaged = history.damage.iter().any(|damage| match *damage {
        Damage::Unflushed { .. } if history.is_flushed => false,
        Damage::Wiped { server, at }
        | Damage::Restored { server, at, .. }
        | Damage::Unflushed { server, at } => {
            at >= write.op.called && (server == owner || coordinators.contains(&server))
        }
        Damage::Flipped { server, at, key: ref flipped } => {
            at >= write.op.called && server == owner && flipped == key.name
        }
    });
    let is_unreadable = history.quiet_damaged.contains(&(owner, key.name.to_owned()));
    is_damaged || is_unreadable || history.hints_are_scarce
}
