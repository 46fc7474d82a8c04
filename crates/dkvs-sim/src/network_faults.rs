//! Network fault injection: decides the fate of each datagram.
//!
//! turmoil simulates latency, partitions, and links that hold back all messages. This module adds loss, duplication,
//! corruption that passes the UDP checksum, and delays that reorder datagrams. Conditions apply to all hosts, or to
//! everything that one host sends and receives. If both apply, the worse one counts.
//!
//! One direction of a link can also be late: everything sent there arrives at one moment, while the other
//! direction and the sender's other links work normally. So a request arrives when its sender has long asked
//! another server.
//!
//! A host can have a narrow uplink.
//!
//! A delayed datagram waits in its receiver's `Inbox`. So it arrives even if its sender is killed, and
//! reaches the process that listens there by then.
//!
//! TCP repairs loss and order, but its 16-bit checksum misses some corruption. So connections corrupt bytes, but lose
//! none. They also break: the sender notices at once, but everything sent still arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dkvs_fake_disk::flip;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::history::Micros;
use crate::trace::{micros, now};
use crate::uplink::Uplink;

/// Chances of faults for one datagram, each from 0 to 1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Conditions {
    /// The datagram is lost.
    pub loss: f64,
    /// The datagram arrives twice.
    pub duplication: f64,
    /// Some bits flip, or the end is missing.
    pub corruption: f64,
    /// Later datagrams overtake this one.
    pub delay: f64,
    /// The longest delay.
    pub delay_max: Duration,
}

impl Conditions {
    fn worse(self, other: Self) -> Self {
        Self {
            loss: self.loss.max(other.loss),
            duplication: self.duplication.max(other.duplication),
            corruption: self.corruption.max(other.corruption),
            delay: self.delay.max(other.delay),
            delay_max: self.delay_max.max(other.delay_max),
        }
    }
}

/// The travel time of a datagram that does not use its link.
const PAST_THE_LINK: Duration = Duration::from_millis(1);

/// The active faults of one simulated network.
#[derive(Debug)]
pub struct NetworkFaults(Mutex<State>);

/// Datagrams for one address, in the order of their arrival times.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    parcels: Mutex<BTreeMap<(Micros, u64), Parcel>>,
    changed: Notify,
}

/// A datagram and its sender.
pub(crate) type Parcel = (SocketAddr, Vec<u8>);

impl Inbox {
    fn put(&self, due: Micros, parcel: Parcel) {
        let mut parcels = self.parcels();
        // Datagrams with the same arrival time keep the order in which they were sent.
        let number =
            parcels.range((due, 0)..=(due, u64::MAX)).next_back().map_or(0, |((_, number), _)| number + 1);
        parcels.insert((due, number), parcel);
        drop(parcels);
        self.changed.notify_one();
    }

    /// Waits until a datagram has arrived. Only one receiver may wait.
    pub(crate) async fn arrived(&self) {
        loop {
            let due = self.parcels().keys().next().map(|&(due, _)| due);
            let left = due.map(|due| Duration::from_micros(due.saturating_sub(now())));
            match left {
                None => self.changed.notified().await,
                Some(Duration::ZERO) => return,
                Some(left) => tokio::select! {
                    biased;
                    () = self.changed.notified() => {}
                    () = sleep(left) => {}
                },
            }
        }
    }

    /// Takes the first datagram that has arrived.
    pub(crate) fn take(&self) -> Option<Parcel> {
        let mut parcels = self.parcels();
        let first = parcels.first_entry()?;
        (first.key().0 <= now()).then(|| first.remove())
    }

    fn parcels(&self) -> MutexGuard<'_, BTreeMap<(Micros, u64), Parcel>> {
        self.parcels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct State {
    inboxes: BTreeMap<SocketAddr, Arc<Inbox>>,
    everywhere: Vec<Conditions>,
    at: Vec<(IpAddr, Conditions)>,
    /// Directions that are late now, or will be.
    late: BTreeMap<(IpAddr, IpAddr), Late>,
    /// Directions in which datagrams are lost.
    cuts: BTreeSet<(IpAddr, IpAddr)>,
    /// Directions in which TCP connections break, once for each fault.
    breaking: Vec<(IpAddr, IpAddr)>,
    /// Hosts that stand still.
    paused: BTreeSet<IpAddr>,
    uplinks: BTreeMap<IpAddr, Uplink>,
    random: StdRng,
}

#[derive(Clone, Copy, Debug)]
struct Late {
    until: Micros,
    /// Whether the direction becomes late only with the next datagram the other way.
    once_spoken_to: bool,
    /// Whether each message also arrives at once.
    echoes: bool,
}

/// One copy of a datagram on its way.
#[derive(Debug)]
pub struct Flight {
    /// How much later than usual it arrives.
    pub delay: Duration,
    /// What arrives, which may be corrupt.
    pub bytes: Vec<u8>,
}

impl NetworkFaults {
    /// Starts without faults. `random` decides the fate of datagrams.
    #[must_use]
    pub fn new(random: StdRng) -> Self {
        let (everywhere, at, cuts, breaking) = (Vec::new(), Vec::new(), BTreeSet::new(), Vec::new());
        let (late, inboxes) = (BTreeMap::new(), BTreeMap::new());
        Self(Mutex::new(State {
            inboxes,
            everywhere,
            at,
            late,
            cuts,
            breaking,
            paused: BTreeSet::new(),
            uplinks: BTreeMap::new(),
            random,
        }))
    }

    /// Returns a new inbox for an address. Earlier datagrams for this address are lost.
    pub(crate) fn listen(&self, at: SocketAddr) -> Arc<Inbox> {
        let inbox = self.state().inboxes.entry(at).or_default().clone();
        while inbox.take().is_some() {}
        inbox
    }

    /// Delivers a datagram after a delay.
    pub(crate) fn delay(&self, delay: Duration, from: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
        let inbox = self.state().inboxes.entry(to).or_default().clone();
        inbox.put(now() + micros(delay), (from, bytes));
    }

    /// Adds conditions for the whole network.
    pub fn begin_everywhere(&self, conditions: Conditions) {
        self.state().everywhere.push(conditions);
    }

    /// Removes conditions that [`NetworkFaults::begin_everywhere`] added.
    pub fn end_everywhere(&self, conditions: Conditions) {
        remove_one(&mut self.state().everywhere, &conditions);
    }

    /// Adds conditions for one host.
    pub fn begin_at(&self, host: IpAddr, conditions: Conditions) {
        self.state().at.push((host, conditions));
    }

    /// Removes conditions that [`NetworkFaults::begin_at`] added.
    pub fn end_at(&self, host: IpAddr, conditions: Conditions) {
        remove_one(&mut self.state().at, &(host, conditions));
    }

    /// Delays all messages from one host to another until this moment.
    pub fn late_until(&self, from: IpAddr, to: IpAddr, until: Micros) {
        self.state().late.insert((from, to), Late { until, once_spoken_to: false, echoes: false });
    }

    /// Delivers messages from one host to another at once, and a copy of each after this moment.
    pub fn echo_until(&self, from: IpAddr, to: IpAddr, until: Micros) {
        self.state().late.insert((from, to), Late { until, once_spoken_to: false, echoes: true });
    }

    /// Like [`NetworkFaults::late_until`], but begins with the next datagram in the other direction.
    pub fn late_once_spoken_to(&self, from: IpAddr, to: IpAddr, until: Micros) {
        self.state().late.insert((from, to), Late { until, once_spoken_to: true, echoes: false });
    }

    /// Breaks TCP connections from one host to another after the next message on each. No new ones can be opened.
    pub fn begin_breaking(&self, from: IpAddr, to: IpAddr) {
        self.state().breaking.push((from, to));
    }

    /// Ends the effect of [`NetworkFaults::begin_breaking`].
    pub fn end_breaking(&self, from: IpAddr, to: IpAddr) {
        remove_one(&mut self.state().breaking, &(from, to));
    }

    /// Returns an error if TCP connections from one host to another break.
    pub(crate) fn breaks(&self, from: IpAddr, to: IpAddr) -> io::Result<()> {
        let is_breaking = self.state().breaking.contains(&(from, to));
        if is_breaking { Err(io::ErrorKind::ConnectionReset.into()) } else { Ok(()) }
    }

    /// Starts or ends the loss of all datagrams from one host to another.
    pub(crate) fn set_cut(&self, from: IpAddr, to: IpAddr, is_cut: bool) {
        let cuts = &mut self.state().cuts;
        if is_cut {
            cuts.insert((from, to))
        } else {
            cuts.remove(&(from, to))
        };
    }

    /// Starts or ends the pause of a host. Meanwhile all new datagrams for it use their link, which holds them back.
    pub(crate) fn set_paused(&self, host: IpAddr, is_paused: bool) {
        let paused = &mut self.state().paused;
        if is_paused {
            paused.insert(host)
        } else {
            paused.remove(&host)
        };
    }

    pub(crate) fn is_paused(&self, host: IpAddr) -> bool {
        self.state().paused.contains(&host)
    }

    /// Limits the bytes that a host sends in a second, or ends that limit.
    pub fn set_bandwidth(&self, host: IpAddr, bytes_per_s: Option<u32>) {
        let uplinks = &mut self.state().uplinks;
        uplinks.remove(&host);
        uplinks.extend(bytes_per_s.map(|bytes_per_s| (host, Uplink::new(bytes_per_s))));
    }

    /// How many of `len` bytes a host's TCP connection may send now.
    pub(crate) fn admit(&self, from: IpAddr, len: usize) -> usize {
        self.state().uplinks.get_mut(&from).map_or(len, |uplink| uplink.admit_segment(now(), len))
    }

    /// Decides the fate of a datagram: no copy, one, or two.
    pub fn fate(&self, now: Micros, from: IpAddr, to: IpAddr, bytes: &[u8]) -> Vec<Flight> {
        let mut state = self.state();
        if state.cuts.contains(&(from, to)) {
            return Vec::new();
        }
        if state.paused.contains(&to) {
            return vec![Flight { delay: Duration::ZERO, bytes: bytes.to_vec() }];
        }
        // If the other direction is cut, the link holds back all messages. So this datagram does not use the
        // link.
        let past_the_link = if state.cuts.contains(&(to, from)) { PAST_THE_LINK } else { Duration::ZERO };
        let uplink = state.uplinks.get_mut(&from).filter(|_| from != to);
        let Some(queued) =
            uplink.map_or(Some(Duration::ZERO), |uplink| uplink.queue_datagram(now, bytes.len()))
        else {
            return Vec::new();
        };
        let conditions = state.between(from, to);
        let (late, echoes) = state.lateness(now, from, to);
        let random = &mut state.random;
        if random.random_bool(conditions.loss) {
            return Vec::new();
        }
        let copies = 1 + usize::from(random.random_bool(conditions.duplication)) + usize::from(echoes);
        let lateness = |copy| if echoes && copy > 0 { Duration::ZERO } else { Duration::from_micros(late) };
        let flight = |copy| Flight {
            delay: past_the_link
                + queued
                + lateness(copy)
                + if random.random_bool(conditions.delay) {
                    conditions.delay_max.mul_f64(random.random_range(0.0..1.0))
                } else {
                    Duration::ZERO
                },
            bytes: {
                let mut bytes = bytes.to_vec();
                if random.random_bool(conditions.corruption) {
                    damage(&mut bytes, random);
                }
                bytes
            },
        };
        (0..copies).map(flight).collect()
    }

    /// May corrupt bytes that arrive on a TCP connection.
    pub(crate) fn wear(&self, from: IpAddr, to: IpAddr, bytes: &mut [u8]) {
        let mut state = self.state();
        let corruption = state.between(from, to).corruption;
        if state.random.random_bool(corruption) {
            flip(bytes, &mut state.random);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the delay of a datagram sent now, and whether another copy arrives at once.
    fn lateness(&mut self, now: Micros, from: IpAddr, to: IpAddr) -> (Micros, bool) {
        if let Some(other_way) = self.late.get_mut(&(to, from)) {
            other_way.once_spoken_to = false;
        }
        let late = self.late.get(&(from, to)).filter(|late| !late.once_spoken_to && late.until > now);
        late.map_or((0, false), |late| (late.until - now, late.echoes))
    }

    fn between(&self, from: IpAddr, to: IpAddr) -> Conditions {
        let local =
            self.at.iter().filter(|(host, _)| [from, to].contains(host)).map(|(_, conditions)| conditions);
        self.everywhere.iter().chain(local).copied().fold(Conditions::default(), Conditions::worse)
    }
}

fn remove_one<A: PartialEq>(all: &mut Vec<A>, one: &A) {
    if let Some(i) = all.iter().position(|other| other == one) {
        all.remove(i);
    }
}

/// Corrupts a datagram so that only a checksum notices: flips bits, truncates it, or overwrites a part.
fn damage(bytes: &mut Vec<u8>, random: &mut StdRng) {
    if bytes.is_empty() {
        return;
    }
    match random.random_range(0..4) {
        0 => bytes.truncate(random.random_range(0..bytes.len())),
        1 => {
            let start = random.random_range(0..bytes.len());
            bytes[start..].iter_mut().take(16).for_each(|byte| *byte = random.random());
        }
        _ => flip(bytes, random),
    }
}
