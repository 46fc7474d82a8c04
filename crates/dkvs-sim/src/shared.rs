//! State that all hosts of a run share with each other and with the world.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dkvs::Context;
use dkvs_core::membership::view::{DiskId, View};
use dkvs_core::ring::Ring;
use dkvs_core::ring::position::Partition;
use dkvs_core::ring::servers::{ServerEntry, ServerIndex};
use tokio::sync::Notify;

use crate::clock::SkewedClock;
use crate::disk::Disk;
use crate::history::registers::{Census, Copies, Name};
use crate::history::{Micros, ValueId};
use crate::host::Host;
use crate::names::key_of;
use crate::network_faults::NetworkFaults;
use crate::plan::{KeyPlan, Plan, lock_name};
use crate::recorder::Recorder;
use crate::trace::{Trace, micros, now};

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
    /// The vote counter of the last copy that was put back on its disk and lacked votes.
    pub put_back: Mutex<Option<u64>>,
    /// The id of its disk, by its view at its last end.
    pub disk_id: Mutex<Option<DiskId>>,
}

impl ServerParts {
    pub(crate) fn standing(&self) -> MutexGuard<'_, Option<(View, bool)>> {
        self.standing.lock().expect("nobody panics with the lock")
    }

    pub(crate) fn disk_id(&self) -> MutexGuard<'_, Option<DiskId>> {
        self.disk_id.lock().expect("nobody panics with the lock")
    }

    pub(crate) fn votes_put_back(&self) -> MutexGuard<'_, Option<u64>> {
        self.put_back.lock().expect("nobody panics with the lock")
    }
}

/// The auditor's task on registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    /// Ends when all members vote.
    Cure,
    /// Ends when each register was read and changed.
    Sweep,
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
    /// The start of the second rush of Redis clients; the end of time until it is known.
    pub(crate) second_rush: AtomicU64,
    /// Whether a front end has read the values for a script in that rush.
    pub(crate) has_script_begun: AtomicBool,
    /// No script ends before this time.
    pub(crate) scripts_stalled_until: AtomicU64,
    /// When the first front end begins to be absent, in a run with [such a fault](crate::plan::Absence). The end of
    /// time until it is known.
    pub(crate) absence_begins: AtomicU64,
    /// Whether its clients have made their last reads.
    pub(crate) is_absence_judged: AtomicBool,
    /// The front end whose clients only read for now; `usize::MAX` if there is none.
    pub(crate) only_read_at: AtomicUsize,
    /// Redis clients that have finished, and one more after the last reads.
    pub(crate) redis_finished: AtomicUsize,
    /// Number of the last sweep that was requested, counted from 1.
    pub sweeps_wanted: AtomicU64,
    /// Number of the last sweep that was requested, begun after that, and successful.
    pub sweeps_done: AtomicU64,
    /// 1 once the watchers of quorum keys must reach their final states, and 2 once those of registers must.
    pub(crate) watch_audits_wanted: AtomicUsize,
    /// Each machine counts each of the two.
    pub(crate) watch_audits_done: AtomicUsize,
    /// The last acknowledged write of each key, with its context.
    pub(crate) last_puts: Mutex<BTreeMap<String, (ValueId, Context)>>,
    /// The auditor's task on registers, until it is done.
    pub(crate) register_task: Mutex<Option<Task>>,
    /// The times until which workers leave registers alone.
    pub(crate) register_rests: Mutex<BTreeMap<Name, Micros>>,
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
        let n = match self.plan.datacenters {
            None => Some(n),
            Some(_) if self.plan.members.is_some() || n == known.copies() => None,
            Some(_) => Some(n / known.datacenters().len()),
        };
        known.holders_in(Partition::of_key(&key_of(key)), n).filter_map(|owner| number(&owner)).collect()
    }

    /// The copies of each key on the known ring.
    pub(crate) fn copies(&self) -> usize {
        self.known().copies()
    }

    /// Whether some request asks for more copies than the cluster keeps.
    pub(crate) fn has_extra_copies(&self, key: &KeyPlan) -> bool {
        let is_nominal = self.plan.datacenters.is_some() && self.plan.members.is_some();
        !is_nominal && key.n_max() > self.copies()
    }

    /// The servers on the known ring.
    pub(crate) fn members(&self) -> impl Iterator<Item = (ServerIndex, &ServerParts)> {
        let (known, ring) = (self.known(), &self.ring);
        let all = ring.servers().indices().zip(&self.servers);
        all.filter(move |(server, _)| known.servers().position(&ring.servers()[*server].name).is_some())
    }

    /// The copies of all registers on the disks of the members.
    pub(crate) fn register_census(&self) -> Census {
        let disks: Vec<_> = self.members().map(|(server, parts)| (server, parts.disk.registers())).collect();
        let copies = |name: &Name| Copies {
            owners: self.register_owners(name),
            held: disks.iter().filter_map(|(server, disk)| Some((*server, *disk.get(name)?))).collect(),
        };
        let names = self.plan.registers.names().chain(self.plan.redis.keys.iter().map(|(name, _)| name));
        let lock = self.plan.watches.then(lock_name);
        let registers =
            names.chain(&lock).map(Name::register).map(|name| (name.clone(), copies(&name))).collect();
        Census { registers, ..Census::default() }
    }

    /// The owners of a register on the known ring.
    pub(crate) fn register_owners(&self, name: &Name) -> Vec<ServerIndex> {
        self.owners(&name.key, self.copies())
    }

    /// The front end of a bundle's last claim. It may have died since, or the claim may be undecided.
    pub(crate) fn writer_of(&self, db: u8) -> Option<Host> {
        let name = self
            .recorder
            .with(|history| history.registers.writers.claims_of(db).last()?.server.parse().ok())?;
        Some(self.ring.servers().position(&name)?.as_usize())
    }

    pub(crate) fn last_puts(&self) -> MutexGuard<'_, BTreeMap<String, (ValueId, Context)>> {
        self.last_puts.lock().expect("nobody panics with the lock")
    }

    pub(crate) fn register_task(&self) -> MutexGuard<'_, Option<Task>> {
        self.register_task.lock().expect("nobody panics with the lock")
    }

    pub(crate) fn register_rests(&self, name: &Name) -> bool {
        let rests = self.register_rests.lock().expect("nobody panics with the lock");
        rests.get(name).is_some_and(|until| now() < *until)
    }

    pub(crate) fn let_register_rest(&self, name: &Name, lasts: Duration) {
        let mut rests = self.register_rests.lock().expect("nobody panics with the lock");
        rests.insert(name.clone(), now() + micros(lasts));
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

    /// Whether all clients of the library have finished.
    pub(crate) fn have_workers_finished(&self) -> bool {
        let workers = self.plan.workers() + self.plan.register_workers() + self.plan.readers();
        self.finished.load(Ordering::Relaxed) >= workers
    }

    /// Whether Redis clients need their front ends no more.
    pub(crate) fn is_redis_done(&self) -> bool {
        let workers = self.plan.redis_workers();
        workers == 0 || self.redis_finished.load(Ordering::Relaxed) > workers
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}
