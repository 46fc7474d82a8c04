//! The script of a rate limiter with a fixed window. It counts refused calls too, so every call is a write.
//!
//! On a shared key a phase fails unless the script has counted every call, and has allowed exactly [`LIMIT`].

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::callers::{self, Tally};
use crate::counter;
use crate::load::Sample;
use crate::resp::command;

/// Less than the number of connections, so that even the shortest phase reaches it.
const LIMIT: u64 = 100;

/// Replies 1 if the call is allowed. The window outlasts any phase.
const SOURCE: &str = "\
    local calls = redis.call('INCR', KEYS[1])
    if calls == 1 then redis.call('EXPIRE', KEYS[1], 3600) end
    return calls <= tonumber(ARGV[1]) and 1 or 0";

/// The script, once the servers know it.
pub(crate) struct Script {
    digest: Vec<u8>,
}

/// All connections share one limit. Spreads them evenly over `servers`.
pub(crate) fn run(servers: &[SocketAddrV4], connections: usize, time: Duration) -> Result<Sample> {
    let script = Script::load(servers)?;
    let tally = counter::count(servers, connections, time, |key| script.request(key))?;
    check(&tally)?;
    Ok(Sample { shares: tally.shares(), ..tally.sample() })
}

/// A call with an unknown outcome may have been an allowed one.
fn check(tally: &Tally) -> Result<()> {
    let (allowed, unknown) = (tally.nonzero, tally.unknown);
    ensure!(
        (allowed..=allowed + unknown).contains(&LIMIT),
        "a limit of {LIMIT} has allowed {allowed} calls, beside {unknown} unknown ones"
    );
    Ok(())
}

impl Script {
    pub(crate) fn load(servers: &[SocketAddrV4]) -> Result<Self> {
        let mut digest = Vec::new();
        for &server in servers {
            digest = callers::open(server)?.string(&[b"SCRIPT", b"LOAD", SOURCE.as_bytes()])?;
        }
        Ok(Self { digest })
    }

    pub(crate) fn request(&self, key: &[u8]) -> Vec<u8> {
        command(&[b"EVALSHA", &self.digest, b"1", key, LIMIT.to_string().as_bytes()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_exact_but_for_unknown_calls() {
        let passes = |allowed, last| {
            let mut tally = Tally::new(1).unwrap();
            for reply in (0..allowed).map(|_| ":1\r\n").chain([last]) {
                tally.record(0, reply, Duration::from_millis(1)).unwrap();
            }
            check(&tally).is_ok()
        };
        let around = [LIMIT - 1, LIMIT, LIMIT + 1];
        assert_eq!(around.map(|allowed| passes(allowed, ":0\r\n")), [false, true, false]);
        assert_eq!(around.map(|allowed| passes(allowed, "-UNKNOWN no answer\r\n")), [true, true, false]);
    }
}
