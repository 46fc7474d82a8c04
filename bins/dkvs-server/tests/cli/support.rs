//! Runs the real binary in a directory of its own, and kills it when the test drops it.
//!
//! Nothing here sleeps. A start ends with the banner's last line or with the end of the process. A watchdog
//! kills a process that reaches neither.

#![allow(dead_code, reason = "each test file uses a part")]
use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Time limit of a process, longer than any test takes on a working machine.
const DEADLINE: Duration = Duration::from_secs(120);
/// Attempts to start a process. Another process may take a free port before this one binds it.
const PORT_TRIES: usize = 20;

/// A process that has printed its banner.
pub(crate) struct Process {
    child: Child,
    stdout: BufReader<ChildStdout>,
    stderr: mpsc::Receiver<String>,
    /// Ends the watchdog when dropped.
    _watched: mpsc::Sender<()>,
    /// The output up to the banner's last line.
    pub(crate) banner: String,
}

/// A process that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    /// Its exit status; `None` if a signal killed it.
    pub(crate) status: Option<i32>,
    /// The output after the banner, or all of it if there was no banner.
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Starts a server in `directory`. Returns `Err` if it ends without a banner.
pub(crate) fn start(directory: &Path, arguments: &[&str]) -> Result<Process, Ended> {
    start_with_log(directory, arguments, Stdio::piped())
}

/// The same, with its log in a file or pipe of the test.
pub(crate) fn start_with_log(directory: &Path, arguments: &[&str], log: Stdio) -> Result<Process, Ended> {
    launch(Command::new(env!("CARGO_BIN_EXE_dkvs-server")), directory, arguments, log)
}

/// Starts a server whose hard limit of open files is `files_max`.
pub(crate) fn up_with_files(directory: &Path, arguments: &[&str], files_max: usize) -> Process {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        &format!("ulimit -n {files_max} && exec \"$@\""),
        "sh",
        env!("CARGO_BIN_EXE_dkvs-server"),
    ]);
    launch(shell, directory, arguments, Stdio::piped())
        .unwrap_or_else(|ended| panic!("{arguments:?}: {ended:?}"))
}

fn launch(mut command: Command, directory: &Path, arguments: &[&str], log: Stdio) -> Result<Process, Ended> {
    let mut child = command
        .args(arguments)
        .current_dir(directory)
        .env_remove("RUST_LOG")
        .env_remove("CARGO")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log)
        .spawn()
        .unwrap();
    let watched = watch(child.id());
    let stdout = BufReader::new(child.stdout.take().unwrap());
    let (lines, stderr) = mpsc::channel();
    let errors = child.stderr.take().map(BufReader::new);
    thread::spawn(move || {
        let mut written = errors.into_iter().flat_map(BufRead::lines).map_while(Result::ok);
        written.try_for_each(|line| lines.send(line))
    });
    let mut process = Process { child, stdout, stderr, _watched: watched, banner: String::new() };
    while !process.banner.contains("\nCtrl-C stops ") {
        if process.stdout.read_line(&mut process.banner).unwrap() == 0 {
            let printed = std::mem::take(&mut process.banner);
            let ended = process.wait();
            return Err(Ended { stdout: printed, ..ended });
        }
    }
    Ok(process)
}

/// Starts a server. The test fails if it does not come up.
pub(crate) fn up(directory: &Path, arguments: &[&str]) -> Process {
    start(directory, arguments).unwrap_or_else(|ended| panic!("{arguments:?}: {ended:?}"))
}

/// Starts a server that must refuse to run. Returns its exit status and its message.
pub(crate) fn refused(directory: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    match start(directory, arguments) {
        Ok(process) => panic!("{arguments:?} should be refused, but: {}", process.banner),
        Err(ended) => {
            assert_eq!(ended.stdout, "", "nothing is printed of a start that failed");
            (ended.status, ended.stderr)
        }
    }
}

/// Starts a server on a free port, which `arguments` receives. Tries again if the port is taken.
pub(crate) fn up_on_free_port(directory: &Path, arguments: impl Fn(u16) -> Vec<String>) -> (Process, u16) {
    for _ in 0..PORT_TRIES {
        let port = free_port();
        let arguments = arguments(port);
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        match start(directory, &arguments) {
            Ok(process) => return (process, port),
            Err(ended) if ended.stderr.contains("is in use: stop the program") => {}
            Err(ended) => panic!("{arguments:?}: {ended:?}"),
        }
    }
    panic!("no free port after {PORT_TRIES} tries");
}

/// Finds a free port that no other call has returned. Another process may take it at any moment.
pub(crate) fn free_port() -> u16 {
    static GIVEN: std::sync::Mutex<Vec<u16>> = std::sync::Mutex::new(Vec::new());
    let mut given = GIVEN.lock().unwrap();
    let port = std::iter::repeat_with(|| occupied_port().1).find(|port| !given.contains(port)).unwrap();
    given.push(port);
    port
}

/// Whether this port of loopback is in use, in UDP or TCP.
pub(crate) fn is_occupied(port: &str) -> bool {
    let address = format!("127.0.0.1:{port}");
    UdpSocket::bind(&address).is_err() || TcpListener::bind(&address).is_err()
}

/// Occupies a port in UDP and TCP, as long as the sockets live.
pub(crate) fn occupied_port() -> ((UdpSocket, TcpListener), u16) {
    loop {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = udp.local_addr().unwrap();
        if let Ok(tcp) = TcpListener::bind(address) {
            return ((udp, tcp), address.port());
        }
    }
}

impl Process {
    /// The first port in the banner. For a local cluster this is the base port.
    pub(crate) fn base_port(&self) -> u16 {
        let (_, rest) = self.banner.split_once("  127.0.0.1:").unwrap();
        rest.split_whitespace().next().unwrap().parse().unwrap()
    }

    /// The number of its open files.
    #[cfg(target_os = "linux")]
    pub(crate) fn open_files(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.child.id())).unwrap().count()
    }

    /// Sends a signal: `TERM`, `INT`, `KILL`.
    pub(crate) fn signal(&self, signal: &str) {
        let sent = Command::new("kill").arg(format!("-{signal}")).arg(self.child.id().to_string()).status();
        assert!(sent.unwrap().success());
    }

    /// Sends a signal and waits for the end.
    pub(crate) fn end_with(self, signal: &str) -> Ended {
        self.signal(signal);
        self.wait()
    }

    /// Waits for a log line with `text`. Returns all new lines up to that one.
    pub(crate) fn wait_for_log(&self, text: &str) -> Vec<String> {
        let mut lines = Vec::new();
        while !lines.last().is_some_and(|line: &String| line.contains(text)) {
            lines.push(self.stderr.recv().expect("it must go on to log"));
        }
        lines
    }

    /// Waits for the end.
    pub(crate) fn wait(mut self) -> Ended {
        let mut stdout = String::new();
        self.stdout.read_to_string(&mut stdout).unwrap();
        let stderr = self.stderr.iter().map(|line| line + "\n").collect();
        Ended { status: self.child.wait().unwrap().code(), stdout, stderr }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Kills a process that lives too long. The watchdog ends when its sender is dropped.
fn watch(id: u32) -> mpsc::Sender<()> {
    let (sender, receiver) = mpsc::channel::<()>();
    let _: JoinHandle<()> = thread::spawn(move || {
        if receiver.recv_timeout(DEADLINE) == Err(mpsc::RecvTimeoutError::Timeout) {
            let _ = Command::new("kill").arg("-KILL").arg(id.to_string()).status();
        }
    });
    sender
}
