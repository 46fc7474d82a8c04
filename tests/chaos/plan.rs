//! The settings of a run, and its outcome.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, fs};

use dkvs_tests::processes::binary;
use dkvs_tests::sandbox::Sandbox;
use dkvs_tests::tools::say;

/// Default length of a run. It is long enough for many faults.
const SECONDS_DEFAULT: u64 = 20;
/// Extra time for a slow machine. After it, the test gives the run up.
const GRACE: Duration = Duration::from_secs(240);
/// This file marks the directory of a failed run, which is kept.
const FAILED: &str = "FAILED";
/// This file has the reason why a run could not create its network.
const NO_NETWORK: &str = "no-network";

const SEED: &str = "DKVS_CHAOS_SEED";
const SECONDS: &str = "DKVS_CHAOS_SECONDS";
const SERVER: &str = "DKVS_CHAOS_SERVER";

/// The outcome of a run.
pub(crate) enum Ended {
    /// All promises were kept.
    Passed,
    /// This machine cannot run the test, for this reason.
    Skipped(String),
    /// A promise was broken, or the test itself failed. The text says where to look.
    Failed(String),
}

/// The settings of the run in the sandbox.
pub(crate) struct Plan {
    /// The seed of the faults.
    pub(crate) seed: u64,
    /// Total length of the run.
    pub(crate) run: Duration,
    /// The server to test.
    pub(crate) server: PathBuf,
    /// The directory for all files of the run.
    pub(crate) directory: PathBuf,
}

/// A step of the set-up that did not work.
#[derive(Debug)]
pub(crate) struct NoSandbox(String);

impl fmt::Display for NoSandbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl NoSandbox {
    /// Reports the problem to the test outside the sandbox.
    pub(crate) fn report(&self, plan: &Plan) {
        let written = fs::write(plan.directory.join(NO_NETWORK), &self.0);
        written.expect("the run's directory can be written");
    }
}

impl Plan {
    /// The plan from the environment; `None` if no run is wanted.
    pub(crate) fn new(directory: impl FnOnce(u64) -> PathBuf) -> Option<Self> {
        let seconds = from_env(SECONDS).unwrap_or(SECONDS_DEFAULT);
        let seed = from_env(SEED).unwrap_or_else(rand::random);
        let server = std::env::var_os(SERVER).map(PathBuf::from);
        (seconds > 0).then(|| Self {
            seed,
            run: Duration::from_secs(seconds),
            server: server.unwrap_or_else(|| binary("dkvs-server")),
            directory: directory(seed),
        })
    }

    /// Runs the whole test inside the sandbox.
    pub(crate) fn run(sandbox: &Sandbox) -> Ended {
        let namespaces = match sandbox.namespaces() {
            Ok(namespaces) => namespaces,
            Err(reason) => return Ended::Skipped(reason),
        };
        let Some(plan) = Self::new(run_directory) else {
            return Ended::Skipped(format!("{SECONDS}=0"));
        };
        let (seed, seconds, directory) = (plan.seed, plan.run.as_secs(), plan.directory.display());
        say(format_args!("chaos: about {seconds} s, {SEED}={seed}, below {directory}"));
        let variables = [
            (SEED, seed.to_string().into()),
            (SECONDS, seconds.to_string().into()),
            (SERVER, plan.server.clone().into()),
        ];
        let ended = sandbox.run(&namespaces, &plan.directory, &variables, plan.run + GRACE);
        let ended = match ended {
            Ok(status) if status.success() => match fs::read_to_string(plan.directory.join(NO_NETWORK)) {
                Ok(reason) => Ended::Skipped(format!("no network of our own: {reason}")),
                Err(_) => Ended::Passed,
            },
            Ok(status) => Ended::Failed(format!("it ended with {status}")),
            Err(reason) => Ended::Failed(reason),
        };
        let Ended::Failed(reason) = ended else {
            if std::env::var_os("DKVS_CHAOS_KEEP").is_none() {
                // The next run removes leftover files.
                let _ = fs::remove_dir_all(&plan.directory);
            }
            return ended;
        };
        let _ = fs::write(plan.directory.join(FAILED), &reason);
        Ended::Failed(format!("{reason}; logs and history are in {directory}; {SEED}={seed}"))
    }
}

fn from_env<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}; it must be a whole number")))
}

/// Creates a new directory. Removes those of killed runs, and keeps those of failed runs.
fn run_directory(seed: u64) -> PathBuf {
    let all = Path::new(env!("CARGO_TARGET_TMPDIR")).join("chaos");
    for entry in fs::read_dir(&all).into_iter().flatten().filter_map(Result::ok) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let runs = name.rsplit_once('-').is_none_or(|(_, id)| Path::new("/proc").join(id).exists());
        if !runs && !entry.path().join(FAILED).exists() {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    let directory = all.join(format!("{seed}-{}", std::process::id()));
    fs::create_dir_all(&directory).expect("the build's directory can be written");
    directory
}

/// Runs a program to its end, with this text on its standard input.
pub(crate) fn command(program: &str, arguments: &[&str], input: &str) -> Result<(), NoSandbox> {
    let shown = format!("{program} {}", arguments.join(" "));
    let failed = |why: &dyn fmt::Display| NoSandbox(format!("`{shown}` failed: {why}"));
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| failed(&error))?;
    // If a program does not read its input, its standard error says why.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output().map_err(|error| failed(&error))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(&String::from_utf8_lossy(&output.stderr).trim()))
    }
}
