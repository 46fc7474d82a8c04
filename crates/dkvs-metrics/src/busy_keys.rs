//! Finds the busiest keys of the last seconds, in bounded memory.
//!
//! Samples of the requests feed a Space-Saving summary (Metwally, Agrawal and El Abbadi, 2005). It has a fixed number
//! of counters, and a new key takes over the lowest one. With n counters, a key that has more than 1/n of the traffic
//! never loses its counter.
//!
//! Each period has its own summary, and a report covers the current period and the one before. A period begins by
//! counting every request, and samples ever fewer of them. So light traffic is counted exactly, and in heavy traffic
//! most requests cost one multiplication. Only a sample takes the lock and reads the clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkvs_proto::message::activity::{KeySpace, KeyTraffic};
use dkvs_proto::message::barrier::KeyHash;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

const PERIOD: Duration = Duration::from_secs(5);
const COUNTERS_MAX: usize = 128;
/// A longer key is truncated to this length.
const KEY_LEN_MAX: usize = 128;
/// One in *stride* uses is sampled. The stride doubles after this many samples, up to its limit.
const SAMPLES_PER_STRIDE: u64 = 512;
const STRIDE_MAX: u64 = 256;

/// The summary, which all threads share.
#[derive(Debug)]
pub struct BusyKeys {
    /// One in this many uses is sampled. The stride is a power of two.
    stride: AtomicU64,
    periods: Mutex<Periods>,
}

/// One caller's random number generator, which chooses its samples. Sampling every n-th request would miss keys that
/// come in a cycle.
#[derive(Clone, Copy, Debug)]
pub struct Sampler(u64);

/// How a key is used.
#[derive(Clone, Copy)]
pub enum KeyUse {
    /// A Redis command or an HTTP request names it.
    Command,
    /// A native request reads its value.
    Read,
    /// A native request writes it.
    Write,
}

#[derive(Debug)]
struct Periods {
    current: Period,
    previous: Period,
}

#[derive(Debug)]
struct Period {
    start: Instant,
    samples: u64,
    counters: Vec<Counter>,
}

#[derive(Debug)]
struct Counter {
    hash: KeyHash,
    space: KeySpace,
    key: Vec<u8>,
    is_truncated: bool,
    /// The uses of this key, plus those of the keys that had this counter before. A new key replaces the counter with
    /// the lowest rank.
    rank: u64,
    /// The uses of this key alone, by [`KeyUse`].
    uses: [u64; 3],
}

impl Sampler {
    /// Creates a sampler. Callers need different seeds, so that short-lived ones do not all sample alike.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Knuth's linear congruential generator, whose high bits are the good ones.
    #[inline]
    fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 48
    }
}

impl Default for BusyKeys {
    fn default() -> Self {
        let now = Instant::now();
        let periods = Periods { current: Period::new(now), previous: Period::new(now) };
        Self { stride: AtomicU64::new(1), periods: Mutex::new(periods) }
    }
}

impl BusyKeys {
    /// Counts one use of a key.
    #[inline]
    pub fn count(&self, sampler: &mut Sampler, space: KeySpace, key: &[u8], key_use: KeyUse) {
        if sampler.draw() & (self.stride.load(Ordering::Relaxed) - 1) == 0 {
            self.sample(space, key, key_use);
        }
    }

    /// The rates of the keys that have a counter, in no order. A key may occur twice, and its rates then add up.
    pub fn report(&self) -> Vec<KeyTraffic> {
        let periods = self.periods();
        let elapsed = periods.previous.start.elapsed().max(Duration::from_secs(1));
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let counters = periods.previous.counters.iter().chain(&periods.current.counters);
        counters.map(|counter| counter.traffic(elapsed_ms)).collect()
    }

    #[cold]
    fn sample(&self, space: KeySpace, key: &[u8], key_use: KeyUse) {
        let current = &mut self.periods().current;
        let stride = self.stride.load(Ordering::Relaxed);
        current.add(space, key, key_use, stride);
        if stride < STRIDE_MAX && current.samples.is_multiple_of(SAMPLES_PER_STRIDE) {
            self.stride.store(stride * 2, Ordering::Relaxed);
        }
    }

    /// Locks the periods, and begins the next one if it is due.
    fn periods(&self) -> MutexGuard<'_, Periods> {
        let mut periods = self.periods.lock();
        let now = Instant::now();
        let end = periods.current.start + PERIOD;
        if now < end {
            return periods;
        }
        if now < end + PERIOD {
            periods.previous = std::mem::replace(&mut periods.current, Period::new(end));
        } else {
            *periods = Periods { current: Period::new(now), previous: Period::new(now - PERIOD) };
        }
        self.stride.store(1, Ordering::Relaxed);
        periods
    }
}

impl Period {
    fn new(start: Instant) -> Self {
        Self { start, samples: 0, counters: Vec::new() }
    }

    /// Adds a sample that stands for `weight` uses.
    fn add(&mut self, space: KeySpace, key: &[u8], key_use: KeyUse, weight: u64) {
        self.samples += 1;
        let hash = KeyHash::of_quorum_key(key);
        if let Some(known) = self.counters.iter_mut().find(|known| known.hash == hash && known.space == space)
        {
            known.rank += weight;
            known.uses[key_use as usize] += weight;
            return;
        }
        let is_truncated = key.len() > KEY_LEN_MAX;
        let key = key[..key.len().min(KEY_LEN_MAX)].to_vec();
        let mut counter = Counter { hash, space, key, is_truncated, rank: weight, uses: [0; 3] };
        // The first sample counts as only one use. With its full weight, a key that was drawn by chance would seem
        // busy.
        counter.uses[key_use as usize] = 1;
        if self.counters.len() < COUNTERS_MAX {
            self.counters.push(counter);
        } else if let Some(lowest) = self.counters.iter_mut().min_by_key(|other| other.rank) {
            counter.rank += lowest.rank;
            *lowest = counter;
        }
    }
}

impl Counter {
    fn traffic(&self, elapsed_ms: u64) -> KeyTraffic {
        // The rates are per minute.
        let [commands, reads, writes] = self.uses.map(|uses| uses * 60_000 / elapsed_ms);
        let cut_hash = self.is_truncated.then_some(self.hash.0);
        KeyTraffic { space: self.space, key: self.key.clone().into(), cut_hash, commands, reads, writes }
    }
}
