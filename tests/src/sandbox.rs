//! Runs a test with its own processes and mounts, and with its own network if asked for.
//!
//! The test starts itself again under `unshare`, as the first process of a new process namespace. When that
//! process ends, the kernel kills all others in the namespace, and removes namespaces and mounts. The inner
//! process ends when its standard input closes, so it never outlives the outer test.
//!
//! On systems that allow user namespaces, this works without root.

use std::ffi::OsString;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// This environment variable tells the inner process its directory.
const INSIDE: &str = "DKVS_TEST_SANDBOX";

/// The inner process makes this file. A test binary also succeeds if no test has the given name.
const ENTERED: &str = "entered";

/// Time between two checks whether the inner process has ended.
const POLL: Duration = Duration::from_millis(50);

/// A test that runs in a sandbox.
#[derive(Clone, Copy, Debug)]
pub struct Sandbox {
    /// The test's full name, as `--exact` takes it.
    pub test: &'static str,
    /// Whether it gets a network of its own, without any interface.
    pub has_network: bool,
    /// Required programs, each with its Debian package.
    pub tools: &'static [(&'static str, &'static str)],
}

impl Sandbox {
    /// Returns the directory of the run if this process is the inner one. From then on, this process ends
    /// with the outer one.
    #[must_use]
    pub fn inside() -> Option<PathBuf> {
        let directory = PathBuf::from(std::env::var_os(INSIDE)?);
        std::fs::write(directory.join(ENTERED), "").expect("the directory of the run takes a file");
        std::thread::spawn(|| {
            // The outer process sends nothing. So this call returns when the outer process has ended.
            let _ = std::io::stdin().read(&mut [0]);
            std::process::exit(1);
        });
        Some(directory)
    }

    /// Returns the arguments with which `unshare` creates the namespaces.
    ///
    /// # Errors
    /// The reason why this user cannot create them on this machine.
    pub fn namespaces(&self) -> Result<Vec<&'static str>, String> {
        if let Some((tool, package)) = self.tools.iter().find(|(tool, _)| !is_installed(tool)) {
            return Err(format!("there is no {tool} (Debian package {package})"));
        }
        let network: &[_] = if self.has_network { &["--net"] } else { &[] };
        let mut refusals = Vec::new();
        for user in [&[][..], &["--user", "--map-root-user"][..]] {
            let arguments =
                [user, network, &["--mount", "--mount-proc", "--pid", "--fork", "--kill-child"]].concat();
            // The mount hides /tmp, which exists everywhere, and only inside the namespace.
            let mount = ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", "/tmp"];
            match Command::new("unshare").args(&arguments).args(mount).output() {
                Ok(output) if output.status.success() => return Ok(arguments),
                Ok(output) => refusals.push(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
                Err(error) => refusals.push(format!("unshare: {error}")),
            }
        }
        Err(format!("no namespaces for this user here: {}", refusals.join("; ")))
    }

    /// Runs the test again inside the sandbox, with these environment variables and this time limit.
    ///
    /// # Errors
    /// The reason why it could not be run to its end.
    pub fn run(
        &self,
        namespaces: &[&str],
        directory: &Path,
        variables: &[(&str, OsString)],
        time_max: Duration,
    ) -> Result<ExitStatus, String> {
        let test = std::env::current_exe().map_err(|error| error.to_string())?;
        let mut command = Command::new("unshare");
        command.args(namespaces).arg(test).args(["--exact", self.test, "--nocapture"]);
        command.envs(variables.iter().cloned()).env(INSIDE, directory).env("PATH", wide_path());
        let child = command.stdin(Stdio::piped()).spawn();
        let status = wait(child.map_err(|error| format!("cannot start unshare: {error}"))?, time_max)?;
        if status.success() && !directory.join(ENTERED).exists() {
            return Err(format!("no test is called {}", self.test));
        }
        Ok(status)
    }
}

fn wait(mut child: Child, time_max: Duration) -> Result<ExitStatus, String> {
    let deadline = Instant::now() + time_max;
    // Keep this open until the end, because the inner process ends when it closes.
    let _stdin = child.stdin.take();
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return Ok(status),
            Ok(None) if Instant::now() < deadline => std::thread::sleep(POLL),
            Ok(None) => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(format!("it was not over after {time_max:?}"));
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

fn is_installed(tool: &str) -> bool {
    std::env::split_paths(&wide_path()).any(|directory| directory.join(tool).is_file())
}

/// PATH with the directories of system tools, which an ordinary user's PATH lacks.
fn wide_path() -> OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let system = ["/usr/local/sbin", "/usr/sbin", "/sbin"].map(PathBuf::from);
    std::env::join_paths(std::env::split_paths(&path).chain(system)).unwrap_or(path)
}
