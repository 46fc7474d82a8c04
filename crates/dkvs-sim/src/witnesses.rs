//! Decides whether a server has to notice that its disk was put back. Then the rollback excuses no get.
//!
//! A *witness* is another server that has stored a higher vote counter than the disk now has. An evident copy counts in
//! no read before it has heard all servers, so any witness exposes it. A snapshot waits only for those that answer, so
//! no fault may keep the witness from that.

use std::time::Duration;

use crate::disk::Copy;
use crate::faults::{DiskFault, Fault, LateFault, NetworkFault, ProcessFault, Strike};
use crate::host::Host;
use crate::shared::Shared;

/// How long before and after a rollback the server and its witness must be free of faults. The server starts, asks the
/// witness and stores the verdict in that time.
const CALM_BEFORE: Duration = Duration::from_millis(500);
const CALM_AFTER: Duration = Duration::from_secs(3);

/// `copy` has just been put on the disk of `server`.
pub(crate) fn must_notice(shared: &Shared, server: Host, copy: &Copy, now: Duration) -> bool {
    let plan = &shared.plan;
    let parts = &shared.servers[server];
    let is_witness = |&other: &Host| {
        other != server && shared.servers[other].disk.has_heard_of(*parts.disk_id()) > parts.disk.votes()
    };
    let is_near =
        |strike: &&Strike| strike.at < now + CALM_AFTER && now < strike.at + strike.lasts + CALM_BEFORE;
    // Only the faults of the chaos are known in advance. Distance and scarcity can delay an answer without any fault.
    let is_foreseeable =
        now + CALM_AFTER < plan.chaos && plan.datacenters.is_none() && plan.scarcity.is_none();
    let answers = |witness| {
        let mut near = plan.strikes.iter().filter(is_near);
        is_foreseeable && near.all(|strike| spares(&strike.fault, server, witness))
    };
    (0..shared.servers.len()).filter(is_witness).any(|witness| copy.is_evident() || answers(witness))
}

/// Whether a fault is sure to let a server that starts hear its witness, and remember the answer.
fn spares(fault: &Fault, server: Host, witness: Host) -> bool {
    let is_other = |host: &Host| *host != server && *host != witness;
    let is_other_link = |(from, to): &(Host, Host)| is_other(from) || is_other(to);
    match fault {
        Fault::Network(NetworkFault::Cut(links) | NetworkFault::Flapping(links, _)) => {
            links.iter().all(is_other_link)
        }
        Fault::Network(NetworkFault::Clog(one, other))
        | Fault::Late(
            LateFault::HeldUp(one, other, _)
            | LateFault::Echoed(one, other, _)
            | LateFault::Broken(one, other)
            | LateFault::HeldUpOnceSpokenTo(one, other, _),
        ) => is_other_link(&(*one, *other)),
        Fault::Process(ProcessFault::Kill(hosts) | ProcessFault::PowerCut(hosts)) => {
            hosts.iter().all(is_other)
        }
        Fault::Network(NetworkFault::BadHost(host, _) | NetworkFault::Narrow(host, _))
        | Fault::Late(LateFault::Restart(host) | LateFault::NewClient(host))
        | Fault::Process(ProcessFault::Stop(host) | ProcessFault::Pause(host))
        | Fault::Disk(
            DiskFault::Restore(host)
            | DiskFault::Flip(host)
            | DiskFault::Slow(host, _)
            | DiskFault::Failing(host, ..)
            | DiskFault::Full(host, _),
        ) => is_other(host),
        Fault::Disk(DiskFault::RollBack(host)) => *host != witness,
        Fault::Clock(_)
        | Fault::Disk(
            DiskFault::Copy
            | DiskFault::Snapshot(_)
            | DiskFault::SpoilRegister(..)
            | DiskFault::SpoilPage(..),
        ) => true,
        Fault::Network(NetworkFault::Storm(_)) | Fault::Disk(DiskFault::Unreadable(_)) | Fault::Owners(_) => {
            false
        }
    }
}
