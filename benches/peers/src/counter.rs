//! One hot counter: many Redis connections send `INCR` for the same key, each one at a time.
//!
//! A phase fails unless its counter ends at the number of acknowledged increments. Only increments with an unknown
//! outcome may add to that.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::callers::{self, Tally};
use crate::load::Sample;
use crate::resp::command;

/// Spreads the connections evenly over `servers`.
pub(crate) fn run(servers: &[SocketAddrV4], connections: usize, time: Duration) -> Result<Sample> {
    count(servers, connections, time, |key| command(&[b"INCR", key])).map(|tally| tally.sample())
}

/// Repeats a request that adds 1 to a key, and checks the sum.
pub(crate) fn count(
    servers: &[SocketAddrV4],
    connections: usize,
    time: Duration,
    request: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Result<Tally> {
    // An unknown increment of an earlier phase cannot land on a new key.
    let key = format!("counter:{:016x}", rand::random::<u64>());
    let request = request(key.as_bytes());
    let tally = callers::run(servers, connections, time, move |_, _| request.clone())?;
    let total = callers::open(servers[0])?.string(&[b"GET", key.as_bytes()])?;
    check(&tally, str::from_utf8(&total)?.parse()?)?;
    Ok(tally)
}

fn check(tally: &Tally, total: u64) -> Result<()> {
    let (acknowledged, unknown) = (tally.acknowledged(), tally.unknown);
    ensure!(
        (acknowledged..=acknowledged + unknown).contains(&total),
        "the counter is {total} after {acknowledged} acknowledged increments and {unknown} unknown ones"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_increment_may_count_without_an_acknowledgement() {
        let mut tally = Tally::new(1).unwrap();
        for reply in [":1\r\n", ":2\r\n", "-TRYAGAIN overloaded\r\n", "-UNKNOWN no answer\r\n"] {
            tally.record(0, reply, Duration::from_millis(1)).unwrap();
        }
        assert_eq!([1, 2, 3, 4].map(|total| check(&tally, total).is_ok()), [false, true, true, false]);
        assert_eq!(tally.sample().errors, 2);
        assert!(tally.record(0, "", Duration::ZERO).is_err(), "a closed connection ends the phase");
    }
}
