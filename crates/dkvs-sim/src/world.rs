//! The simulated world, with a method for each thing that a fault can do to it.
//!
//! turmoil runs the machines and carries datagrams and TCP connections. Faults overlap: two partitions may cut the
//! same link, and two faults may kill the same server. So cuts and holds are counted. A server starts again
//! when the first of its faults ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkvs_core::ring::servers::ServerIndex;
use dkvs_fake_disk::DiskConditions;
use dkvs_storage::Durability;
use turmoil::Sim;

use crate::clock::SkewedClock;
use crate::disk::Copy;
use crate::history::{Damage, Micros};
use crate::host::Host;
use crate::names::{key_of, name_of};
use crate::registers::losses;
use crate::shared::Shared;
use crate::tcp;
use crate::trace::micros;
use crate::witnesses;

type Pair = (Host, Host);

/// Links that break and recover in a rhythm.
#[derive(Debug)]
struct Flapping {
    pairs: Vec<Pair>,
    period: Duration,
    next: Duration,
    is_cut: bool,
}

/// The server with a damaged disk that is not repaired yet.
#[derive(Clone, Copy, Debug)]
struct Damaged {
    server: Host,
    /// The auditor's sweep that completes the repair. It is requested when the server is up again.
    sweep: Option<u64>,
}

/// The time in which a disk may have kept its server from writing hints. `until` is set once the disk works
/// again.
#[derive(Clone, Copy, Debug)]
struct Hindered {
    from: Micros,
    until: Option<Micros>,
}

/// A server needs at most this long to catch up with its writes after its disk works again.
const CAUGHT_UP: Micros = 3_000_000;

/// The world of one run.
pub struct World {
    pub(crate) sim: Sim<'static>,
    pub(crate) shared: Arc<Shared>,
    /// Number of faults that cut each direction.
    cuts: BTreeMap<Pair, usize>,
    /// Number of faults that hold back each link. The smaller host comes first.
    holds: BTreeMap<Pair, usize>,
    flapping: Vec<Flapping>,
    paused: BTreeMap<Host, usize>,
    /// Servers whose disks may have kept them from writing hints.
    hindered: BTreeMap<Host, Hindered>,
    copies: Vec<Copy>,
    snapshots: BTreeMap<Host, Copy>,
    damaged: Option<Damaged>,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "World at {:?}", self.sim.elapsed())
    }
}

impl World {
    pub(crate) fn new(sim: Sim<'static>, shared: Arc<Shared>) -> Self {
        Self {
            sim,
            shared,
            cuts: BTreeMap::new(),
            holds: BTreeMap::new(),
            flapping: Vec::new(),
            paused: BTreeMap::new(),
            hindered: BTreeMap::new(),
            copies: Vec::new(),
            snapshots: BTreeMap::new(),
            damaged: None,
        }
    }

    /// Simulated time.
    pub(crate) fn now(&self) -> Micros {
        micros(self.sim.elapsed())
    }

    pub(crate) fn note(&self, what: std::fmt::Arguments<'_>) {
        self.shared.trace.note(self.now(), what);
    }

    /// Lets links flap, and notices when a sweep has completed a repair.
    pub(crate) fn tend(&mut self) {
        let now = self.sim.elapsed();
        for i in 0..self.flapping.len() {
            if self.flapping[i].next <= now {
                let flapping = &mut self.flapping[i];
                flapping.next = now + flapping.period;
                flapping.is_cut = !flapping.is_cut;
                let (pairs, is_cut) = (flapping.pairs.clone(), flapping.is_cut);
                let change = if is_cut { Self::cut } else { Self::repair };
                pairs.into_iter().for_each(|(from, to)| change(self, from, to));
            }
        }
        // A client with an older view may still talk to it, and every stop is a fault.
        let may_stop = !self.shared.is_healed();
        for server in 0..self.shared.servers.len() {
            let is_lost = self.shared.servers[server].must_lose.swap(false, Ordering::Relaxed);
            if is_lost || may_stop && self.shared.servers[server].must_empty.load(Ordering::Relaxed) {
                self.kill(server);
                self.shared.servers[server].disk.wipe();
                self.shared.servers[server].is_alone.store(true, Ordering::Relaxed);
                self.start(server);
                self.shared.servers[server].must_empty.store(false, Ordering::Relaxed);
            }
            if is_lost {
                let damage = Damage::Wiped { server: index(server), at: self.now() };
                self.note(format_args!("lost for good: {damage:?}"));
                self.shared.recorder.damaged(damage);
            }
        }
        if let Some(Damaged { sweep: Some(sweep), .. }) = self.damaged
            && self.shared.sweeps_done.load(Ordering::Relaxed) >= sweep
        {
            self.damaged = None;
            let at = self.now();
            self.shared.recorder.with(|history| history.repaired.push(at));
            self.note(format_args!("repaired"));
        }
    }

    /// Starts every server that is down or takes no writes. All faults must have ended.
    pub(crate) fn start_all(&mut self) {
        for server in 0..self.shared.servers.len() {
            self.restart_if_poisoned(server);
            self.start(server);
        }
        assert!(self.cuts.values().chain(self.holds.values()).all(|&count| count == 0));
    }

    // Links.

    /// Cuts the link from one machine to another. Nothing passes any more.
    pub(crate) fn cut(&mut self, from: Host, to: Host) {
        *self.cuts.entry((from, to)).or_default() += 1;
        self.settle(from, to);
    }

    /// Undoes one cut.
    pub(crate) fn repair(&mut self, from: Host, to: Host) {
        let count = self.cuts.entry((from, to)).or_default();
        *count = count.saturating_sub(1);
        self.settle(from, to);
    }

    fn is_cut(&self, from: Host, to: Host) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|&count| count > 0)
    }

    pub(crate) fn flap(&mut self, pairs: Vec<Pair>, period: Duration) {
        self.flapping.push(Flapping { pairs, period, next: self.sim.elapsed(), is_cut: false });
    }

    pub(crate) fn stop_flapping(&mut self, pairs: &[Pair]) {
        if let Some(i) = self.flapping.iter().position(|flapping| flapping.pairs == pairs) {
            let Flapping { pairs, is_cut, .. } = self.flapping.remove(i);
            if is_cut {
                pairs.into_iter().for_each(|(from, to)| self.repair(from, to));
            }
        }
    }

    /// For a while, messages from one machine to another wait, and arrive at the end. Messages already under
    /// way are not delayed.
    pub(crate) fn late(&mut self, from: Host, to: Host, lasts: Duration) {
        let until = self.now() + micros(lasts);
        self.shared.network_faults.late_until(self.shared.ips[from], self.shared.ips[to], until);
    }

    /// For a while, messages from one machine to another arrive at once, and a copy of each at the end.
    pub(crate) fn echo(&mut self, from: Host, to: Host, lasts: Duration) {
        let until = self.now() + micros(lasts);
        self.shared.network_faults.echo_until(self.shared.ips[from], self.shared.ips[to], until);
    }

    /// The same as [`World::late`], but it begins with the next datagram in the other direction.
    pub(crate) fn late_once_spoken_to(&mut self, from: Host, to: Host, lasts: Duration) {
        let until = self.now() + micros(lasts);
        self.shared.network_faults.late_once_spoken_to(self.shared.ips[from], self.shared.ips[to], until);
    }

    /// Breaks connections from one machine to another after something was sent on them. The data still arrives at
    /// the end.
    pub(crate) fn break_streams(&mut self, from: Host, to: Host) {
        self.hold(from, to);
        self.shared.network_faults.begin_breaking(self.shared.ips[from], self.shared.ips[to]);
    }

    pub(crate) fn stop_breaking_streams(&mut self, from: Host, to: Host) {
        self.shared.network_faults.end_breaking(self.shared.ips[from], self.shared.ips[to]);
        self.release(from, to);
    }

    /// Holds back all messages between two machines.
    pub(crate) fn hold(&mut self, a: Host, b: Host) {
        *self.holds.entry((a.min(b), a.max(b))).or_default() += 1;
        self.settle(a, b);
    }

    pub(crate) fn release(&mut self, a: Host, b: Host) {
        let count = self.holds.entry((a.min(b), a.max(b))).or_default();
        *count = count.saturating_sub(1);
        self.settle(a, b);
    }

    fn is_held(&self, a: Host, b: Host) -> bool {
        self.holds.get(&(a.min(b), a.max(b))).is_some_and(|&count| count > 0)
    }

    /// Puts a link into the state that all its cuts and holds require. A cut direction loses datagrams.
    /// Connections stall in both directions and continue after the cut, because TCP repeats data without an
    /// acknowledgement.
    fn settle(&mut self, a: Host, b: Host) {
        let [ip_a, ip_b] = [a, b].map(|host| self.shared.ips[host]);
        let network_faults = &self.shared.network_faults;
        network_faults.set_cut(ip_a, ip_b, self.is_cut(a, b));
        network_faults.set_cut(ip_b, ip_a, self.is_cut(b, a));
        if self.is_cut(a, b) || self.is_cut(b, a) || self.is_held(a, b) {
            self.sim.hold(ip_a, ip_b);
        } else {
            self.sim.release(ip_a, ip_b);
        }
    }

    // Machines.

    fn others(&self, host: Host) -> Vec<Host> {
        (0..self.shared.ips.len()).filter(|&other| other != host).collect()
    }

    /// Changes a server's wall clock, and notes its new state in the history.
    pub(crate) fn set_clock(&mut self, server: Host, change: impl FnOnce(&SkewedClock)) {
        let clock = &self.shared.servers[server].clock;
        change(clock);
        let state = clock.state(self.now());
        self.shared.recorder.with(|history| {
            history.clocks.entry(index(server)).or_default().push(state);
        });
    }

    pub(crate) fn pause(&mut self, host: Host) {
        let count = self.paused.entry(host).or_default();
        *count += 1;
        if *count == 1 {
            self.shared.network_faults.set_paused(self.shared.ips[host], true);
            self.others(host).into_iter().for_each(|other| self.hold(host, other));
            if host < self.shared.servers.len() {
                let now_ms = i64::try_from(self.now() / 1_000).unwrap_or(i64::MAX);
                self.set_clock(host, |clock| clock.freeze(Some(now_ms)));
                let parts = &self.shared.servers[host];
                parts.disk.set(|disk| disk.frozen = true);
                self.note_disk(host);
            }
        }
    }

    pub(crate) fn unpause(&mut self, host: Host) {
        let count = self.paused.entry(host).or_default();
        *count = count.saturating_sub(1);
        if *count == 0 {
            self.shared.network_faults.set_paused(self.shared.ips[host], false);
            self.others(host).into_iter().for_each(|other| self.release(host, other));
            if host < self.shared.servers.len() {
                self.set_clock(host, |clock| clock.freeze(None));
                let parts = &self.shared.servers[host];
                parts.disk.set(|disk| disk.frozen = false);
                self.note_disk(host);
            }
        }
    }

    // Servers.

    fn is_up(&mut self, server: Host) -> bool {
        self.sim.is_host_running(self.shared.ips[server])
    }

    /// Ends a server's program. Its links are cut meanwhile, so that its last messages draw no random delays.
    fn crash(&mut self, server: Host) {
        let at = self.now();
        self.note_end(server, at);
        let others = self.others(server);
        others.iter().for_each(|&other| self.cut(server, other));
        tcp::in_fixed_order(|| self.sim.crash(self.shared.ips[server]));
        others.iter().for_each(|&other| self.repair(server, other));
    }

    /// Notes the end of a server in the history. Its hints may be lost from the time `latest` on, or earlier
    /// if its disk had a problem.
    fn note_end(&mut self, server: Host, latest: Micros) {
        let at = self.now();
        let poisoned = self.shared.servers[server].disk.poisoned_at();
        let from = [poisoned, self.hindered_since(server), Some(latest)].into_iter().flatten().min();
        self.shared.recorder.with(|history| {
            history.ends.push((index(server), from.unwrap_or(at), at));
        });
    }

    /// Kills a server's process.
    pub(crate) fn kill(&mut self, server: Host) {
        if self.is_up(server) {
            self.crash(server);
            self.shared.servers[server].disk.kill();
        }
    }

    /// Cuts the power of a server's machine. If that could lose acknowledged writes and damage is not allowed
    /// now, it only kills the server. With `fsync` no acknowledged write can be lost.
    pub(crate) fn cut_power(&mut self, server: Host) {
        let may_lose = self.shared.plan.durability != Durability::Fsync;
        let disk = &self.shared.servers[server].disk;
        if may_lose && disk.has_unflushed() && !self.may_damage(server) {
            return self.kill(server);
        }
        if self.is_up(server) {
            self.crash(server);
        }
        let at = self.now();
        if self.shared.servers[server].disk.cut_power(at, may_lose) && may_lose {
            self.damage(server, Damage::Unflushed { server: index(server), at });
        }
    }

    /// Kills a server and starts it at once.
    pub(crate) fn restart(&mut self, server: Host) {
        self.kill(server);
        self.start(server);
    }

    /// Gives a machine a new client for its next operations.
    pub(crate) fn renew_client(&mut self, host: Host) {
        self.shared.renewals[host].fetch_add(1, Ordering::Relaxed);
    }

    /// Asks a server to stop cleanly.
    pub(crate) fn stop(&mut self, server: Host) {
        if self.is_up(server) {
            if let Some(hindered) = self.hindered_since(server) {
                self.note_end(server, hindered);
            }
            self.shared.servers[server].stop.store(true, Ordering::Relaxed);
            self.shared.servers[server].wake.notify_one();
        }
    }

    /// Starts a server that is down or still stopping.
    pub(crate) fn start(&mut self, server: Host) {
        if self.shared.servers[server].stop.swap(false, Ordering::Relaxed) {
            self.kill(server);
        }
        if !self.is_up(server) {
            self.shared.servers[server].disk.resolve_failed_commit();
            // Hints that the old process could not write are gone with it.
            if !self.shared.servers[server].disk.is_hindered() {
                self.hindered.remove(&server);
            }
            // The rest of a program that stopped cleanly ends now; see `crash`. Held links need no cut:
            // nothing new is sent on them, and earlier messages stay.
            let mut others = self.others(server);
            others.retain(|&other| !self.is_held(server, other));
            others.iter().for_each(|&other| self.cut(server, other));
            tcp::in_fixed_order(|| self.sim.bounce(self.shared.ips[server]));
            others.iter().for_each(|&other| self.repair(server, other));
        }
        if let Some(damaged) = &mut self.damaged
            && damaged.server == server
            && damaged.sweep.is_none()
        {
            damaged.sweep = Some(self.shared.sweeps_wanted.fetch_add(1, Ordering::Relaxed) + 1);
        }
    }

    // Disks.

    pub(crate) fn set_disk(&mut self, server: Host, change: impl FnOnce(&mut DiskConditions)) -> bool {
        self.shared.servers[server].disk.set(change);
        self.note_disk(server);
        true
    }

    /// Notes in the history when a disk is full. Also remembers since when it hinders its server.
    fn note_disk(&mut self, server: Host) {
        let now = self.now();
        let is_full = self.shared.servers[server].disk.is_full();
        self.shared.recorder.with(|history| {
            let mut spells = history.full_disks.iter_mut().rev();
            match spells.find(|(full, _, until)| *full == index(server) && *until == Micros::MAX) {
                None if is_full => history.full_disks.push((index(server), now, Micros::MAX)),
                Some(spell) if !is_full => spell.2 = now,
                None | Some(_) => {}
            }
        });
        let is_hindered = self.shared.servers[server].disk.is_hindered();
        let since = self.hindered_since(server);
        if is_hindered {
            self.hindered.insert(server, Hindered { from: since.unwrap_or(now), until: None });
        } else if let Some(from) = since {
            let until = self.hindered.get(&server).and_then(|hindered| hindered.until);
            self.hindered.insert(server, Hindered { from, until: until.or(Some(now + CAUGHT_UP)) });
        }
    }

    fn hindered_since(&self, server: Host) -> Option<Micros> {
        let hindered = self.hindered.get(&server)?;
        hindered.until.is_none_or(|until| self.now() <= until).then_some(hindered.from)
    }

    pub(crate) fn restart_if_poisoned(&mut self, server: Host) {
        if self.shared.servers[server].disk.is_poisoned() {
            self.restart(server);
        }
    }

    /// Whether a server's disk may lose acknowledged writes now. [`crate::nemesis`] explains the rule.
    pub(crate) fn may_damage(&self, server: Host) -> bool {
        let is_free = match self.damaged {
            None => true,
            // A sweep that was requested before this damage would not repair it.
            Some(damaged) => damaged.server == server && damaged.sweep.is_none(),
        };
        self.shared.plan.damage && is_free
    }

    fn damage(&mut self, server: Host, damage: Damage) {
        self.note(format_args!("damage: {damage:?}"));
        self.damaged = Some(Damaged { server, sweep: None });
        self.shared.recorder.damaged(damage);
    }

    pub(crate) fn copy_disks(&mut self) {
        let at = self.now();
        self.copies = self.shared.servers.iter().map(|parts| parts.disk.copy(at)).collect();
    }

    pub(crate) fn take_snapshot(&mut self, server: Host) {
        self.snapshots.insert(server, self.shared.servers[server].disk.snapshot(self.now()));
    }

    pub(crate) fn restore(&mut self, server: Host) -> bool {
        self.put_back(server, self.copies.get(server).cloned())
    }

    pub(crate) fn roll_back(&mut self, server: Host) -> bool {
        self.put_back(server, self.snapshots.get(&server).cloned())
    }

    fn put_back(&mut self, server: Host, copy: Option<Copy>) -> bool {
        let Some(copy) = copy.filter(|_| self.may_damage(server)) else { return false };
        self.kill(server);
        losses::restore(&self.shared, server, &copy, self.now());
        let at = self.now();
        let is_noticed = witnesses::must_notice(&self.shared, server, &copy, self.sim.elapsed());
        let guarded_n_max = if is_noticed { self.shared.ring.copies() } else { 0 };
        self.damage(server, Damage::Restored { server: index(server), at, back_to: copy.at, guarded_n_max });
        true
    }

    /// Flips bits in a record of a server. `key` names the record; without it, any will do.
    pub(crate) fn flip(&mut self, server: Host, key: Option<&str>) -> bool {
        if !self.may_damage(server) {
            return false;
        }
        let Some(key) = self.shared.servers[server].disk.flip_record(key) else {
            return false;
        };
        let key = name_of(&key);
        self.damage(server, Damage::Flipped { server: index(server), at: self.now(), key });
        true
    }
}

/// Returns the owner at this place in the preference list of one of the plan's keys. A bundle stands for them all.
pub(crate) fn owner(shared: &Shared, key: usize, place: usize) -> Host {
    let key = &shared.plan.keys[key];
    let name = shared.plan.redis.bundle.as_ref().map_or(&key.name, |bundle| &bundle.key);
    let owners = shared.ring.owners_of_key(&key_of(name), key.n_max());
    owners[place].as_usize()
}

pub(crate) fn index(server: Host) -> ServerIndex {
    ServerIndex::new(u16::try_from(server).expect("a ring's servers are counted in 16 bits"))
}
