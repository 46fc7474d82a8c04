//! One hot counter: many Redis connections send `INCR` for the same key, each one at a time.
//!
//! A phase fails unless its counter ends at the number of acknowledged increments. Only increments with an unknown
//! outcome may add to that.

use std::cell::RefCell;
use std::io::Write;
use std::net::SocketAddrV4;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use hdrhistogram::Histogram;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::generator::block_on;
use crate::load::{ATOMIC_DB, Sample};
use crate::resp::{Connection, command};

/// The replies of one phase.
struct Tally {
    /// Of the acknowledged increments.
    latencies: Histogram<u64>,
    errors: u64,
    /// The errors after which the increment may still count.
    unknown: u64,
    last_error: String,
}

/// Spreads the connections evenly over `servers`.
pub(crate) fn run(servers: &[SocketAddrV4], connections: usize, time: Duration) -> Result<Sample> {
    // An unknown increment of an earlier phase cannot land on a new key.
    let key = format!("counter:{:016x}", rand::random::<u64>());
    let request: Rc<[u8]> = command(&[b"INCR", key.as_bytes()]).into();
    let tally = Tally { latencies: Histogram::new(3)?, errors: 0, unknown: 0, last_error: String::new() };
    let tally = Rc::new(RefCell::new(tally));
    let elapsed = block_on(time, async {
        let mut streams = Vec::new();
        for &server in servers.iter().cycle().take(connections) {
            streams.push(BufReader::new(open(server)?.into_async()?));
        }
        let start = Instant::now();
        let mut workers = JoinSet::new();
        for stream in streams {
            workers.spawn_local(increment(stream, request.clone(), tally.clone(), start + time));
        }
        workers.join_all().await.into_iter().collect::<Result<()>>()?;
        Ok(start.elapsed())
    })?;
    let tally = tally.borrow();
    if tally.errors > 0 {
        let Tally { errors, unknown, last_error, .. } = &*tally;
        writeln!(std::io::stderr(), "{errors} increments failed, {unknown} as unknown: {last_error:?}")?;
    }
    let total = open(servers[0])?.string(&[b"GET", key.as_bytes()])?;
    tally.check(str::from_utf8(&total)?.parse()?)?;
    Ok(Sample { errors: tally.errors, ..Sample::new(&tally.latencies, elapsed) })
}

fn open(server: SocketAddrV4) -> Result<Connection> {
    let mut connection = Connection::open(server)?;
    connection.select(ATOMIC_DB)?;
    Ok(connection)
}

async fn increment(
    mut stream: BufReader<TcpStream>,
    request: Rc<[u8]>,
    tally: Rc<RefCell<Tally>>,
    end: Instant,
) -> Result<()> {
    let (mut reply, mut now) = (String::new(), Instant::now());
    while now < end {
        let begun = now;
        reply.clear();
        stream.write_all(&request).await?;
        stream.read_line(&mut reply).await?;
        now = Instant::now();
        tally.borrow_mut().record(&reply, now - begun)?;
    }
    Ok(())
}

impl Tally {
    fn record(&mut self, reply: &str, latency: Duration) -> Result<()> {
        match reply.split_at_checked(1) {
            Some((":", _)) => self.latencies.record(u64::try_from(latency.as_nanos())?)?,
            Some(("-", error)) => {
                self.errors += 1;
                self.unknown += u64::from(error.starts_with("UNKNOWN"));
                error.trim_end().clone_into(&mut self.last_error);
            }
            _ => bail!("the server replies {reply:?} to INCR"),
        }
        Ok(())
    }

    fn check(&self, total: u64) -> Result<()> {
        let (acknowledged, unknown) = (self.latencies.len(), self.unknown);
        ensure!(
            (acknowledged..=acknowledged + unknown).contains(&total),
            "the counter is {total} after {acknowledged} acknowledged increments and {unknown} unknown ones"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_increment_may_count_without_an_acknowledgement() {
        let latencies = Histogram::new(3).unwrap();
        let mut tally = Tally { latencies, errors: 0, unknown: 0, last_error: String::new() };
        for reply in [":1\r\n", ":2\r\n", "-TRYAGAIN overloaded\r\n", "-UNKNOWN no answer\r\n"] {
            tally.record(reply, Duration::from_millis(1)).unwrap();
        }
        assert_eq!([1, 2, 3, 4].map(|total| tally.check(total).is_ok()), [false, true, true, false]);
        assert_eq!(tally.errors, 2);
        assert!(tally.record("", Duration::ZERO).is_err(), "a closed connection ends the phase");
    }
}
