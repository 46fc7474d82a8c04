//! The Redis clients of [`super::cached_reads`]: a writer counts values up, and readers check that none is stale.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

use super::network::Place;

/// The first servers have a Redis front end.
pub(super) const FRONT_ENDS: usize = 3;

/// The databases of the variables.
pub(super) const QUORUM_KEYS: u8 = 100;
pub(super) const REGISTERS: u8 = 101;

const KEYS_OF_A_KIND: usize = 3;

/// Readers outwait a freeze, because the first replies after it are the most likely to be stale.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(60);
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);

/// Keys must be read far more often than written, or front ends would not cache them.
const READ_PAUSE: Duration = Duration::from_millis(1);
const WRITE_PAUSE: Duration = Duration::from_millis(30);

pub(super) fn address(front_end: usize) -> SocketAddr {
    SocketAddr::new(Place::Server(front_end).ip(), 6379)
}

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) fn open(front_end: usize, db: u8, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address(front_end), timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        let mut connection = Self(BufReader::new(stream));
        connection.ask(&format!("SELECT {db}"))?;
        Ok(connection)
    }

    pub(super) fn ask(&mut self, command: &str) -> io::Result<String> {
        self.send(command)?;
        self.reply()
    }

    fn send(&mut self, commands: &str) -> io::Result<()> {
        self.0.get_mut().write_all(format!("{commands}\r\n").as_bytes())
    }

    /// The contents of a bulk string, or the line of another reply. An error reply is an error.
    fn reply(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        if line.starts_with('-') || !line.ends_with('\n') {
            return Err(io::Error::other(line));
        }
        let Some(Ok(len)) = line.trim_end().strip_prefix('$').map(str::parse::<usize>) else {
            return Ok(line);
        };
        let mut value = vec![0; len + 2];
        self.0.read_exact(&mut value)?;
        Ok(String::from_utf8_lossy(&value[..len]).into())
    }
}

/// A quorum key, a register, or a field of a large hash.
pub(super) struct Variable {
    pub(super) db: u8,
    pub(super) get: String,
    /// The command without its value.
    set: String,
    acknowledged: AtomicU64,
    /// A write with an unknown outcome may take effect after later ones.
    unknown: Mutex<BTreeSet<u64>>,
}

impl Variable {
    fn create(db: u8, get: String, set: String) -> Self {
        Connection::open(0, db, READ_TIMEOUT).unwrap().ask(&format!("{set} 0")).unwrap();
        Self { db, get, set, acknowledged: AtomicU64::new(0), unknown: Mutex::default() }
    }
}

#[derive(Default)]
pub(super) struct Load {
    pub(super) variables: Vec<Variable>,
    /// How often the writer has changed all variables.
    pub(super) rounds: AtomicU64,
    pub(super) stale: Mutex<Vec<String>>,
    /// The writer pauses while somebody else has this lock.
    pub(super) writing: tokio::sync::Mutex<()>,
    pub(super) is_over: AtomicBool,
}

impl Load {
    /// Writes the first values.
    pub(super) fn create() -> Self {
        let fields: Vec<_> = (0..300).map(|field| format!("{field} {field:0100}")).collect();
        let mut variables = Vec::new();
        for key in 0..KEYS_OF_A_KIND {
            let fill = format!("HSET hash{key} {}", fields.join(" "));
            Connection::open(0, REGISTERS, READ_TIMEOUT).unwrap().ask(&fill).unwrap();
            variables.extend([
                Variable::create(QUORUM_KEYS, format!("GET quorum{key}"), format!("SET quorum{key}")),
                Variable::create(REGISTERS, format!("GET register{key}"), format!("SET register{key}")),
                Variable::create(REGISTERS, format!("HGET hash{key} field"), format!("HSET hash{key} field")),
            ]);
        }
        Self { variables, ..Self::default() }
    }

    /// Changes one variable after another. It moves to the next front end after each round and each failure.
    pub(super) fn write(&self) {
        let mut front_end = 0;
        let mut done = 0;
        for value in (1..).take_while(|_| !self.is_over.load(Ordering::SeqCst)) {
            sleep(WRITE_PAUSE);
            let _writing = self.writing.blocking_lock();
            let variable = &self.variables[done % self.variables.len()];
            let written = Connection::open(front_end % FRONT_ENDS, variable.db, WRITE_TIMEOUT)
                .and_then(|mut connection| connection.ask(&format!("{} {value}", variable.set)));
            if written.is_err() {
                variable.unknown.lock().unwrap().insert(value);
                front_end += 1;
                continue;
            }
            variable.acknowledged.store(value, Ordering::SeqCst);
            done += 1;
            if done.is_multiple_of(self.variables.len()) {
                self.rounds.fetch_add(1, Ordering::SeqCst);
                front_end += 1;
            }
        }
    }

    /// Reads the variables of a database at one front end, and connects again after each failure.
    pub(super) fn read(&self, front_end: usize, db: u8) {
        while !self.is_over.load(Ordering::SeqCst) && self.read_pipelines(front_end, db).is_err() {
            sleep(WRITE_PAUSE);
        }
    }

    fn read_pipelines(&self, front_end: usize, db: u8) -> io::Result<()> {
        let mut connection = Connection::open(front_end, db, READ_TIMEOUT)?;
        let variables: Vec<_> = self.variables.iter().filter(|variable| variable.db == db).collect();
        let gets: Vec<_> = variables.iter().map(|variable| variable.get.as_str()).collect();
        while !self.is_over.load(Ordering::SeqCst) {
            let floors: Vec<_> =
                variables.iter().map(|variable| variable.acknowledged.load(Ordering::SeqCst)).collect();
            connection.send(&gets.join("\r\n"))?;
            for (Variable { get, unknown, .. }, floor) in variables.iter().zip(floors) {
                let reply = connection.reply()?;
                let is_allowed = |value: u64| value >= floor || unknown.lock().unwrap().contains(&value);
                if !reply.parse().is_ok_and(is_allowed) {
                    let finding = format!("{get} at front end {front_end} gave {reply:?} after {floor}");
                    self.stale.lock().unwrap().push(finding);
                }
            }
            sleep(READ_PAUSE);
        }
        Ok(())
    }
}
