//! `dkvs-client lock` at a terminal. Each story also runs with `flock`, which shows that it is what Unix users expect.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dkvs_tests::PATIENCE;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::binary;
use dkvs_tests::tools::has_tool;

const LEASE: Duration = Duration::from_secs(3);

/// An interactive shell on a terminal of its own, and a way to lock.
struct Terminal {
    script: Child,
    directory: PathBuf,
    /// The words before a program that runs under the lock, and those that fail if it is held.
    lock: String,
    try_lock: String,
}

impl Terminal {
    /// Types keys. `LOCK` stands for the words that take the lock.
    fn press(&mut self, keys: &str) {
        let keys = keys.replace("LOCK", &self.lock);
        self.script.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    /// Waits for a file with a whole line, and returns its text.
    fn read(&self, name: &str) -> String {
        let start = Instant::now();
        loop {
            match fs::read_to_string(self.directory.join(name)) {
                Ok(text) if text.ends_with('\n') => return text,
                _ => assert!(start.elapsed() < PATIENCE, "no {name} with {}", self.lock),
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn is_free(&self) -> bool {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{} true", self.try_lock)]).current_dir(&self.directory);
        shell.output().unwrap().status.success()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The hangup ends the shell and its jobs.
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}

fn with_each_lock(story: impl Fn(&mut Terminal)) {
    if !["script", "flock", "bash", "setsid"].iter().all(|tool| has_tool(tool, &["--version"])) {
        return;
    }
    let servers = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), servers.path(), 1, "durability = \"memory\"");
    fleet.start(&[0]);
    let client = binary("dkvs-client");
    let dkvs =
        format!("'{}' --connect {} --timeout 30s lock --ttl {LEASE:?}", client.display(), fleet.address(0));
    for (lock, try_lock) in [
        ("flock job".into(), "flock --nonblock job".into()),
        (format!("{dkvs} job --"), format!("{dkvs} --no-wait job --")),
    ] {
        let directory = tempfile::tempdir().unwrap();
        // Whoever runs the tests in the background has them ignore Ctrl-C, and the shell would inherit that.
        let mut script = Command::new("env");
        script.args(["--default-signal", "script"]);
        script.args(["-qc", "bash --norc +o history -i", "/dev/null"]).current_dir(directory.path());
        let script = script.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        story(&mut Terminal { script, directory: directory.path().into(), lock, try_lock });
    }
}

#[test]
fn a_program_in_a_pipeline_reads_a_password_from_the_terminal() {
    with_each_lock(|terminal| {
        terminal
            .press("echo sql | LOCK sh -c 'echo >asks; read word </dev/tty; echo $word $(cat)' | cat >got\n");
        terminal.read("asks");
        terminal.press("secret\n");
        assert_eq!(terminal.read("got"), "secret sql\n");
    });
}

#[test]
fn a_suspended_job_keeps_its_lock_and_goes_on() {
    with_each_lock(|terminal| {
        let job = "echo | LOCK sh -c 'echo >runs; read word </dev/tty; echo $word >got'";
        // The shell goes on with its line when the job stops.
        terminal.press(&format!("{job}; echo >stopped\n"));
        terminal.read("runs");
        terminal.press("\x1a");
        terminal.read("stopped");
        let suspended = Instant::now();
        while suspended.elapsed() < 2 * LEASE {
            assert!(!terminal.is_free(), "{}", terminal.lock);
        }
        terminal.press("echo >resumes; fg; echo $? >status\n");
        terminal.read("resumes");
        terminal.press("again\n");
        assert_eq!([terminal.read("got"), terminal.read("status")], ["again\n", "0\n"]);
    });
}

#[test]
fn ctrl_c_ends_the_program_and_the_loop_around_it() {
    with_each_lock(|terminal| {
        terminal.press("bash -c \"for n in 1 2; do LOCK sh -c 'echo >>runs; exec sleep 600'; done\"\n");
        terminal.read("runs");
        terminal.press("\x03");
        terminal.press("echo $? >status\n");
        assert_eq!([terminal.read("status"), terminal.read("runs")], ["130\n", "\n"]);
    });
}

#[test]
fn a_background_process_keeps_the_lock_and_a_daemon_does_not() {
    with_each_lock(|terminal| {
        let waits = "until [ -e end ]; do sleep 0.1; done";
        // A daemon closes the descriptor with which flock holds its lock.
        terminal.press(&format!("LOCK sh -c \"setsid sh -c '{waits}' 3>&- &\"; echo >started\n"));
        terminal.read("started");
        terminal.press(&format!("LOCK sh -c '(echo >runs; {waits}; echo first >>log) &' &\n"));
        terminal.read("runs");
        assert!(!terminal.is_free());
        terminal.press("echo >end; LOCK sh -c 'echo second >>log'; echo >done\n");
        terminal.read("done");
        assert_eq!(terminal.read("log"), "first\nsecond\n");
    });
}

/// In such a namespace, the ids of the session and of the process group are 0.
#[test]
fn a_lock_works_where_the_leader_of_its_session_is_outside_the_container() {
    if !has_tool("unshare", &["--pid", "--fork", "--mount-proc", "true"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "durability = \"memory\"");
    fleet.start(&[0]);
    let mut contained = Command::new("unshare");
    contained.args(["--pid", "--fork", "--mount-proc"]).arg(binary("dkvs-client"));
    contained.args(["--connect", &fleet.address(0).to_string(), "--timeout", "30s", "lock", "job", "--"]);
    let ran = contained.args(["sh", "-c", "(sleep 0.5; echo last) &"]).output().unwrap();
    assert!(ran.status.success() && ran.stdout == b"last\n", "{ran:?}");
}
