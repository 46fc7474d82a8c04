//! Real programs, in processes of their own. Nothing here sleeps for a fixed time: each wait is for an event.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant, SystemTime};

/// Longer than any start or stop, even on a slow machine.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Time between two looks at a process.
pub(crate) const POLL: Duration = Duration::from_millis(2);

/// What `dkvs-server` and Redis print when they take requests.
const READY: [&str; 2] = ["\nCtrl-C stops ", "Ready to accept connections"];

/// The workspace's directory.
const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Cargo does not link the programs again after a change in a folder with one of these names.
const NOT_IN_PROGRAMS: [&str; 7] =
    ["tests", "benches", "examples", "proptest-regressions", "dkvs-sim", "dkvs-testkit", "dkvs-fake-disk"];

/// Returns the path of a binary of the workspace. Builds it if it is missing or older than a source. `cargo
/// test --workspace` has just built it, and another build would replace it by one with other features.
///
/// # Panics
/// When it cannot be built.
pub fn binary(name: &str) -> PathBuf {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    let directory = BUILT.get_or_init(|| {
        let directory = binary_directory();
        let workspace = Path::new(WORKSPACE);
        let oldest = ["dkvs-server", "dkvs-client"].map(|name| modified(&directory.join(name)));
        let newest = ["bins", "crates"].map(|sources| newest_source(&workspace.join(sources)));
        if oldest.into_iter().min().flatten() >= newest.into_iter().max().flatten() {
            return directory;
        }
        let mut build = Command::new(env!("CARGO"));
        build.args(["build", "--quiet", "--package", "dkvs-server", "--package", "dkvs-client"]);
        build.current_dir(workspace);
        build.args(["--profile", if directory.ends_with("release") { "release" } else { "test" }]);
        assert!(build.status().expect("cargo runs").success(), "the binaries do not build");
        directory
    });
    directory.join(name)
}

/// The directory with the binaries of this test's profile.
fn binary_directory() -> PathBuf {
    let test = std::env::current_exe().expect("a test has a path");
    test.ancestors().nth(2).expect("target/PROFILE/deps/TEST").to_owned()
}

/// The time of a file's last change. `None`, which sorts before all times, if there is no such file.
fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|file| file.modified()).ok()
}

fn newest_source(directory: &Path) -> Option<SystemTime> {
    let entries = fs::read_dir(directory).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    let newest = |path: PathBuf| if path.is_dir() { newest_source(&path) } else { modified(&path) };
    let is_in_programs = |path: &PathBuf| !NOT_IN_PROGRAMS.iter().any(|name| path.ends_with(name));
    entries.filter(is_in_programs).map(newest).max().flatten()
}

/// A server process, which is killed when dropped.
pub struct Process {
    child: Child,
    stdout: Receiver<String>,
    /// Empty unless the log is piped.
    stderr: Receiver<String>,
    /// The output up to the line that says that it is ready.
    pub banner: String,
}

/// A process that has ended.
#[derive(Debug)]
pub struct Ended {
    /// Its exit status; `None` if a signal killed it.
    pub status: Option<i32>,
    /// The output after the banner, or all of it if there was no banner.
    pub stdout: String,
    /// The log, if it was piped.
    pub stderr: String,
}

impl Process {
    /// Starts a command with its log going to `log`, and returns at once.
    pub fn spawn(command: &mut Command, log: impl Into<Stdio>) -> Self {
        command.env_remove("RUST_LOG").env_remove("CARGO");
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).spawn().expect("a program");
        let (stdout, stderr) = (lines(child.stdout.take()), lines(child.stderr.take()));
        Self { child, stdout, stderr, banner: String::new() }
    }

    /// Starts a command, and waits until it is ready.
    ///
    /// # Errors
    /// When it ends before that.
    pub fn start(command: &mut Command, log: impl Into<Stdio>) -> Result<Self, Ended> {
        let mut process = Self::spawn(command, log);
        if process.wait_ready() {
            return Ok(process);
        }
        let stdout = std::mem::take(&mut process.banner);
        Err(Ended { stdout, ..process.wait() })
    }

    /// Starts `dkvs-server` with these arguments in a directory, and waits until it is ready.
    pub fn server(directory: &Path, arguments: &[&str]) -> Self {
        let mut command = Command::new(binary("dkvs-server"));
        Self::start(command.args(arguments).current_dir(directory), Stdio::inherit())
            .expect("the server starts")
    }

    /// Starts a real Redis server, which keeps its data in memory, and waits until it is ready.
    pub fn redis(directory: &Path, port: u16, options: &[&str]) -> Self {
        let mut command = Command::new("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""]).args(options);
        Self::start(command.current_dir(directory), Stdio::inherit()).expect("Redis starts")
    }

    /// Waits until it takes requests. Returns false if it ends instead.
    pub fn wait_ready(&mut self) -> bool {
        while !READY.iter().any(|text| self.banner.contains(text)) {
            let Some(line) = next_line(&self.stdout) else { return false };
            self.banner += &line;
        }
        true
    }

    /// Waits for a log line with `text`. Returns all new lines up to that one.
    pub fn wait_for_log(&self, text: &str) -> Vec<String> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut lines = Vec::new();
        while !lines.last().is_some_and(|line: &String| line.contains(text)) {
            match self.stderr.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(line) => lines.push(line.trim_end().into()),
                Err(error) => {
                    panic!("no {text:?} in the log ({error}), which ends {:#?}", lines.rchunks(20).next())
                }
            }
        }
        lines
    }

    /// The first port in the banner. For a local cluster this is the base port.
    #[must_use]
    pub fn base_port(&self) -> u16 {
        let (_, rest) = self.banner.split_once("  127.0.0.1:").expect("an address");
        rest.split_whitespace().next().and_then(|port| port.parse().ok()).expect("a port")
    }

    /// The number of the process.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// A number from a file in `/proc/ID`, such as `VmHWM` from `status`. `None` if the process has ended.
    #[must_use]
    pub fn number(&self, file: &str, name: &str) -> Option<u64> {
        let text = fs::read_to_string(format!("/proc/{}/{file}", self.id())).ok()?;
        text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().nth(1)?.parse().ok())
    }

    /// The number of its open files.
    #[must_use]
    pub fn open_files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.id())).expect("Linux").count()
    }

    /// Sends a signal: `TERM`, `STOP`, `HUP`. Nothing happens if the process has ended.
    pub fn signal(&self, signal: &str) {
        let mut kill = Command::new("kill");
        kill.args([format!("-{signal}"), self.id().to_string()]).output().expect("there is a kill command");
    }

    /// Sends SIGKILL, and returns at once. Dropping the process waits for its end.
    pub fn begin_kill(&mut self) {
        // An error means that the process has ended already.
        let _ = self.child.kill();
    }

    /// Kills the process with SIGKILL.
    pub fn kill(self) {}

    /// The exit status, if it has ended.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child can be looked at")
    }

    /// Sends a signal and waits for the end.
    pub fn end_with(self, signal: &str) -> Ended {
        self.signal(signal);
        self.wait()
    }

    /// Waits for the end, and returns the exit status.
    pub fn wait_status(&mut self) -> ExitStatus {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            if let Some(status) = self.status() {
                return status;
            }
            assert!(Instant::now() < deadline, "the process does not end: {}", self.banner);
            std::thread::sleep(POLL);
        }
    }

    /// Waits for the end, and returns the rest of the output.
    pub fn wait(mut self) -> Ended {
        let status = self.wait_status().code();
        // A descendant that lives on keeps the pipes open. That fails the test, and must not hang it.
        let rest = |lines| std::iter::from_fn(|| next_line(lines)).collect();
        Ended { status, stdout: rest(&self.stdout), stderr: rest(&self.stderr) }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.begin_kill();
        let _ = self.child.wait();
    }
}

/// Reads a pipe on a thread, so that the process never blocks on it.
fn lines(pipe: Option<impl Read + Send + 'static>) -> Receiver<String> {
    let (sender, lines) = channel();
    let mut read = pipe.into_iter().flat_map(|pipe| BufReader::new(pipe).lines()).map_while(Result::ok);
    std::thread::spawn(move || read.try_for_each(|line| sender.send(line + "\n")));
    lines
}

/// `None` when the process has closed the pipe.
fn next_line(lines: &Receiver<String>) -> Option<String> {
    let line = lines.recv_timeout(WAIT_MAX);
    assert_ne!(line, Err(RecvTimeoutError::Timeout), "the process is silent");
    line.ok()
}
