//! Child processes: started on free ports, watched through `/proc`, and killed when dropped.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::signals;

/// `/proc/PID/stat` counts time in units of 1/100 second (`USER_HZ`) on all common platforms.
pub(crate) const CLOCK_TICK: Duration = Duration::from_millis(10);

/// How long a system may take to start, or a client to end after its phase.
pub(crate) const WAIT_TIME_MAX: Duration = Duration::from_secs(30);

/// The type of tmpfs in `statfs(2)`.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// Killed when dropped.
#[derive(Debug)]
pub(crate) struct Process(Child);

impl Process {
    /// Starts a program, and discards its stdout.
    pub(crate) fn start(command: &mut Command) -> Result<Self> {
        Self::spawn(command.stdout(Stdio::null()))
    }

    /// Whether a thread is in uninterruptible sleep, as during a sync.
    pub(crate) fn waits_for_disk(&self) -> bool {
        let threads =
            std::fs::read_dir(format!("/proc/{}/task", self.0.id())).into_iter().flatten().flatten();
        let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
        stats.any(|stat| fields(&stat).next() == Some("D"))
    }

    /// The highest resident set size since its start.
    pub(crate) fn peak_rss_mib(&self) -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id()))?;
        let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
        Ok(kib.context("no VmHWM")?.trim().parse::<f64>()? / 1_024.0)
    }

    fn spawn(command: &mut Command) -> Result<Self> {
        let started = command.stdin(Stdio::null()).spawn();
        Ok(Self(started.with_context(|| format!("cannot start {}", command.get_program().display()))?))
    }

    /// CPU time since its start, of all its threads and of the children that it has reaped. Redis rewrites its AOF
    /// in a child.
    fn cpu_time(&self) -> Result<Duration> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id()))?;
        // The others would carry on, and look faster without it.
        ensure!(fields(&stat).next() != Some("Z"), "a server has ended");
        ticks(&stat).map(|ticks| CLOCK_TICK * ticks).with_context(|| format!("not as expected: {stat}"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that it has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The CPU time of each process.
pub(crate) fn cpu_times(processes: &[Process]) -> Result<Vec<Duration>> {
    processes.iter().map(Process::cpu_time).collect()
}

/// Runs a client that should end after about `time`, and kills it if it hangs.
pub(crate) fn output(command: &mut Command, time: Duration) -> Result<Output> {
    let mut process = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let stdout = read_in_background(process.0.stdout.take().context("no stdout")?);
    let stderr = read_in_background(process.0.stderr.take().context("no stderr")?);
    let hangs = || format!("{} does not end", command.get_program().display());
    let stdout = stdout.recv_timeout(2 * time + WAIT_TIME_MAX).with_context(hangs)??;
    let stderr = stderr.recv_timeout(WAIT_TIME_MAX).with_context(hangs)??;
    signals::check()?;
    Ok(Output { status: process.0.wait()?, stdout, stderr })
}

/// Repeats `attempt` until it succeeds. Returns its last error after [`WAIT_TIME_MAX`].
pub(crate) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        signals::check()?;
        match attempt() {
            Err(_) if start.elapsed() < WAIT_TIME_MAX => std::thread::sleep(Duration::from_millis(50)),
            result => return result,
        }
    }
}

/// Free ports of the loopback interface, in UDP and TCP.
pub(crate) fn free_ports(count: usize) -> Result<Vec<SocketAddrV4>> {
    let hold = || {
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok()?;
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, tcp.local_addr().ok()?.port());
        Some((address, (UdpSocket::bind(address).ok()?, tcp)))
    };
    // Another process may have the UDP port with the number of a free TCP port.
    let held: Option<Vec<_>> = (0..count).map(|_| (0..100).find_map(|_| hold())).collect();
    Ok(held.context("no free port")?.into_iter().map(|(address, _)| address).collect())
}

/// A temporary directory on a disk.
pub(crate) fn data_directory() -> Result<TempDir> {
    let directory = TempDir::with_prefix("dkvs-peers-")?;
    ensure!(
        rustix::fs::statfs(directory.path())?.f_type != TMPFS_MAGIC,
        "{} is in memory, where a sync costs nothing. Set TMPDIR to a directory on a disk",
        std::env::temp_dir().display()
    );
    Ok(directory)
}

/// A program of DKVS. The directory defaults to `PROGRAMS`, and then to that of this program.
pub(crate) fn dkvs_program(directory: Option<&Path>, name: &str) -> Result<PathBuf> {
    let program = match (directory, std::env::var_os("PROGRAMS")) {
        (Some(directory), _) => directory.join(name),
        (None, Some(directory)) if !directory.is_empty() => Path::new(&directory).join(name),
        (None, _) => std::env::current_exe()?.with_file_name(name),
    };
    program.canonicalize().with_context(|| format!("there is no {}", program.display()))
}

fn read_in_background(mut pipe: impl Read + Send + 'static) -> mpsc::Receiver<std::io::Result<Vec<u8>>> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        sender.send(pipe.read_to_end(&mut bytes).map(|_| bytes))
    });
    receiver
}

/// The fields of a `stat` file from the state on. The name before it may contain spaces and parentheses.
fn fields(stat: &str) -> impl Iterator<Item = &str> {
    stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_ascii_whitespace()
}

/// The sum of `utime`, `stime`, `cutime` and `cstime`.
fn ticks(stat: &str) -> Option<u32> {
    let mut times = fields(stat).skip(11);
    (0..4).map(|_| times.next()?.parse::<u32>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_behind_any_name_and_includes_children() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 20 1 20 0 1 0 100 1000 10";
        assert_eq!(ticks(stat), Some(321));
        assert_eq!(ticks("7 (a"), None);
    }
}
