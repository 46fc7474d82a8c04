//! Starts the server binary in the ways that these tests need.

#![allow(dead_code, reason = "each tier uses only a part")]

use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};

pub(crate) use dkvs_tests::processes::{Ended, Process};

const SERVER: &str = env!("CARGO_BIN_EXE_dkvs-server");

/// Attempts to start a process. Another process may take a free port before this one binds it.
const PORT_TRIES: usize = 20;

/// Starts a server in `directory`. Returns `Err` if it ends without a banner.
pub(crate) fn start(directory: &Path, arguments: &[&str]) -> Result<Process, Ended> {
    start_with_log(directory, arguments, Stdio::piped())
}

/// The same, with its log in a file or pipe of the test.
pub(crate) fn start_with_log(directory: &Path, arguments: &[&str], log: Stdio) -> Result<Process, Ended> {
    Process::start(Command::new(SERVER).args(arguments).current_dir(directory), log)
}

/// The server's command with these arguments, separated by spaces.
pub(crate) fn command(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(SERVER);
    command.args(arguments.split_whitespace()).current_dir(directory);
    command
}

/// Runs a command to its end.
pub(crate) fn ran(command: &mut Command) -> Ended {
    Process::spawn(command, Stdio::piped()).wait()
}

/// Starts the command that `for_port` makes for a free port. Tries again if the port is taken.
pub(crate) fn command_up(for_port: impl Fn(u16) -> Command) -> (Process, u16) {
    for _ in 0..PORT_TRIES {
        let port = free_port();
        match Process::start(&mut for_port(port), Stdio::piped()) {
            Ok(process) => return (process, port),
            Err(ended) if ended.stderr.contains("is in use: stop the program") => {}
            Err(ended) => panic!("{:?}: {ended:?}", for_port(port)),
        }
    }
    panic!("no free port after {PORT_TRIES} tries");
}

/// Starts a server whose hard limit of open files is `files_max`.
#[cfg(target_os = "linux")]
pub(crate) fn up_with_files(directory: &Path, arguments: &[&str], files_max: usize) -> Process {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("ulimit -n {files_max} && exec \"$@\""), "sh", SERVER]).args(arguments);
    Process::start(shell.current_dir(directory), Stdio::piped()).unwrap()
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
    command_up(|port| {
        let mut server = command(directory, "");
        server.args(arguments(port));
        server
    })
}

/// Finds a free port that no other call has returned. Another process may take it at any moment.
pub(crate) fn free_port() -> u16 {
    dkvs_tests::free_ports(1)[0]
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
