//! Redis connections, each with one call or pipeline at a time. Unlike the generator in `resp`, it reads
//! every reply, and goes on after an error.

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

/// The commands of one request.
#[derive(Clone, Copy)]
pub(crate) struct Pipeline {
    pub(crate) len: usize,
    /// They are `SET`s, which count only once the primary and a replica have synced them.
    pub(crate) ends_with_waitaof: bool,
}

/// The replies of one phase.
pub(crate) struct Tally {
    /// Of the acknowledged calls.
    latencies: Histogram<u64>,
    /// The acknowledged calls of each connection.
    calls: Vec<u64>,
    /// The replies that are integers other than 0.
    pub(crate) nonzero: u64,
    errors: u64,
    /// The errors after which the call may still take effect.
    pub(crate) unknown: u64,
    last_error: String,
    elapsed: Duration,
}

/// Spreads the connections evenly over `servers`, in [`ATOMIC_DB`]. `request` gets the numbers of the connection
/// and of its call. The reply must be an integer, `OK`, a string of one line, or an array of those.
pub(crate) fn run(
    servers: &[SocketAddrV4],
    connections: usize,
    time: Duration,
    request: impl Fn(usize, u32) -> Vec<u8> + 'static,
) -> Result<Tally> {
    run_in(ATOMIC_DB, servers, connections, time, request)
}

/// [`run`] in any database.
pub(crate) fn run_in(
    db: u8,
    servers: &[SocketAddrV4],
    connections: usize,
    time: Duration,
    request: impl Fn(usize, u32) -> Vec<u8> + 'static,
) -> Result<Tally> {
    run_pipelines(db, servers, connections, Pipeline::of(1), time, request)
}

/// [`run_in`] for requests that have several commands.
pub(crate) fn run_pipelines(
    db: u8,
    servers: &[SocketAddrV4],
    connections: usize,
    pipeline: Pipeline,
    time: Duration,
    request: impl Fn(usize, u32) -> Vec<u8> + 'static,
) -> Result<Tally> {
    let (request, tally) = (Rc::new(request), Rc::new(RefCell::new(Tally::new(connections)?)));
    let elapsed = block_on(time, async {
        let mut streams = Vec::new();
        for &server in servers.iter().cycle().take(connections) {
            streams.push(BufReader::new(Connection::open_in(db, server)?.into_async()?));
        }
        let start = Instant::now();
        let mut workers = JoinSet::new();
        for (connection, stream) in streams.into_iter().enumerate() {
            workers.spawn_local(call(
                connection,
                stream,
                pipeline,
                request.clone(),
                tally.clone(),
                start + time,
            ));
        }
        workers.join_all().await.into_iter().collect::<Result<()>>()?;
        Ok(start.elapsed())
    })?;
    let tally = Tally { elapsed, ..Rc::into_inner(tally).expect("all workers have ended").into_inner() };
    if tally.errors > 0 {
        let Tally { errors, unknown, last_error, .. } = &tally;
        writeln!(std::io::stderr(), "{errors} calls failed, {unknown} as unknown: {last_error:?}")?;
    }
    Ok(tally)
}

pub(crate) fn open(server: SocketAddrV4) -> Result<Connection> {
    Connection::open_in(ATOMIC_DB, server)
}

/// Makes at least one call.
async fn call(
    connection: usize,
    mut stream: BufReader<TcpStream>,
    pipeline: Pipeline,
    request: Rc<impl Fn(usize, u32) -> Vec<u8>>,
    tally: Rc<RefCell<Tally>>,
    end: Instant,
) -> Result<()> {
    let mut reply = String::new();
    let mut now = Instant::now();
    for number in 0..u32::MAX {
        let begun = now;
        if pipeline.ends_with_waitaof {
            set_on_two_disks(&mut stream, request(connection, number), pipeline.len).await?;
            "+OK".clone_into(&mut reply);
        } else {
            stream.write_all(&request(connection, number)).await?;
        }
        for _ in 0..pipeline.len {
            if !pipeline.ends_with_waitaof {
                read_reply(&mut stream, &mut reply).await?;
            }
            now = Instant::now();
            tally.borrow_mut().record(connection, &reply, now - begun)?;
        }
        if now >= end {
            break;
        }
    }
    Ok(())
}

/// Skips the elements of an array.
async fn read_reply(stream: &mut BufReader<TcpStream>, reply: &mut String) -> Result<()> {
    reply.clear();
    stream.read_line(reply).await?;
    if reply.starts_with('$') {
        ensure!(!reply.starts_with("$-"), "a key or a field is missing");
        stream.read_line(reply).await?;
    } else if let Some(len) = reply.strip_prefix('*') {
        let len: usize = len.trim_end().parse()?;
        ensure!(len > 0, "a range is empty");
        let mut element = Vec::new();
        for _ in 0..2 * len {
            element.clear();
            stream.read_until(b'\n', &mut element).await?;
        }
    }
    Ok(())
}

/// Sends `count` `SET`s and a `WAITAOF` in one piece, and requires that all succeed.
async fn set_on_two_disks(stream: &mut BufReader<TcpStream>, mut sets: Vec<u8>, count: usize) -> Result<()> {
    sets.extend(command(&[b"WAITAOF", b"1", b"1", b"0"]));
    stream.write_all(&sets).await?;
    let mut line = String::new();
    // WAITAOF counts the primary, and then the replicas.
    for start in std::iter::repeat_n("+OK", count).chain(["*2", ":1", ":"]) {
        line.clear();
        stream.read_line(&mut line).await?;
        ensure!(line.starts_with(start) && !line.starts_with(":0"), "the server replies {line:?}");
    }
    Ok(())
}

impl Pipeline {
    pub(crate) fn of(len: usize) -> Self {
        Self { len, ends_with_waitaof: false }
    }
}

impl Tally {
    pub(crate) fn new(connections: usize) -> Result<Self> {
        Ok(Self {
            latencies: Histogram::new(3)?,
            calls: vec![0; connections],
            nonzero: 0,
            errors: 0,
            unknown: 0,
            last_error: String::new(),
            elapsed: Duration::ZERO,
        })
    }

    pub(crate) fn record(&mut self, connection: usize, reply: &str, latency: Duration) -> Result<()> {
        match reply.split_at_checked(1) {
            Some((kind @ (":" | "+" | "$" | "*"), rest)) => {
                self.latencies.record(u64::try_from(latency.as_nanos())?)?;
                self.calls[connection] += 1;
                self.nonzero += u64::from(kind == ":" && rest.trim_end() != "0");
            }
            Some(("-", error)) => {
                self.errors += 1;
                self.unknown += u64::from(error.starts_with("UNKNOWN"));
                error.trim_end().clone_into(&mut self.last_error);
            }
            _ => bail!("the server replies {reply:?}"),
        }
        Ok(())
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.latencies.len()
    }

    /// The fewest and the most acknowledged calls of one connection.
    pub(crate) fn shares(&self) -> Option<(u64, u64)> {
        Some((*self.calls.iter().min()?, *self.calls.iter().max()?))
    }

    pub(crate) fn sample(&self) -> Sample {
        Sample { errors: self.errors, ..Sample::new(&self.latencies, self.elapsed) }
    }
}
