//! The fleet of a chaos run: each server in its network namespace, and one on a small disk. What goes wrong with a
//! server is recorded as a violation, and does not end the run.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;

use dkvs::ServerList;
use dkvs_tests::fleet::{Fleet, server_list};

use super::network::{Place, SERVERS, namespace};
use super::plan::{NoSandbox, Plan, command};
use super::record::Record;

/// The port of every server.
pub(crate) const PORT: u16 = 4000;
/// The server whose disk is small.
pub(crate) const SMALL: usize = SERVERS - 1;
/// Size of the small disk in a short run, in MiB. A longer run writes more, and gets a larger disk.
const SMALL_MIB: u64 = 256;
/// The settings of all servers. They need less free space than usual, because the small disk is that small.
/// They keep deleted keys: a client cannot know when a deletion was forgotten, and the contexts of later gets
/// may cover less.
const SETTINGS: &str = "insecure = true\ndisk_free_bytes_min = 67108864\nreap_interval_ms = 0\n";
/// The most resident memory of a server, in MiB. It is several times the usual amount in this test.
const RESIDENT_MIB_MAX: u64 = 256;

/// All servers of the ring.
pub(crate) struct Servers {
    pub(crate) fleet: Fleet,
    /// Whether the small disk was full since its server's last start. Then that server may end with an error.
    was_full: bool,
    /// The most resident memory of any server so far.
    resident_mib: u64,
}

fn addresses() -> Vec<SocketAddr> {
    (0..SERVERS).map(|server| SocketAddr::from((Place::Server(server).ip(), PORT))).collect()
}

impl Servers {
    /// Creates the files and the small disk. Starts no server.
    pub(crate) fn new(plan: &Plan) -> Result<Self, NoSandbox> {
        let mut fleet = Fleet::at(&plan.server, &plan.directory, addresses(), SETTINGS);
        for server in fleet.all() {
            fleet.wrap(server, vec!["nsenter".into(), format!("--net={}", namespace(server))]);
        }
        let size = format!("size={}m", SMALL_MIB + plan.run.as_secs());
        command("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &fleet.disk(SMALL).to_string_lossy()], "")?;
        Ok(Self { fleet, was_full: false, resident_mib: 0 })
    }

    /// The ring.
    pub(crate) fn list() -> ServerList {
        server_list(&addresses())
    }

    /// Starts these servers at the same time, and waits for them. An error says why one takes no requests.
    pub(crate) fn start(&mut self, servers: &[usize]) -> Result<(), String> {
        self.was_full &= !servers.contains(&SMALL);
        servers.iter().for_each(|&server| self.fleet.launch(server));
        servers.iter().try_for_each(|&server| {
            let ready = self.fleet.wait_ready(server);
            ready.map_err(|status| format!("server {} ended with {status} while it started", 1 + server))
        })
    }

    /// Kills servers with SIGKILL. They need not run.
    pub(crate) fn kill(&mut self, servers: &[usize]) {
        self.weigh();
        self.fleet.kill(servers);
    }

    /// Sends a signal to those of these servers that run.
    pub(crate) fn signal(&self, servers: &[usize], signal: &str) {
        for &server in servers.iter().filter(|&&server| self.fleet.is_started(server)) {
            self.fleet.signal(server, signal);
        }
    }

    /// Stops a server with SIGTERM. It must end with success, unless its disk was full.
    pub(crate) fn terminate(&mut self, server: usize) -> Result<(), String> {
        self.weigh();
        match self.fleet.is_started(server).then(|| self.fleet.terminate(server)) {
            Some(status) if !status.success() && !self.may_fail(server) => {
                Err(format!("server {} was asked to stop and ended with {status}", 1 + server))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn may_fail(&self, server: usize) -> bool {
        server == SMALL && self.was_full
    }

    fn weigh(&mut self) {
        let peaks = (0..SERVERS).filter_map(|server| self.fleet.try_resident_peak_mib(server));
        self.resident_mib = peaks.fold(self.resident_mib, u64::max);
    }

    /// The most resident memory of all servers so far, in MiB. Records a violation if it is too much.
    pub(crate) fn resident(&mut self, record: &Record) -> u64 {
        self.weigh();
        match self.resident_mib {
            0 => record.trouble("the memory of servers cannot be read in /proc"),
            mib if mib > RESIDENT_MIB_MAX => {
                record.trouble(format_args!("a server had {mib} MiB resident, of {RESIDENT_MIB_MAX}"));
            }
            _ => {}
        }
        self.resident_mib
    }

    /// Fills the small disk to the last byte.
    pub(crate) fn fill_disk(&mut self) {
        self.was_full = true;
        let mut file = File::create(self.fleet.disk(SMALL).join("ballast")).unwrap();
        for len in [1 << 20, 4096, 1] {
            let block = vec![0xAA; len];
            while file.write_all(&block).is_ok() {}
        }
    }

    /// Frees the disk space again.
    pub(crate) fn free_disk(&self) {
        let _ = fs::remove_file(self.fleet.disk(SMALL).join("ballast"));
    }

    /// Records servers that have ended by themselves.
    pub(crate) fn fallen(&mut self, record: &Record) {
        for server in 0..SERVERS {
            let Some(status) = self.fleet.ended(server) else { continue };
            let number = 1 + server;
            if self.may_fail(server) {
                // Its data must still be right, which is checked as usual.
                record.note(format_args!("server {number}, whose disk was full, ended with {status}"));
            } else {
                record.trouble(format_args!("server {number} ended by itself with {status}"));
            }
            self.fleet.kill(&[server]);
        }
    }

    /// Makes all servers run again after any fault.
    pub(crate) fn heal(&mut self, record: &Record) {
        self.free_disk();
        self.fallen(record);
        self.signal(&self.fleet.all(), "CONT");
        let down: Vec<usize> = (0..SERVERS).filter(|&server| !self.fleet.is_started(server)).collect();
        if let Err(why) = self.start(&down) {
            record.trouble(why);
        }
    }

    /// Lines in the logs of servers that tell of a panic.
    pub(crate) fn panics(&self) -> Vec<String> {
        let mut found = Vec::new();
        for server in 0..SERVERS {
            let log = self.fleet.log_since(server, 0);
            let panics = log.lines().filter(|line| line.contains("panicked"));
            found.extend(panics.map(|line| format!("server {}: {line}", 1 + server)));
        }
        found
    }
}
