//! Servers of one ring as processes that a test kills, corrupts and restarts.
//!
//! ```text
//!   DIRECTORY/servers.txt   the ring
//!            /1.toml        a configuration for each server
//!            /1.log         its standard error, from all its starts
//!            /1/            its disk, which a test can fill or replace by a mount
//!            /1/data/       its data directory
//! ```
//! Servers use free ports on loopback, unless they are given addresses. A dropped fleet kills its processes and keeps
//! their files.

use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use dkvs::register::Voting;
use dkvs::{Client, ClientConfig, Ring, ServerIndex, ServerList, ServerName};
use dkvs_core::ring::servers::ServerEntry;
use dkvs_net::Port;

use crate::processes::{POLL, Process};
use crate::{eventually, free_ports};

/// Virtual nodes of a server.
const NODES: u32 = 16;

/// Servers of one ring. Code counts them from 0, and file names from 1.
pub struct Fleet {
    binary: PathBuf,
    directory: PathBuf,
    addresses: Vec<SocketAddr>,
    /// For each server, the program and arguments that stand before its own.
    wrappers: Vec<Vec<String>>,
    running: Vec<Option<Process>>,
    /// A server that runs in a group of its own, and that group.
    marked: Option<(usize, u32)>,
}

impl Fleet {
    /// Prepares `count` servers below `directory`, with these lines in the configuration of each. Starts
    /// none.
    ///
    /// # Panics
    /// When the directory cannot be written.
    #[must_use]
    pub fn new(binary: &Path, directory: &Path, count: usize, settings: &str) -> Self {
        let mut ports = free_ports(count);
        // The ring's order. Clients expect addresses in it.
        ports.sort_unstable();
        let addresses = ports.into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        Self::at(binary, directory, addresses.collect(), settings)
    }

    /// Like [`Self::new`], for servers with these addresses, in the ring's order.
    ///
    /// # Panics
    /// When the directory cannot be written.
    #[must_use]
    pub fn at(binary: &Path, directory: &Path, addresses: Vec<SocketAddr>, settings: &str) -> Self {
        let line = |address: &SocketAddr| format!("{} {} {NODES}\n", address.ip(), address.port());
        let lines: String = addresses.iter().map(line).collect();
        fs::write(directory.join("servers.txt"), lines).expect("the directory can be written");
        let fleet = Self {
            binary: binary.into(),
            directory: directory.into(),
            wrappers: vec![Vec::new(); addresses.len()],
            running: addresses.iter().map(|_| None).collect(),
            addresses,
            marked: None,
        };
        for server in fleet.all() {
            fs::create_dir_all(fleet.disk(server)).expect("the directory can be written");
            let number = 1 + server;
            let address = fleet.address(server);
            let config = format!(
                "listen = \"{address}\"\nring_file = \"servers.txt\"\ndata_dir = \"{number}/data\"\n{settings}\n"
            );
            let path = directory.join(format!("{number}.toml"));
            fs::write(path, config).expect("the directory can be written");
        }
        fleet
    }

    /// Adds a line to the configuration of one server, before its start.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn configure(&self, server: usize, line: &str) {
        let path = self.directory.join(format!("{}.toml", 1 + server));
        let text = fs::read_to_string(&path).expect("the configuration can be read");
        fs::write(path, format!("{text}{line}\n")).expect("the configuration can be written");
    }

    /// Sets the program with which servers start from now on.
    pub fn set_binary(&mut self, binary: &Path) {
        self.binary = binary.into();
    }

    /// Lets a server run in another group, by which a firewall tells its packets. Only root can do that.
    pub fn mark(&mut self, server: usize, group: u32) {
        self.marked = Some((server, group));
    }

    /// Starts a server through another program, such as `nsenter`, which must execute it in its own place.
    pub fn wrap(&mut self, server: usize, wrapper: Vec<String>) {
        self.wrappers[server] = wrapper;
    }

    /// Gives each server a Redis front end on a free port, before its start. Returns their addresses.
    #[must_use]
    pub fn configure_redis(&self) -> Vec<SocketAddr> {
        let configure = |(server, port)| {
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            self.configure(server, &format!("redis = \"{address}\""));
            address
        };
        free_ports(self.addresses.len()).into_iter().enumerate().map(configure).collect()
    }

    /// The numbers of all servers.
    #[must_use]
    pub fn all(&self) -> Vec<usize> {
        (0..self.addresses.len()).collect()
    }

    /// The directory above a server's data directory. It holds nothing else.
    #[must_use]
    pub fn disk(&self, server: usize) -> PathBuf {
        self.directory.join((1 + server).to_string())
    }

    /// A server's data directory.
    #[must_use]
    pub fn data(&self, server: usize) -> PathBuf {
        self.disk(server).join("data")
    }

    /// The contents of the server's file `OWNER`.
    #[must_use]
    pub fn owner(&self, server: usize) -> String {
        format!("{} {}", self.address(server).ip(), self.address(server).port())
    }

    fn log_path(&self, server: usize) -> PathBuf {
        self.directory.join(format!("{}.log", 1 + server))
    }

    /// The present length of a server's log.
    #[must_use]
    pub fn log_len(&self, server: usize) -> u64 {
        fs::metadata(self.log_path(server)).map_or(0, |log| log.len())
    }

    /// The part of a server's log after this length.
    ///
    /// # Panics
    /// When the log cannot be read.
    #[must_use]
    pub fn log_since(&self, server: usize, start: u64) -> String {
        let mut text = Vec::new();
        if let Ok(mut log) = File::open(self.log_path(server)) {
            log.seek(SeekFrom::Start(start)).expect("a log can be read");
            log.read_to_end(&mut text).expect("a log can be read");
        }
        String::from_utf8_lossy(&text).into_owned()
    }

    /// Starts a stopped server, and returns at once.
    ///
    /// # Panics
    /// When it runs, or there is no such program.
    pub fn launch(&mut self, server: usize) {
        assert!(!self.is_started(server), "one process a server");
        let log = OpenOptions::new().create(true).append(true).open(self.log_path(server));
        let mut command = match &self.wrappers[server][..] {
            [] => Command::new(&self.binary),
            [wrapper, arguments @ ..] => {
                let mut command = Command::new(wrapper);
                command.args(arguments).arg(&self.binary);
                command
            }
        };
        command.arg("--config").arg(self.directory.join(format!("{}.toml", 1 + server)));
        if let Some((_, group)) = self.marked.filter(|(marked, _)| *marked == server) {
            command.gid(group);
        }
        // Tests search logs for panics by their message. The backtrace is for people.
        command.current_dir(&self.directory).env("RUST_BACKTRACE", "1");
        self.running[server] = Some(Process::spawn(&mut command, log.expect("a log can be written")));
    }

    fn process(&self, server: usize) -> &Process {
        self.running[server].as_ref().expect("it runs")
    }

    /// Waits until a launched server takes requests.
    ///
    /// # Errors
    /// The exit status, if the server has ended instead.
    ///
    /// # Panics
    /// When neither happens within two minutes.
    pub fn wait_ready(&mut self, server: usize) -> Result<(), ExitStatus> {
        if self.running[server].as_mut().is_none_or(Process::wait_ready) {
            Ok(())
        } else {
            Err(self.wait_end(server))
        }
    }

    /// Starts these servers at the same time, and waits until all take requests.
    ///
    /// # Panics
    /// When a server ends instead. The message has its log.
    pub fn start(&mut self, servers: &[usize]) {
        let logs: Vec<u64> = servers.iter().map(|&server| self.log_len(server)).collect();
        servers.iter().for_each(|&server| self.launch(server));
        for (&server, start) in servers.iter().zip(logs) {
            if let Err(status) = self.wait_ready(server) {
                let log = self.log_since(server, start);
                panic!("server {} ended with {status} while it started: {log}", 1 + server);
            }
        }
    }

    /// The exit status of a started server, if it has ended.
    ///
    /// # Panics
    /// When the kernel does not report it.
    pub fn ended(&mut self, server: usize) -> Option<ExitStatus> {
        self.running[server].as_mut()?.status()
    }

    /// Whether the server was started, and not killed or stopped since.
    #[must_use]
    pub fn is_started(&self, server: usize) -> bool {
        self.running[server].is_some()
    }

    /// Kills servers with SIGKILL, all at once. Servers that do not run are skipped.
    pub fn kill(&mut self, servers: &[usize]) {
        let mut killed: Vec<_> = servers.iter().filter_map(|&server| self.running[server].take()).collect();
        killed.iter_mut().for_each(Process::begin_kill);
    }

    /// Sends a running server a signal: `STOP`, `CONT`, `HUP`.
    ///
    /// # Panics
    /// When it does not run.
    pub fn signal(&self, server: usize, signal: &str) {
        self.process(server).signal(signal);
    }

    /// Freezes a running server with SIGSTOP. The signal CONT wakes it.
    ///
    /// # Panics
    /// When it does not run.
    pub fn pause(&self, server: usize) {
        self.signal(server, "STOP");
        let id = self.process(server).id();
        // Each thread stops when it runs next. Its state "T" follows the name in brackets.
        let is_stopped = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
        };
        let tasks = || fs::read_dir(format!("/proc/{id}/task")).expect("Linux").filter_map(Result::ok);
        while !tasks().all(is_stopped) {
            std::thread::sleep(POLL);
        }
    }

    /// The most resident memory of a running server so far, in MiB.
    ///
    /// # Panics
    /// When the kernel does not report it.
    #[must_use]
    pub fn resident_peak_mib(&self, server: usize) -> u64 {
        self.try_resident_peak_mib(server).expect("Linux")
    }

    /// The same for a server that may have ended.
    #[must_use]
    pub fn try_resident_peak_mib(&self, server: usize) -> Option<u64> {
        Some(self.running[server].as_ref()?.number("status", "VmHWM")? / 1_024)
    }

    /// The bytes that a running server has read from files so far, cached or not.
    ///
    /// # Panics
    /// When the kernel does not report it.
    #[must_use]
    pub fn bytes_read(&self, server: usize) -> u64 {
        self.process(server).number("io", "rchar").expect("Linux")
    }

    /// A server's address.
    #[must_use]
    pub fn address(&self, server: usize) -> SocketAddr {
        self.addresses[server]
    }

    /// Stops a server with SIGTERM, and waits for its end.
    ///
    /// # Panics
    /// When it does not run, or does not stop.
    pub fn terminate(&mut self, server: usize) -> ExitStatus {
        self.signal(server, "TERM");
        self.wait_end(server)
    }

    fn wait_end(&mut self, server: usize) -> ExitStatus {
        self.running[server].take().expect("it runs").wait_status()
    }

    /// The ring.
    #[must_use]
    pub fn ring(&self) -> Ring {
        Ring::new(server_list(&self.addresses))
    }

    /// A client of all servers.
    pub async fn client(&self, config: ClientConfig) -> Client {
        self.client_at(config, |server| server).await
    }

    /// A client that sends every request to this one server.
    pub async fn client_of(&self, server: usize, config: ClientConfig) -> Client {
        self.client_at(config, |_| server).await
    }

    /// Waits until all servers vote on registers, so that the cluster can spare any one. The client needs the role
    /// admin.
    pub async fn wait_for_votes(&self, client: &Client) {
        for (server, _) in (0..).map(ServerIndex::new).zip(&self.addresses) {
            eventually("all servers to vote", async || {
                client.register_status(server).await.ok()?.filter(|status| status.voting == Voting::Yes)
            })
            .await;
        }
    }

    async fn client_at(&self, config: ClientConfig, place: impl Fn(usize) -> usize) -> Client {
        let addresses: Vec<SocketAddr> =
            self.all().into_iter().map(|server| self.address(place(server))).collect();
        let port = Port::for_calls(&addresses).expect("a free port");
        Client::with_socket(port, self.ring(), addresses, None, config).expect("a configuration")
    }
}

/// The servers of a fleet with these addresses.
///
/// # Panics
/// When an address occurs twice, or has port 0.
#[must_use]
pub fn server_list(addresses: &[SocketAddr]) -> ServerList {
    let entry = |address: &SocketAddr| {
        let name = ServerName::new(&address.ip().to_string(), address.port()).expect("a name");
        ServerEntry::new(name, NODES)
    };
    ServerList::new(addresses.iter().map(entry).collect()).expect("a ring")
}

/// A directory for one run, named after its seed, below the directory of the build. It is removed when
/// dropped, unless the test fails.
pub struct RunDirectory(PathBuf);

impl RunDirectory {
    /// Creates the directory.
    ///
    /// # Panics
    /// When it cannot be created.
    #[must_use]
    pub fn new(test: &str, seed: u64) -> Self {
        let all = binary_target_directory().join("tmp").join(test);
        let path = all.join(format!("{seed}-{}", std::process::id()));
        fs::create_dir_all(&path).expect("the build's directory can be written");
        Self(path)
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for RunDirectory {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // Leftover files do no harm.
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

/// The directory `target`, found from the path of this test: target/PROFILE/deps/TEST.
fn binary_target_directory() -> PathBuf {
    let test = std::env::current_exe().expect("a test has a path");
    test.ancestors().nth(3).expect("target/PROFILE/deps/TEST").to_owned()
}
