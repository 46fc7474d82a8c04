//! The client on a terminal: the prompt, and the live view. `script`, from util-linux, makes the terminal.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::helpers::cluster::Cluster;

const DEADLINE: Duration = Duration::from_secs(60);

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";

/// The client on a terminal of 24 lines and 100 columns.
struct Terminal {
    script: Child,
    typed: ChildStdin,
    output: Receiver<Vec<u8>>,
    /// Everything shown since the last text that was waited for.
    shown: String,
}

impl Terminal {
    /// Starts the client. `None` if this machine has no `script`.
    fn start(cluster: &Cluster, arguments: &str) -> Option<Self> {
        if !dkvs_tests::tools::has_tool("script", &["--version"]) {
            return None;
        }
        let program = env!("CARGO_BIN_EXE_dkvs-client");
        let command = format!("stty rows 24 cols 100; exec '{program}' --timeout 30s {arguments}");
        let mut script = Command::new("script");
        script.current_dir(cluster.directory.path()).args(["-qefc", &command, "/dev/null"]);
        script
            .env("TERM", "xterm")
            .env("NO_COLOR", "1")
            .env("XDG_STATE_HOME", cluster.directory.path())
            .env("SHELL", "/bin/sh");
        script.env_remove("DKVS_CONNECT").env_remove("DKVS_SERVERS");
        let mut script =
            script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("script to start");
        let (typed, mut stdout) =
            (script.stdin.take().expect("stdin"), script.stdout.take().expect("stdout"));
        let (sender, output) = mpsc::channel();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(len @ 1..) = stdout.read(&mut bytes) {
                if sender.send(bytes[..len].to_vec()).is_err() {
                    return;
                }
            }
        });
        Some(Self { script, typed, output, shown: String::new() })
    }

    fn types(&mut self, text: &str) {
        self.typed
            .write_all(text.as_bytes())
            .and_then(|()| self.typed.flush())
            .expect("the terminal to take input");
    }

    /// Waits until the terminal shows this text, and returns all that came before it.
    #[track_caller]
    fn until(&mut self, text: &str) -> String {
        let deadline = Instant::now() + DEADLINE;
        loop {
            if let Some(at) = self.shown.find(text) {
                let rest = self.shown.split_off(at + text.len());
                return std::mem::replace(&mut self.shown, rest);
            }
            match self.output.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(bytes) => self.shown.push_str(&String::from_utf8_lossy(&bytes)),
                Err(error @ (RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected)) => {
                    panic!("{text:?} does not appear ({error}): {:?}", self.shown)
                }
            }
        }
    }

    /// Waits for the end of the client, and returns its exit status.
    fn ends(mut self) -> Option<i32> {
        let ended = self.script.wait().expect("the client to end");
        ended.code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _has_ended = self.script.kill();
        let _has_ended = self.script.wait();
    }
}

#[test]
fn the_prompt_runs_operations_until_ctrl_d() {
    let cluster = Cluster::start();
    let Some(mut terminal) = Terminal::start(&cluster, "") else { return };
    assert!(terminal.until("dkvs> ").contains("3 servers: "));
    for (line, answer) in [
        ("put 'my key' \"a \\\"b\\\"\"", "OK\r\n"),
        ("get my\\ key", "OK a \"b\"\r\n"),
        ("dkvs-client find --json 'my key' 'my key'", "{\"ok\":true,\"index\":0}\r\n"),
        ("GET 'my key'", "OK a \"b\"\r\n"),
        ("-n 3 Get 'MY KEY'", "not found\r\n"),
        ("get nothing", "not found\r\n"),
        ("nonsense", "error: unrecognized subcommand 'nonsense'"),
        ("get 'open", "a quotation mark is not closed: '\r\n"),
        ("keys", "my key\r\n"),
        ("register get 'my key'", "is a quorum key. Read it with:\r\n  dkvs-client get 'my key'\r\n"),
        ("register add --db 3 visits", "OK 1\r\n"),
        ("get visits", "  dkvs-client register get --db 3 visits\r\n"),
        ("register get visits", "  dkvs-client register get --db 3 visits\r\n"),
        ("delete visits", "was not deleted:\r\n\"visits\" is a "),
    ] {
        terminal.types(&format!("{line}\r"));
        terminal.until(answer);
        terminal.until("dkvs> ");
    }
    terminal.types(&format!("half a line{CTRL_C}"));
    terminal.until("dkvs> ");
    terminal.types(CTRL_D);
    assert_eq!(terminal.ends(), Some(0));
    cluster.run_args(["get", "my key"]).is(0, "OK a \"b\"\n", "");
    let history =
        std::fs::read_to_string(cluster.directory.path().join("dkvs/history")).expect("the history");
    assert!(history.contains("\nget my\\ key\n") || history.contains("get my\\\\ key"), "{history:?}");
}

#[test]
fn the_prompt_completes_operations_options_keys_and_files() {
    let cluster = Cluster::start();
    cluster.run_args(["put", "long name", "green"]).is(0, "OK\n", "");
    // With these two among the candidates, Tab would complete nothing.
    cluster.run_args(["put", "long\x1b[2J", "red"]).is(0, "OK\n", "");
    cluster.file("val\x1b[2J", b"");
    assert_eq!(cluster.run("register set --db 2 other-lock mine").code, 0);
    assert_eq!(cluster.run("register set other-counter seven").code, 0);
    cluster.file("value.txt", b"from a file");
    let Some(mut terminal) = Terminal::start(&cluster, "--raw") else { return };
    for (typed, answer) in [
        ("subs\tlong\t1 3 part\r", ""),
        ("ge\tpa\t\r", "ree"),
        ("put other @val\t\r", ""),
        ("get --sib\t--jso\toth\t\r", "--raw and --json cannot be used together"),
        ("get ot\t\r", "from a file"),
        ("reg\tg\tot\t\r", "seven"),
        ("REGISTER --db 2 GET ot\t\r", "mine"),
    ] {
        terminal.until("dkvs> ");
        terminal.types(typed);
        terminal.until("\n");
        terminal.until(answer);
    }
    terminal.until("dkvs> ");
    terminal.types("quit\r");
    assert_eq!(terminal.ends(), Some(0));
}

#[test]
fn a_person_who_finds_nothing_learns_where_to_look() {
    let cluster = Cluster::start();
    cluster.run_all(&["item put room 1 hello", "register add --db 3 visits"]);
    cluster.redis(&["SELECT 16", "RPUSH jobs a"]);
    let Some(mut terminal) = Terminal::start(&cluster, "") else { return };
    for (line, answer) in [
        ("keys", "keys --partitions\r\n  dkvs-client keys --db 16\r\n  dkvs-client keys --db 103\r\n"),
        ("keys --db 103", "the cluster also has other kinds or databases"),
        ("keys --partitions --long", "TTL  KEY\r\nitems "),
        ("get jobs", "redis-cli -n 16 LRANGE jobs 0 99\r\n"),
        ("item get room 2", "dkvs-client item range room\r\n"),
        ("item range visits", "is a register in database 103 (namespace 3)"),
        ("counter get visits", "is a register in database 103 (namespace 3)"),
        ("members get jobs", "is a list in the bundle of database 16"),
        ("hash get room", "is a partition key"),
        ("help", "Most common"),
    ] {
        terminal.until("dkvs> ");
        terminal.types(&format!("{line}\r"));
        terminal.until(answer);
    }
    let client = env!("CARGO_BIN_EXE_dkvs-client");
    let under_lock = format!("lock nightly -- '{client}' --timeout 30s register get nightly");
    let Some(mut terminal) = Terminal::start(&cluster, &under_lock) else { return };
    terminal.until("this is a lock");
    assert_eq!(terminal.ends(), Some(0));
}

#[test]
fn a_restore_asks_before_it_changes_a_key() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    cluster.run_all(&["put color green", "backup all.gz", "put color red"]);
    for (typed, code, value) in [("\r", 4, "OK red\n"), (CTRL_C, 130, "OK red\n"), ("yes\r", 0, "OK green\n")]
    {
        let Some(mut terminal) = Terminal::start(&cluster, "restore all.gz") else { return };
        assert!(terminal.until("Type yes to restore: ").contains("replace  1  key   \"color\""));
        terminal.types(typed);
        assert_eq!(terminal.ends(), Some(code));
        cluster.run("get color").is(0, value, "");
    }
    let Some(mut terminal) = Terminal::start(&cluster, "backup -") else { return };
    terminal.until("a backup is binary");
}

#[test]
fn the_live_view_shows_a_server_that_stops_and_goes_on() {
    let mut cluster = Cluster::start_with(3, 3, vec![("k".into(), "v".into())]);
    let Some(mut terminal) = Terminal::start(&cluster, "top") else { return };
    terminal.until("3 of 3 servers up");
    terminal.until("q end    sort by: ");
    cluster.stop_last();
    terminal.until("2 of 3 servers up");
    let name = cluster.names[2].to_string();
    terminal.until(&format!("{name} does not answer"));
    terminal.types("k");
    terminal.until(&format!("{name}  down"));
    terminal.types("q");
    assert_eq!(terminal.ends(), Some(0));
}

#[test]
fn control_characters_are_escaped_on_a_terminal_and_nowhere_else() {
    if !dkvs_tests::tools::has_tool("script", &["--version"]) {
        return;
    }
    let cluster = Cluster::start();
    let value = "gr\u{fc}n \\ \x1b[31m\tred\nline\r\x07";
    cluster.run_args(["put", "k", value]).is(0, "OK\n", "");
    cluster.run("get k").is(0, &format!("OK {value}\n"), "");
    let on_terminal = |operation: &str| {
        let client = env!("CARGO_BIN_EXE_dkvs-client");
        let command = format!("'{client}' --servers servers.txt --timeout 30s {operation}");
        let mut script = Command::new("script");
        script.current_dir(cluster.directory.path()).stdin(Stdio::null());
        let shown = script.args(["-qec", &command, "/dev/null"]).output().expect("script can be started");
        String::from_utf8(shown.stdout).expect("text")
    };
    // The terminal turns each line feed into two characters.
    assert_eq!(on_terminal("get k"), "OK gr\u{fc}n \\ \\x1b[31m\tred\r\nline\\x0d\\x07\r\n");
    assert_eq!(on_terminal("get --raw k"), value.replace('\n', "\r\n"), "asked for as it is");
}
