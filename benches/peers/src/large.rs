//! `GET` and `SET` among millions of keys. A missing key fails the phase.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::Result;
use rand::distr::{Alphanumeric, SampleString};

use crate::load::{Data, Op, REDIS_CLIENTS, Sample};
use crate::{callers, resp};

/// The exponent of the Zipfian distribution, as in YCSB.
const THETA: f64 = 0.99;

/// A prime that scatters the ranks, so that the popular keys are not those that were written first.
const SCATTER: u64 = 2_147_483_647;

pub(crate) fn fill(db: u8, server: SocketAddrV4, data: Data) -> Result<()> {
    resp::fill_in(db, server, data, &value(data))
}

pub(crate) fn run(
    db: u8,
    server: SocketAddrV4,
    data: Data,
    op: Op,
    is_zipfian: bool,
    time: Duration,
) -> Result<Sample> {
    let value = value(data);
    let request = move |_, _| {
        let key =
            if is_zipfian { zipfian(rand::random(), data.keys) } else { rand::random_range(0..data.keys) };
        if op == Op::Get { resp::get(key) } else { resp::set(key, &value) }
    };
    callers::run_in(db, &[server], REDIS_CLIENTS, time, request).map(|tally| tally.sample())
}

/// It has no line break, because replies are read by lines.
pub(crate) fn value(data: Data) -> Vec<u8> {
    Alphanumeric.sample_string(&mut rand::rng(), data.value_len).into()
}

/// The key for a fraction from 0 to 1. Each rank gets the area under x^-THETA within half a step of it.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "ranks are from 1 to `keys`")]
pub(crate) fn zipfian(fraction: f64, keys: u32) -> u32 {
    let [first, last] = [0.5, f64::from(keys) + 0.5].map(|edge: f64| edge.powf(1.0 - THETA));
    let rank = (first + fraction * (last - first)).powf(1.0 / (1.0 - THETA)).round();
    (rank as u64 * SCATTER % u64::from(keys)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_of_the_rank_is_asked_for_ten_times_as_often_and_no_key_never() {
        let mut counts = [0_u32; 1_000];
        (0..200_000).for_each(|step| counts[zipfian(f64::from(step) / 2e5, 1_000) as usize] += 1);
        counts.sort_unstable_by(|a, b| b.cmp(a));
        assert!((9..=10).contains(&(counts[9] / counts[99])) && counts[999] > 0, "{counts:?}");
    }
}
