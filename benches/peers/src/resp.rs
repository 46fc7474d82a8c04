//! A client for the Redis protocol: it fills a server, and is a load generator of one thread.

use std::cell::RefCell;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, LocalOptions};
use tokio::task::JoinSet;

use crate::load::{Data, Op, QUORUM_DB, Sample};
use crate::process::WAIT_TIME_MAX;
use crate::signals;

const FILL_CONNECTIONS: u32 = 32;

/// Limits of a pipeline that fills a server. A longer value goes alone.
const FILL_KEYS_MAX: usize = 64;
const FILL_BYTES_MAX: usize = 16 << 10;

/// The reply to a `SET` or a `SELECT`.
const OK: &[u8] = b"+OK\r\n";

/// A blocking connection, for everything but measurements.
pub(crate) struct Connection(BufReader<TcpStream>);

/// How the generator loads a server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traffic {
    pub(crate) op: Op,
    pub(crate) connections: usize,
    pub(crate) pipeline: usize,
    /// Whether `WAIT 1 0` ends each pipeline of `SET`s.
    pub(crate) waits_for_replica: bool,
}

/// Writes every key of [`QUORUM_DB`].
pub(crate) fn fill(server: SocketAddrV4, data: Data) -> Result<()> {
    fill_in(QUORUM_DB, server, data, &data.value())
}

/// Writes `value` to every key of a database.
pub(crate) fn fill_in(db: u8, server: SocketAddrV4, data: Data, value: &[u8]) -> Result<()> {
    let keys: Vec<u32> = (0..data.keys).collect();
    std::thread::scope(|scope| {
        let write = |share| scope.spawn(move || Connection::open_in(db, server)?.set_all(share, value));
        let writers: Vec<_> = keys.chunks(data.keys.div_ceil(FILL_CONNECTIONS) as usize).map(write).collect();
        writers.into_iter().try_for_each(|writer| writer.join().expect("a writer does not panic"))
    })
}

impl Connection {
    pub(crate) fn open(server: SocketAddrV4) -> Result<Self> {
        let stream = TcpStream::connect(server).with_context(|| format!("cannot connect to {server}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_TIME_MAX))?;
        stream.set_write_timeout(Some(WAIT_TIME_MAX))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Runs a command whose reply is a bulk string. Nil is an error.
    pub(crate) fn string(&mut self, words: &[&[u8]]) -> Result<Vec<u8>> {
        self.0.get_mut().write_all(&command(words))?;
        let line = self.line()?;
        let len = line.strip_prefix('$').and_then(|len| len.trim_end().parse::<u64>().ok());
        let len = len.with_context(|| format!("the reply is no string: {line:?}"))?;
        let mut string = Vec::new();
        self.0.by_ref().take(len).read_to_end(&mut string)?;
        ensure!(self.line()? == "\r\n", "the reply is cut short");
        Ok(string)
    }

    /// Runs a command whose reply is an integer.
    pub(crate) fn integer(&mut self, words: &[&[u8]]) -> Result<u64> {
        self.0.get_mut().write_all(&command(words))?;
        let line = self.line()?;
        let integer = line.strip_prefix(':').and_then(|digits| digits.trim_end().parse().ok());
        integer.with_context(|| format!("the reply is no integer: {line:?}"))
    }

    /// Runs a command whose reply is `OK`.
    pub(crate) fn ok(&mut self, words: &[&[u8]]) -> Result<()> {
        self.0.get_mut().write_all(&command(words))?;
        let reply = self.line()?;
        ensure!(reply.as_bytes() == OK, "{} fails: {reply:?}", words[0].escape_ascii());
        Ok(())
    }

    pub(crate) fn open_in(db: u8, server: SocketAddrV4) -> Result<Self> {
        let mut connection = Self::open(server)?;
        connection.select(db)?;
        Ok(connection)
    }

    /// Selects a database, and returns its number at this server. Redis and Valkey have none from 100 on, and get the
    /// numbers from 0 on instead. So does a baseline of DKVS 0.5.0, which has the same kinds of keys there.
    pub(crate) fn select(&mut self, db: u8) -> Result<u8> {
        match self.ok(&[b"SELECT", db.to_string().as_bytes()]) {
            Err(error) if db >= QUORUM_DB && error.to_string().contains("out of range") => {
                self.select(db - QUORUM_DB)
            }
            selected => selected.map(|()| db),
        }
    }

    /// Hands the connection to the current runtime.
    pub(crate) fn into_async(self) -> Result<tokio::net::TcpStream> {
        let stream = self.0.into_inner();
        stream.set_nonblocking(true)?;
        Ok(tokio::net::TcpStream::from_std(stream)?)
    }

    fn set_all(&mut self, keys: &[u32], value: &[u8]) -> Result<()> {
        for batch in keys.chunks((FILL_BYTES_MAX / value.len()).clamp(1, FILL_KEYS_MAX)) {
            signals::check()?;
            let sets: Vec<_> = batch.iter().map(|&key| set(key, value)).collect();
            self.0.get_mut().write_all(&sets.concat())?;
            for _ in batch {
                let reply = self.line()?;
                ensure!(reply.as_bytes() == OK, "SET fails: {reply:?}");
            }
        }
        Ok(())
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        Ok(line)
    }
}

impl Traffic {
    /// Keeps one pipeline in flight on each connection.
    pub(crate) fn run(self, server: SocketAddrV4, data: Data, time: Duration) -> Result<Sample> {
        let generator = Rc::new(Generator::new(self, data)?);
        let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default())?;
        runtime.block_on(async {
            let mut streams = Vec::new();
            for _ in 0..self.connections {
                streams.push(Connection::open_in(QUORUM_DB, server)?.into_async()?);
            }
            let start = Instant::now();
            let mut connections = JoinSet::new();
            for stream in streams {
                connections.spawn_local(generator.clone().ask(stream, start + time));
            }
            let ended = tokio::time::timeout(time + WAIT_TIME_MAX, connections.join_all()).await;
            ended.context("a reply is missing, or too short")?.into_iter().collect::<Result<()>>()?;
            Ok(Sample::new(&generator.latencies.borrow(), start.elapsed()))
        })
    }
}

/// Requests are made in advance and replies have a known length, which leaves the most CPU time to the servers.
struct Generator {
    /// Each is one pipeline. There are as many as keys.
    requests: Vec<Vec<u8>>,
    pipeline: usize,
    reply_len: usize,
    reply_prefix: Vec<u8>,
    latencies: RefCell<Histogram<u64>>,
}

impl Generator {
    fn new(traffic: Traffic, data: Data) -> Result<Self> {
        let Traffic { op, pipeline, .. } = traffic;
        let waits = traffic.waits_for_replica && op == Op::Put;
        let (value, mut random) = (data.value(), rand::rng());
        let request = |_| {
            let keys = (0..pipeline).map(|_| random.random_range(0..data.keys));
            let commands = keys.map(|key| if op == Op::Get { get(key) } else { set(key, &value) });
            commands.chain(waits.then(|| command(&[b"WAIT", b"1", b"0"]))).collect::<Vec<_>>().concat()
        };
        let requests = (0..data.keys).map(request).collect();
        let (mut reply_len, mut reply_prefix) = match op {
            Op::Get => {
                let header = format!("${}\r\n", data.value_len).into_bytes();
                (pipeline * (header.len() + data.value_len + 2), header)
            }
            Op::Put => (pipeline * OK.len(), OK.repeat(pipeline)),
        };
        if waits {
            // The number of replicas follows, in one digit.
            reply_prefix.push(b':');
            reply_len += 4;
        }
        Ok(Self { requests, pipeline, reply_len, reply_prefix, latencies: Histogram::new(3)?.into() })
    }

    async fn ask(self: Rc<Self>, mut stream: tokio::net::TcpStream, end: Instant) -> Result<()> {
        let mut random = rand::rng();
        let mut reply = vec![0; self.reply_len];
        let mut now = Instant::now();
        while now < end {
            let begun = now;
            let request = &self.requests[random.random_range(..self.requests.len())];
            stream.write_all(request).await?;
            stream.read_exact(&mut reply).await?;
            ensure!(reply.starts_with(&self.reply_prefix), "the server replies {}", reply.escape_ascii());
            now = Instant::now();
            let latency = u64::try_from((now - begun).as_nanos())?;
            self.latencies.borrow_mut().record_n(latency, self.pipeline as u64)?;
        }
        Ok(())
    }
}

pub(crate) fn get(key: u32) -> Vec<u8> {
    command(&[b"GET", Data::key(key).as_bytes()])
}

pub(crate) fn set(key: u32, value: &[u8]) -> Vec<u8> {
    command(&[b"SET", Data::key(key).as_bytes(), value])
}

pub(crate) fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
