//! A small cluster, and the client binary run on it.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::ffi::OsStr;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use dkvs::{Bytes, Ring, ServerName};
use dkvs_cluster::ServerConfig;
use dkvs_tests::Plan;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

/// Time limit for a run of the client, far more than it needs.
pub(crate) const PATIENCE: &str = "30s";

/// A cluster, some of whose servers may be silent, and a directory with its `servers.txt`.
pub(crate) struct Cluster {
    /// The ring of `servers.txt`.
    pub(crate) ring: Arc<Ring>,
    /// The first `up` servers answer.
    pub(crate) names: Vec<ServerName>,
    pub(crate) directory: TempDir,
    servers: dkvs_tests::Cluster,
}

/// The result of a run of the client.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) stdout: Vec<u8>,
    pub(crate) stderr: String,
}

impl Cluster {
    /// Three servers.
    pub(crate) fn start() -> Self {
        Self::start_with(3, 3, Vec::new())
    }

    /// Starts `count` servers with some pairs, of which `up` answer.
    pub(crate) fn start_with(count: u16, up: u16, initial: Vec<(Bytes, Bytes)>) -> Self {
        Self::start_configured(count, up, initial, |_| {})
    }

    /// The same, with changes to the servers' configurations.
    pub(crate) fn start_configured(
        count: u16,
        up: u16,
        initial: Vec<(Bytes, Bytes)>,
        configure: fn(&mut ServerConfig),
    ) -> Self {
        Self::start_by(Plan { initial, silent: (count - up).into(), configure, ..Plan::from(count) })
    }

    pub(crate) fn start_by(mut plan: Plan) -> Self {
        plan.servers.iter_mut().for_each(|entry| entry.nodes = 4);
        let servers = runtime().block_on(dkvs_tests::Cluster::start(plan));
        let (ring, directory) =
            (Arc::new(Ring::new(servers.ring().servers().clone())), TempDir::new().expect("a directory"));
        std::fs::write(directory.path().join("servers.txt"), ring.servers().to_string()).expect("a file");
        let names = ring.servers().iter().map(|entry| entry.name.clone()).collect();
        Self { ring, names, directory, servers }
    }

    /// Moves the servers' wall clocks forward.
    pub(crate) fn advance_clocks(&self, ms: i64) {
        self.servers.advance_clocks(ms);
    }

    /// Lets no further write to any disk end.
    pub(crate) fn hang_disks(&self) {
        self.servers.servers().into_iter().for_each(|server| self.servers.hang_disk_after(server, 0));
    }

    /// Kills the last server.
    pub(crate) fn stop_last(&mut self) {
        self.stop(self.names.len() - 1);
    }

    /// Kills the server at this place in `names`.
    pub(crate) fn stop(&mut self, place: usize) {
        self.servers.kill(self.servers.servers()[place]);
    }

    /// Starts a killed server with its data.
    pub(crate) fn restart(&mut self, place: usize) {
        let server = self.servers.servers()[place];
        runtime().block_on(self.servers.restart(server));
    }

    /// Starts a killed server on an empty disk.
    pub(crate) fn restart_wiped(&mut self, place: usize) {
        let server = self.servers.servers()[place];
        runtime().block_on(self.servers.restart_wiped(server));
    }

    /// Flips bits in all copies of a key.
    pub(crate) fn corrupt(&mut self, key: &str) {
        for server in self.servers.servers() {
            runtime().block_on(self.servers.damage_stopped(server, key));
        }
    }

    /// Runs the client with these arguments, separated by spaces.
    pub(crate) fn run(&self, arguments: &str) -> Ran {
        self.run_args(arguments.split_ascii_whitespace())
    }

    pub(crate) fn run_args<A: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = A>) -> Ran {
        let mut client = client(self.directory.path());
        ran(client.args(["--timeout", PATIENCE]).args(arguments))
    }

    /// Runs the client with this stdin.
    pub(crate) fn run_with_stdin(&self, arguments: &str, stdin: &[u8]) -> Ran {
        let mut client = client(self.directory.path());
        client.args(["--timeout", PATIENCE]).args(arguments.split_ascii_whitespace());
        client.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = client.spawn().expect("the client to start");
        child.stdin.take().expect("its stdin").write_all(stdin).expect("the client to read its stdin");
        Ran::of(child.wait_with_output().expect("the client to end"))
    }

    /// Sends Redis commands that must succeed.
    pub(crate) fn redis(&self, commands: &[&str]) {
        runtime().block_on(async {
            let front_end = dkvs_tests::redis::RedisFrontEnd::open(&self.servers).await;
            let mut client = front_end.connect_as_user().await;
            for command in commands {
                assert!(matches!(&*client.ask(command).await, "OK" | "1"), "{command}");
            }
        });
    }

    /// Like [`check_redis`](Self::check_redis), through the front end of the first server.
    pub(crate) fn check_redis_of_first_server(&self, table: &[(&str, &str)]) {
        runtime().block_on(async {
            let first = self.ring.servers().indices().next().expect("a server");
            let front_end =
                dkvs_tests::redis::RedisFrontEnd::of(&self.servers, first, dkvs_tests::PATIENCE).await;
            front_end.connect_as_user().await.check(table).await;
        });
    }

    /// Sends Redis commands, and checks their replies.
    pub(crate) fn check_redis(&self, table: &[(&str, &str)]) {
        runtime().block_on(async {
            let front_end = dkvs_tests::redis::RedisFrontEnd::open(&self.servers).await;
            front_end.connect_as_user().await.check(table).await;
        });
    }

    /// Writes a file next to `servers.txt`.
    pub(crate) fn file(&self, name: &str, content: &[u8]) {
        std::fs::write(self.directory.path().join(name), content).expect("a file");
    }

    /// Reads a file next to `servers.txt`.
    pub(crate) fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.directory.path().join(name)).expect("the file")
    }

    /// Runs commands that must succeed.
    #[track_caller]
    pub(crate) fn run_all(&self, commands: &[&str]) {
        for command in commands {
            let ran = self.run(command);
            assert_eq!(ran.code, 0, "{command}: {ran:?}");
        }
    }

    /// A key whose first owner is the server with this name.
    pub(crate) fn key_of(&self, name: &ServerName) -> String {
        let first = |key: &String| self.ring.owners_of_key(key.as_bytes(), 1)[0];
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| self.ring.servers()[first(key)].name == *name).expect("a key")
    }
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// The client binary, in this directory and with an empty environment.
pub(crate) fn client(directory: &Path) -> Command {
    let mut client = Command::new(env!("CARGO_BIN_EXE_dkvs-client"));
    client.current_dir(directory).stdin(Stdio::null());
    for variable in ["DKVS_SERVERS", "DKVS_CONNECT", "RUST_LOG"] {
        client.env_remove(variable);
    }
    client
}

pub(crate) fn ran(client: &mut Command) -> Ran {
    Ran::of(client.output().expect("the client to start"))
}

impl Ran {
    pub(crate) fn of(output: std::process::Output) -> Self {
        let stderr = String::from_utf8(output.stderr).expect("text on stderr");
        Self { code: output.status.code().expect("an exit status"), stdout: output.stdout, stderr }
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("text on stdout")
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Compares exit status, stdout and stderr.
    #[track_caller]
    pub(crate) fn is(&self, code: i32, stdout: &str, stderr: &str) {
        let stdout_shown = String::from_utf8_lossy(&self.stdout);
        assert_eq!((self.code, &*stdout_shown, &*self.stderr), (code, stdout, stderr));
    }

    /// Checks the exit status, and a part of stderr.
    #[track_caller]
    pub(crate) fn says(&self, code: i32, part: &str) {
        assert!(self.code == code && self.stderr.contains(part), "not {code} with {part:?}: {self:?}");
    }

    /// Checks for a usage error with this text, and an empty stdout.
    #[track_caller]
    pub(crate) fn is_usage_error(&self, part: &str) {
        assert_eq!((self.code, self.text()), (2, ""), "{self:?}");
        assert!(self.stderr.starts_with("error: "), "{self:?}");
        assert!(self.stderr.contains(part), "{part:?} is not in {self:?}");
        assert!(self.stderr.contains("For more information, try '--help'."), "{self:?}");
    }
}
