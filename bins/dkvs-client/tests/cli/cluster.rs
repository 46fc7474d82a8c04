//! A small cluster, and the client binary run on it.

use std::ffi::OsStr;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use dkvs::{Bytes, Ring, ServerList, ServerName};
use dkvs_cluster::{Hosted, ServerConfig};
use dkvs_core::ring::servers::ServerEntry;
use dkvs_net::{Bound, Port};
use dkvs_storage::{MemoryStore, Start};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Time limit for a run of the client, far more than it needs.
const PATIENCE: &str = "30s";

/// A cluster, some of whose servers may be silent, and a directory with its `servers.txt`.
pub(crate) struct Cluster {
    pub(crate) ring: Arc<Ring>,
    /// The first `up` servers answer.
    pub(crate) names: Vec<ServerName>,
    pub(crate) directory: TempDir,
    /// Lead of the servers' wall clocks, in milliseconds.
    ahead_ms: Arc<AtomicU64>,
    servers: Vec<Hosted<Port, MemoryStore>>,
    /// The ports of silent servers. They stay bound, so that no other process answers on them.
    _silent: Vec<Bound>,
    _runtime: Runtime,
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
    pub(crate) fn start_with(count: usize, up: usize, initial: Vec<(Bytes, Bytes)>) -> Self {
        Self::start_configured(count, up, initial, |_| {})
    }

    /// The same, with changes to the servers' configurations.
    pub(crate) fn start_configured(
        count: usize,
        up: usize,
        initial: Vec<(Bytes, Bytes)>,
        configure: fn(&mut ServerConfig),
    ) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let any = "127.0.0.1:0".parse().expect("an address");
        let mut ports: Vec<_> = (0..count).map(|_| Bound::new(any).expect("a port")).collect();
        // Indices follow the order of names, so sort the ports.
        ports.sort_by_key(|port| port.local_addr().port());
        let addresses: Vec<_> = ports.iter().map(Bound::local_addr).collect();
        let names: Vec<_> =
            addresses.iter().map(|address| address.to_string().parse().expect("a name")).collect();
        let entry = |name: &ServerName| ServerEntry::new(name.clone(), 4);
        let list = ServerList::new(names.iter().map(entry).collect()).expect("a list");
        let directory = TempDir::new().expect("a directory");
        std::fs::write(directory.path().join("servers.txt"), list.to_string()).expect("a file");
        let ring = Arc::new(Ring::new(list));
        let silent = ports.split_off(up);
        let ahead_ms = Arc::new(AtomicU64::new(0));
        let servers = runtime.block_on(async {
            let mut servers = Vec::new();
            for (me, port) in ring.servers().indices().zip(ports) {
                let seed = u64::from(port.local_addr().port());
                let ahead_ms = ahead_ms.clone();
                let clock = Arc::new(move || now_ms() + ahead_ms.load(Ordering::Relaxed));
                let config = ServerConfig::new(ring.clone(), me, addresses.clone(), clock, seed);
                let mut config = config.expect("a configuration");
                configure(&mut config);
                let (open, store) = (|| port.open(), MemoryStore::new());
                let server = Hosted::start(open, store, Start::New, initial.clone(), config).await;
                servers.push(server.expect("a server"));
            }
            servers
        });
        Self { ring, names, directory, ahead_ms, servers, _silent: silent, _runtime: runtime }
    }

    /// Moves the servers' wall clocks forward.
    pub(crate) fn advance_clocks(&self, ms: u64) {
        self.ahead_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Stops the last server that runs.
    pub(crate) fn stop_last(&mut self) {
        drop(self.servers.pop().expect("a server that runs"));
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

    /// Writes a file next to `servers.txt`.
    pub(crate) fn file(&self, name: &str, content: &[u8]) {
        std::fs::write(self.directory.path().join(name), content).expect("a file");
    }

    /// A key whose first owner is the server with this name.
    pub(crate) fn key_of(&self, name: &ServerName) -> String {
        let first = |key: &String| self.ring.owners_of_key(key.as_bytes(), 1)[0];
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| self.ring.servers()[first(key)].name == *name).expect("a key")
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock that is set");
    u64::try_from(now.as_millis()).expect("milliseconds fit")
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

/// Reports that this machine cannot run a test. This is a failure if `DKVS_REQUIRE_ALL` is set.
pub(crate) fn skip(test: &str, reason: &str) {
    assert!(std::env::var_os("DKVS_REQUIRE_ALL").is_none(), "{test} cannot run: {reason}");
    let _not_shown = writeln!(std::io::stderr(), "{test}: SKIPPED: {reason}");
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

    /// Checks for a usage error with this text, and an empty stdout.
    #[track_caller]
    pub(crate) fn is_usage_error(&self, part: &str) {
        assert_eq!((self.code, self.text()), (2, ""), "{self:?}");
        assert!(self.stderr.starts_with("error: "), "{self:?}");
        assert!(self.stderr.contains(part), "{part:?} is not in {self:?}");
        assert!(self.stderr.contains("For more information, try '--help'."), "{self:?}");
    }
}
