//! The startup banner on stdout: the servers, their data, and commands to try next.
//!
//! It is printed once all servers listen, so a script can wait for its last line.

use std::fmt::{self, Display};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;

use dkvs_core::quorum::Quorum;
use dkvs_core::ring::servers::ServerName;
use dkvs_storage::{Durability, Start};

use crate::stderr;

pub(crate) struct Banner {
    /// The headline, such as "a local cluster of 3 servers".
    pub(crate) what: String,
    pub(crate) servers: Vec<Row>,
    /// Further lines of the banner: the memory, how to reach the front ends, and how to get a credential.
    pub(crate) hints: Vec<String>,
    pub(crate) quorum: Quorum,
    pub(crate) durability: Durability,
    /// The number of initial keys and values from the command line.
    pub(crate) pairs: usize,
    /// A warning about something that may surprise users.
    pub(crate) note: Option<String>,
}

pub(crate) struct Row {
    pub(crate) name: ServerName,
    pub(crate) listen: SocketAddr,
    /// The data directory; `None` if the data is in memory.
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) start: Start,
    /// The server's datacenter, in a local cluster that has some.
    pub(crate) datacenter: Option<&'static str>,
}

impl Banner {
    /// Prints the banner and logs each server. A closed stdout is not an error.
    pub(crate) fn print(&self) {
        for row in &self.servers {
            let name = &row.name;
            let listen = row.listen;
            let start = row.start;
            let data_dir = row.data_dir.as_ref().map(|path| path.display().to_string());
            let version = dkvs_metrics::build_info::semantic_version();
            tracing::info!(%name, %listen, data_dir, ?start, %version, "serving");
        }
        print(self);
    }

    /// Reports a clean stop.
    pub(crate) fn print_stopped(&self) {
        let data = if self.in_memory() {
            "the data was in memory and is gone"
        } else {
            "all acknowledged writes are on disk"
        };
        print(format_args!("Stopped cleanly: {data}.\n"));
    }

    fn in_memory(&self) -> bool {
        self.servers.iter().all(|row| row.data_dir.is_none())
    }

    fn promise(&self) -> &'static str {
        match self.durability {
            _ if self.in_memory() => "in memory: all data is LOST when this stops",
            Durability::Fsync => "on disk before a write is acknowledged",
            Durability::Interval => {
                "on disk a moment after a write is acknowledged; a power cut loses the last moment"
            }
            Durability::Memory => {
                "on disk when the operating system writes it; a power cut loses the latest writes"
            }
        }
    }
}

/// Prints after the queued log lines. Stdout may share a pipe with stderr, so the wait for the reader is bounded.
pub(crate) fn print(text: impl Display) {
    stderr::flush();
    let text = text.to_string();
    let (printing, printed) = mpsc::channel::<()>();
    let _ = thread::Builder::new().name("banner".into()).spawn(move || {
        let mut stdout = io::stdout().lock();
        let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
        drop(printing);
    });
    let _ = printed.recv_timeout(stderr::STALL_MAX);
}

impl Display for Banner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "DKVS {}: {}\n", dkvs_metrics::build_info::description(), self.what)?;
        let width = self.servers.iter().map(|row| row.to_string().len()).max().unwrap_or(0);
        for row in &self.servers {
            writeln!(f, "  {:width$}  {}", row.to_string(), row.data())?;
        }
        let n = self.quorum.n();
        let r = self.quorum.r();
        let w = self.quorum.w();
        writeln!(f)?;
        writeln!(f, "  data    {}", self.promise())?;
        let has_datacenters = self.servers.iter().any(|row| row.datacenter.is_some());
        let each = if has_datacenters { " in each datacenter" } else { "" };
        writeln!(
            f,
            "  copies  {n} of each key{each}; reads wait for {r}, writes for {w}  (n = {n}, r = {r}, w = {w})"
        )?;
        for hint in &self.hints {
            writeln!(f, "  {hint}")?;
        }
        if self.pairs > 0 {
            writeln!(f, "  pairs   {} from the command line", self.pairs)?;
        }
        if cfg!(debug_assertions) {
            writeln!(f, "  build   unoptimized; for speed, type: cargo run --release --bin dkvs-server")?;
        }
        if let Some(note) = &self.note {
            writeln!(f, "  note    {note}")?;
        }
        let server = self.servers.first().map(client_flag).unwrap_or_default();
        let client = client_command();
        writeln!(f, "\nTry, in another terminal:\n")?;
        let commands = if has_datacenters {
            ["--datacenter eu put color green", "--datacenter us get --siblings color", "status"]
        } else {
            ["put color green", "get color", "status"]
        };
        for command in commands {
            writeln!(f, "  {client}{server} {command}")?;
        }
        writeln!(f, "\nCtrl-C stops {}.", if self.servers.len() == 1 { "it" } else { "them" })
    }
}

/// Shows the server's name, and its address if that differs.
impl Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.to_string();
        let listen = self.listen.to_string();
        self.datacenter.iter().try_for_each(|datacenter| write!(f, "{datacenter}  "))?;
        f.write_str(&name)?;
        if name != listen { write!(f, " (listening on {listen})") } else { Ok(()) }
    }
}

impl Row {
    fn data(&self) -> String {
        let Some(data_dir) = &self.data_dir else { return "in memory".into() };
        let note = match self.start {
            Start::New => "  (new)",
            Start::Clean => "",
            Start::Unclean => "  (was not stopped cleanly; recovered)",
        };
        format!("{}{note}", data_dir.display())
    }
}

/// The command that starts the client. Under cargo, the client is probably not on the path.
fn client_command() -> &'static str {
    match (std::env::var_os("CARGO"), cfg!(debug_assertions)) {
        (None, _) => "dkvs-client",
        (Some(_), false) => "cargo run --release --bin dkvs-client --",
        (Some(_), true) => "cargo run --bin dkvs-client --",
    }
}

/// The flag that points the client at this server. The client's default address needs none.
fn client_flag(row: &Row) -> String {
    match row.name.to_string() {
        name if name == "127.0.0.1:1234" => String::new(),
        name => format!(" --connect {name}"),
    }
}
