//! Starts, kills, stops and watches the server processes.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dkvs::{ServerList, ServerName};
use dkvs_core::ring::servers::ServerEntry;
use dkvs_tests::processes::Process;

use super::network::{Place, SERVERS, namespace};
use super::plan::{NoSandbox, Plan, command};
use super::record::Record;

/// The port of every server.
pub(crate) const PORT: u16 = 4000;
/// Virtual nodes of a server.
const NODES: u32 = 32;
/// The server whose disk is small.
pub(crate) const SMALL: usize = SERVERS - 1;
/// Size of the small disk in a short run, in MiB. A longer run writes more, and gets a larger disk.
const SMALL_MIB: u64 = 256;
/// The settings of all servers. They need less free space than usual, because the small disk is that small.
/// They keep deleted keys: a client cannot know when a deletion was forgotten, and the contexts of later gets
/// may cover less.
const SETTINGS: &str = "disk_free_bytes_min = 67108864\nreap_interval_ms = 0\n";
/// The most resident memory of a server, in MiB. It is several times the usual amount in this test.
const RESIDENT_MIB_MAX: u64 = 256;

/// All servers of the ring.
pub(crate) struct Servers {
    members: Vec<Mutex<Member>>,
    binary: PathBuf,
    directory: PathBuf,
    /// The most resident memory of any server so far, in KiB.
    resident: AtomicU64,
}

#[derive(Default)]
struct Member {
    running: Option<Process>,
    stopped: bool,
    /// Whether the disk was full since the server's last start. Then the server may refuse writes until a
    /// restart.
    was_full: bool,
}

impl Servers {
    /// Creates the ring file and the small disk. Starts no server.
    pub(crate) fn new(plan: &Plan) -> Result<Self, NoSandbox> {
        let line = |server| format!("{} {PORT} {NODES}\n", Place::Server(server).ip());
        let lines: String = (0..SERVERS).map(line).collect();
        fs::write(plan.directory.join("servers.txt"), lines).expect("the run's directory can be written");
        fs::write(plan.directory.join("dkvs.toml"), SETTINGS).expect("the run's directory can be written");
        let members = (0..SERVERS).map(|_| Mutex::default()).collect();
        let servers = Self {
            members,
            binary: plan.server.clone(),
            directory: plan.directory.clone(),
            resident: AtomicU64::new(0),
        };
        for server in 0..SERVERS {
            fs::create_dir_all(servers.data(server)).expect("the run's directory can be written");
        }
        let size = format!("size={}m", SMALL_MIB + plan.run.as_secs());
        let data = servers.data(SMALL);
        command("mount", &["-t", "tmpfs", "-o", &size, "tmpfs", &data.to_string_lossy()], "")?;
        Ok(servers)
    }

    /// The ring.
    pub(crate) fn list() -> ServerList {
        let entry = |server| {
            let host = Place::Server(server).ip().to_string();
            ServerEntry::new(ServerName::new(&host, PORT).unwrap(), NODES)
        };
        ServerList::new((0..SERVERS).map(entry).collect()).unwrap()
    }

    fn data(&self, server: usize) -> PathBuf {
        self.directory.join(format!("server-{}", 1 + server))
    }

    fn log(&self, server: usize) -> PathBuf {
        self.directory.join(format!("server-{}.log", 1 + server))
    }

    fn member(&self, server: usize) -> MutexGuard<'_, Member> {
        self.members[server].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a stopped server, and returns at once.
    pub(crate) fn launch(&self, server: usize) {
        let mut member = self.member(server);
        assert!(member.running.is_none(), "one process a server");
        let log = OpenOptions::new().create(true).append(true).open(self.log(server)).unwrap();
        let _ = writeln!(&log, "---- started");
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", namespace(server))).arg(&self.binary);
        command.args([Place::Server(server).ip().to_string(), PORT.to_string()]);
        command.args([
            "--config",
            "dkvs.toml",
            "--insecure",
            "--log",
            "info",
            "--ring",
            "servers.txt",
            "--data-dir",
        ]);
        command.arg(self.data(server).join("data")).current_dir(&self.directory);
        *member = Member { running: Some(Process::spawn(&mut command, log)), ..Member::default() };
    }

    /// Waits until a launched server takes requests. An error says why it does not.
    pub(crate) fn ready(&self, server: usize) -> Result<(), String> {
        let mut member = self.member(server);
        let Some(process) = &mut member.running else { return Ok(()) };
        if process.wait_ready() {
            return Ok(());
        }
        Err(format!("server {} ended with {} while it started", 1 + server, process.wait_status()))
    }

    /// Starts these servers at the same time, and waits for them.
    pub(crate) fn start(&self, servers: &[usize]) -> Result<(), String> {
        servers.iter().for_each(|&server| self.launch(server));
        servers.iter().try_for_each(|&server| self.ready(server))
    }

    /// The exit status of a server that has ended by itself.
    fn ended(&self, server: usize) -> Option<ExitStatus> {
        self.member(server).running.as_mut()?.status()
    }

    /// Kills servers with SIGKILL. They need not run.
    pub(crate) fn kill(&self, servers: &[usize]) {
        for &server in servers {
            if let Some(child) = &mut self.member(server).running {
                self.weigh(child);
                child.begin_kill();
            }
        }
        for &server in servers {
            self.member(server).running = None;
        }
    }

    /// Records the most resident memory of a running server.
    fn weigh(&self, process: &Process) {
        self.resident.fetch_max(process.number("status", "VmHWM").unwrap_or(0), Ordering::Relaxed);
    }

    /// The most resident memory of all servers so far, in MiB. Records a violation if it is too much.
    pub(crate) fn resident(&self, record: &Record) -> u64 {
        for server in 0..SERVERS {
            self.member(server).running.iter().for_each(|child| self.weigh(child));
        }
        let mib = self.resident.load(Ordering::Relaxed).div_ceil(1024);
        match mib {
            0 => record.trouble("the memory of servers cannot be read in /proc"),
            mib if mib > RESIDENT_MIB_MAX => {
                record.trouble(format_args!("a server had {mib} MiB resident, of {RESIDENT_MIB_MAX}"));
            }
            _ => {}
        }
        mib
    }

    fn signal(&self, server: usize, signal: &str) {
        self.member(server).running.iter().for_each(|process| process.signal(signal));
    }

    /// `SIGSTOP`.
    pub(crate) fn pause(&self, server: usize) {
        self.signal(server, "STOP");
        self.member(server).stopped = true;
    }

    /// `SIGCONT`.
    pub(crate) fn resume(&self, server: usize) {
        self.signal(server, "CONT");
        self.member(server).stopped = false;
    }

    /// Stops a server with SIGTERM. It must end with success, unless its disk was full.
    pub(crate) fn terminate(&self, server: usize) -> Result<(), String> {
        let mut member = self.member(server);
        let Some(mut process) = member.running.take() else { return Ok(()) };
        self.weigh(&process);
        process.signal("TERM");
        match process.wait_status() {
            status if status.success() || member.was_full => Ok(()),
            status => Err(format!("server {} was asked to stop and ended with {status}", 1 + server)),
        }
    }

    /// Fills the small disk to the last byte.
    pub(crate) fn fill_disk(&self) {
        self.member(SMALL).was_full = true;
        let mut file = File::create(self.data(SMALL).join("ballast")).unwrap();
        for len in [1 << 20, 4096, 1] {
            let block = vec![0xAA; len];
            while file.write_all(&block).is_ok() {}
        }
    }

    /// Frees the disk space again.
    pub(crate) fn free_disk(&self) {
        let _ = fs::remove_file(self.data(SMALL).join("ballast"));
    }

    /// Records servers that have ended by themselves.
    pub(crate) fn fallen(&self, record: &Record) {
        for server in 0..SERVERS {
            if let Some(status) = self.ended(server) {
                let full = self.member(server).was_full;
                let number = 1 + server;
                // A server may end when its disk is full. Its data must still be right, which is checked as
                // usual.
                if full {
                    record.note(format_args!("server {number}, whose disk was full, ended with {status}"));
                } else {
                    record.trouble(format_args!("server {number} ended by itself with {status}"));
                }
                self.member(server).running = None;
            }
        }
    }

    /// Makes all servers run again after any fault.
    pub(crate) fn heal(&self, record: &Record) {
        self.free_disk();
        (0..SERVERS).for_each(|server| self.resume(server));
        self.fallen(record);
        let down: Vec<usize> = (0..SERVERS).filter(|&server| self.member(server).running.is_none()).collect();
        if let Err(why) = self.start(&down) {
            record.trouble(why);
        }
    }

    /// Lines in the logs of servers that tell of a panic.
    pub(crate) fn panics(&self) -> Vec<String> {
        let lines = |path: &Path| fs::read(path).map(|log| String::from_utf8_lossy(&log).into_owned());
        let mut found = Vec::new();
        for server in 0..SERVERS {
            let log = lines(&self.log(server)).unwrap_or_default();
            let panics = log.lines().filter(|line| line.contains("panicked"));
            found.extend(panics.map(|line| format!("server {}: {line}", 1 + server)));
        }
        found
    }
}
