//! State that all hosts of a run share with each other and with the world.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dkvs_core::membership::view::View;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerEntry, ServerIndex};
use tokio::sync::Notify;

use crate::clock::SkewedClock;
use crate::disk::Disk;
use crate::host::Host;
use crate::network_faults::NetworkFaults;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::trace::Trace;

/// The parts of a server that outlive its process.
#[derive(Debug)]
pub struct ServerParts {
    /// Its disk.
    pub disk: Disk,
    /// Its wall clock.
    pub clock: Arc<SkewedClock>,
    /// Wakes the server, so that it checks whether it must stop.
    pub wake: Notify,
    /// Whether the server must stop cleanly.
    pub stop: AtomicBool,
    /// Number of starts.
    pub starts: AtomicU64,
    /// Whether it starts without other servers, to be added later.
    pub is_alone: AtomicBool,
    /// Whether it must start anew, with an empty disk.
    pub must_empty: AtomicBool,
    /// Whether its disk must be lost now. The server then starts anew, with an empty one.
    pub must_lose: AtomicBool,
    /// Its view, and whether it serves in it, as last seen in a run that swaps disks.
    pub standing: Mutex<Option<(View, bool)>>,
}

impl ServerParts {
    pub(crate) fn standing(&self) -> MutexGuard<'_, Option<(View, bool)>> {
        self.standing.lock().expect("nobody panics with the lock")
    }
}

/// The shared state of a run.
#[derive(Debug)]
pub struct Shared {
    /// The plan of the run.
    pub plan: Plan,
    /// A ring of all servers. It gives them their numbers.
    pub ring: Arc<Ring>,
    /// The ring of the first members.
    pub first: Arc<Ring>,
    /// The ring that people know, as in `servers.txt`. It changes if servers come and go.
    pub known: Mutex<Arc<Ring>>,
    /// The servers' addresses, in the ring's order.
    pub addresses: Vec<SocketAddr>,
    /// The address of each machine.
    pub ips: Vec<IpAddr>,
    /// The network's conditions.
    pub network_faults: Arc<NetworkFaults>,
    /// The events of the run.
    pub trace: Arc<Trace>,
    /// The history.
    pub recorder: Arc<Recorder>,
    /// The servers, in the ring's order.
    pub servers: Vec<ServerParts>,
    /// Number of new clients that each machine has been told to use. Servers have none.
    pub renewals: Vec<AtomicU64>,
    /// Operations begun by clients.
    pub steps: AtomicUsize,
    /// Whether the faults have ended. Then clients work slowly.
    pub healed: AtomicBool,
    /// Whether clients must finish.
    pub stopping: AtomicBool,
    /// Whether no change of servers is under way, and none will come.
    pub is_settled: AtomicBool,
    /// Whether a disk is lost, and the servers have not replaced it yet.
    pub is_disk_lost: AtomicBool,
    /// Workers that have finished.
    pub finished: AtomicUsize,
    /// Number of the last sweep that was requested, counted from 1.
    pub sweeps_wanted: AtomicU64,
    /// Number of the last sweep that was requested, begun after that, and successful.
    pub sweeps_done: AtomicU64,
}

impl Shared {
    /// The ring that people know.
    pub(crate) fn known(&self) -> Arc<Ring> {
        self.known.lock().expect("nobody panics with the lock").clone()
    }

    /// The addresses of a ring's servers, in its order.
    pub(crate) fn addresses_on(&self, ring: &Ring) -> Vec<SocketAddr> {
        let number = |entry: &ServerEntry| self.ring.servers().position(&entry.name);
        ring.servers().iter().filter_map(number).map(|server| self.addresses[server.as_usize()]).collect()
    }

    /// The owners of a key on the known ring.
    pub(crate) fn owners(&self, key: &str, n: usize) -> Vec<ServerIndex> {
        let known = self.known();
        let number = |owner: &ServerIndex| self.ring.servers().position(&known.servers()[*owner].name);
        known.owners_of_key(key.as_bytes(), n).iter().filter_map(number).collect()
    }

    /// The servers on the known ring.
    pub(crate) fn members(&self) -> impl Iterator<Item = (ServerIndex, &ServerParts)> {
        let (known, ring) = (self.known(), &self.ring);
        let all = ring.servers().indices().zip(&self.servers);
        all.filter(move |(server, _)| known.servers().position(&ring.servers()[*server].name).is_some())
    }

    /// Whether faults may still begin at this time.
    pub(crate) fn is_chaos(&self, time: Duration) -> bool {
        self.steps.load(Ordering::Relaxed) < self.plan.steps && time < self.plan.chaos_max()
    }

    pub(crate) fn is_healed(&self) -> bool {
        self.healed.load(Ordering::Relaxed)
    }

    /// The number of the client that a machine must use.
    pub(crate) fn clients_wanted(&self, host: Host) -> u64 {
        self.renewals[host].load(Ordering::Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}
