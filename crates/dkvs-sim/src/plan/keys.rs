//! The keys of a run, with their quorums, writers and rests.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::ScopePlan;
use crate::seed::pick;

/// The names of clients' keys begin with this.
pub(crate) const KEY_PREFIX: &str = "key-";

/// The sort keys of items, in order. Some begin with others.
pub(crate) const SORT_KEYS: [&str; 6] = ["a", "aa", "b", "ba", "bb", "c"];

/// A key and its use.
#[derive(Clone, Debug)]
pub struct KeyPlan {
    /// The name of the key.
    pub name: String,
    /// Each request uses one of these. If they differ in n, quorums need not overlap.
    pub quorums: Vec<QuorumPlan>,
    /// The only worker that writes the key; `None` if all do.
    pub writer: Option<usize>,
    /// The time at which clients stop using the key, if ever.
    pub retires: Option<Duration>,
    /// Times in which no client writes the key, if any.
    pub rests: Option<Rests>,
    /// Part of the requests in which other servers may stand in for owners.
    pub sloppy: f64,
}

/// Regular times in which no client writes a key.
#[derive(Clone, Copy, Debug)]
pub struct Rests {
    /// Time from the start of one rest to the start of the next.
    pub every: Duration,
    /// Length of each rest.
    pub lasts: Duration,
    /// Time from the start of the last rest before the run to the start of the run.
    pub from: Duration,
}

impl Rests {
    /// Whether the key rests at this time.
    #[must_use]
    pub fn at(&self, time: Duration) -> bool {
        let since = (time + self.from).as_micros() % self.every.as_micros().max(1);
        since < self.lasts.as_micros()
    }

    /// Returns the start of each rest before `end`.
    pub(crate) fn begins(&self, end: Duration) -> impl Iterator<Item = Duration> {
        let every = self.every;
        let first = every.saturating_sub(self.from);
        std::iter::successors(Some(first), move |begins| Some(*begins + every))
            .take_while(move |begins| *begins < end)
    }
}

/// A quorum for reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumPlan {
    /// Copies of the key.
    pub n: usize,
    /// Owners that must answer a read.
    pub r: usize,
    /// Owners that must acknowledge a write.
    pub w: usize,
    /// Whether other servers may stand in for them.
    pub sloppy: bool,
    /// With datacenters. `n` then counts the owners in all of them, and `r` and `w` apply in the scope.
    pub scoped: Option<ScopePlan>,
}

impl KeyPlan {
    /// Whether this worker may write the key at this time. If it has a single writer, the others read it instead.
    pub(crate) fn may_write(&self, worker: usize, time: Duration) -> bool {
        self.writer.is_none_or(|writer| writer == worker) && !self.rests.is_some_and(|rests| rests.at(time))
    }

    /// The largest n of all requests.
    #[must_use]
    pub fn n_max(&self) -> usize {
        self.quorums.iter().map(|quorum| quorum.n).max().unwrap_or(1)
    }
}

/// Draws a key and its quorums.
pub(super) fn key(number: usize, servers: u16, workers: usize, damage: bool, random: &mut StdRng) -> KeyPlan {
    let servers = usize::from(servers);
    // In a run with damage, any one disk may fail. So an acknowledged write must be on two.
    let w_min = if damage { 2.min(servers) } else { 1 };
    let n =
        if random.random_bool(0.7) { 3.min(servers) } else { random.random_range(w_min..=servers.min(5)) };
    let quorum = |n: usize, random: &mut StdRng| QuorumPlan {
        n,
        r: random.random_range(1..=n),
        w: random.random_range(w_min.min(n)..=n),
        sloppy: false,
        scoped: None,
    };
    let majority =
        QuorumPlan { n, r: n / 2 + 1, w: (n / 2 + 1).max(w_min.min(n)), sloppy: false, scoped: None };
    let quorums = match random.random_range(0..10) {
        0..=5 => vec![majority],
        6 | 7 => vec![quorum(n, random)],
        8 => (0..3).map(|_| quorum(n, random)).collect(),
        _ => (0..3).map(|_| quorum(random.random_range(w_min..=servers.min(5)), random)).collect(),
    };
    let writer = random.random_bool(0.2).then(|| random.random_range(0..workers));
    KeyPlan {
        name: format!("{KEY_PREFIX}{number}"),
        quorums,
        writer,
        retires: None,
        rests: None,
        sloppy: 0.0,
    }
}

/// Makes three or more items of the keys, under one or two partition keys. Those of a partition share their quorums.
pub(super) fn make_items(keys: &mut Vec<KeyPlan>, random: &mut StdRng) {
    let drawn = std::mem::take(keys);
    let partitions = if drawn.len() > 4 { random.random_range(1..=2) } else { 1 };
    for (number, key) in drawn.iter().cycle().take(drawn.len().max(SORT_KEYS.len() / 2)).enumerate() {
        let partition = &drawn[number % partitions];
        let name = format!("{}/{}", partition.name, SORT_KEYS[number]);
        keys.push(KeyPlan { name, quorums: partition.quorums.clone(), ..key.clone() });
    }
}

/// In three runs of ten, other servers may stand in for the owners of some keys, in all requests or in half
/// of them.
pub(super) fn loosen(keys: &mut [KeyPlan], random: &mut StdRng) {
    if random.random_bool(0.3) {
        keys.iter_mut().for_each(|key| key.sloppy = *pick(&[0.0, 0.5, 1.0, 1.0], random));
    }
}

/// In one run of four, clients stop using the keys, one by one or all at once.
pub(super) fn retire(keys: &mut [KeyPlan], chaos: Duration, random: &mut StdRng) {
    if !random.random_bool(0.25) {
        return;
    }
    let at_once = random.random_bool(0.5);
    let mut at = chaos.mul_f64(random.random_range(0.3..1.0));
    for key in keys {
        if !at_once {
            at = chaos.mul_f64(random.random_range(0.3..1.0));
        }
        key.retires = Some(at);
    }
}

/// Writers leave each key alone now and then, for about as long as a round of tombstone GC takes.
pub(super) fn rest(keys: &mut [KeyPlan], timeout: Duration, random: &mut StdRng) {
    for key in keys {
        let lasts = timeout.max(Duration::from_secs(1)).mul_f64(random.random_range(1.0..8.0));
        let every = lasts.mul_f64(random.random_range(1.1..3.0));
        key.rests = Some(Rests { every, lasts, from: every.mul_f64(random.random_range(0.0..1.0)) });
    }
}
