//! The commands in README.md and docs/ do what the pages say.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use dkvs_tests::processes::{Process, binary};
use dkvs_tests::{PATIENCE, free_ports};

const README: &str = include_str!("../../README.md");
/// Pages with commands between backquotes.
const PAGES: [&str; 8] = [
    README,
    include_str!("../../docs/backup.md"),
    include_str!("../../docs/cli.md"),
    include_str!("../../docs/consistency.md"),
    include_str!("../../docs/operations.md"),
    include_str!("../../docs/performance.md"),
    include_str!("../../docs/registers.md"),
    include_str!("../../docs/datacenters.md"),
];

/// The exit status of a program that does not understand its arguments.
const MISUSED: i32 = 2;

/// A terminal in a copy of the directory that the session in README.md uses.
struct Terminal {
    directory: tempfile::TempDir,
    variables: BTreeMap<String, String>,
    jobs: Vec<Option<Process>>,
}

impl Terminal {
    /// Ports that other tests may use are replaced by free ones.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ports = free_ports(3);
        let configs = Path::new("configs/three-servers");
        fs::create_dir_all(directory.path().join(configs)).unwrap();
        for name in ["server-1.toml", "server-2.toml", "server-3.toml", "servers.txt"] {
            let file = configs.join(name);
            let mut text = fs::read_to_string(Path::new("..").join(&file)).unwrap();
            for (server, port) in ports.iter().enumerate() {
                text = text.replace(&format!("400{}", server + 1), &port.to_string());
            }
            fs::write(directory.path().join(file), text).unwrap();
        }
        fs::write(directory.path().join("photo.jpg"), [0xff, 0xd8, 0xff]).unwrap();
        Self { directory, variables: BTreeMap::new(), jobs: Vec::new() }
    }

    fn client(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(binary("dkvs-client"));
        command.args(arguments).current_dir(&self.directory).envs(&self.variables).output().unwrap()
    }

    /// Runs a line of the session, until it prints what the page says. All of its commands can be repeated.
    fn run(&mut self, line: &str, expected: &str) {
        let words: Vec<&str> = line.split_whitespace().take_while(|word| *word != "#").collect();
        match words[..] {
            ["dkvs-server", ref arguments @ .., "&"] => {
                self.jobs.push(Some(Process::server(self.directory.path(), arguments)));
            }
            ["kill", "-9", job] => {
                let number: usize = job.trim_start_matches('%').parse().unwrap();
                self.jobs[number - 1].take().expect("a job that runs").kill();
            }
            ["export", variable] => {
                let (name, value) = variable.split_once('=').unwrap();
                self.variables.insert(name.into(), value.into());
            }
            ["dkvs-client", ref arguments @ ..] => {
                let start = Instant::now();
                loop {
                    let output = self.client(arguments);
                    if String::from_utf8_lossy(&output.stdout) == expected {
                        return;
                    }
                    assert!(start.elapsed() < PATIENCE, "{line}: {output:?}, not {expected:?}");
                    std::thread::sleep(Duration::from_millis(50));
                }
            }
            _ => panic!("this test does not know the command {line}"),
        }
    }
}

#[test]
fn the_session_in_the_readme_goes_as_it_says_and_every_command_of_the_pages_is_understood() {
    let mut terminal = Terminal::new();
    let session = README.split_once("```console\n").unwrap().1.split_once("```").unwrap().0;
    for command in session.split("$ ").skip(1) {
        let (line, output) = command.split_once('\n').unwrap();
        terminal.run(line, output.trim_start_matches('\n'));
    }

    // The session leaves a server down, and many commands would wait for it.
    terminal.run("dkvs-server --config configs/three-servers/server-2.toml &", "");
    // Other addresses in the pages become this one, where nobody answers.
    let nobody = free_ports(1)[0].to_string();
    let address = format!("127.0.0.1:{nobody}");
    let addresses = format!("{address},127.0.0.2:{nobody}");
    let redis = format!("redis://{address}");

    let is_command = |code: &&str| code.starts_with("dkvs-client ");
    let commands: Vec<&str> = PAGES.iter().flat_map(|page| page.split('`')).filter(is_command).collect();
    assert!(commands.len() > 30, "{commands:?}");
    for command in commands {
        let mut arguments: Vec<&str> =
            command.split_whitespace().skip(1).take_while(|word| *word != ">").collect();
        for argument in &mut arguments {
            *argument = match *argument {
                "IP" | "WITH-IP" | "HOST" => "127.0.0.1",
                "PORT" | "WITH-PORT" => &nobody,
                "HOST:PORT" => &address,
                "A:1234,B:1234" => &addresses,
                "redis://HOST:6379" => &redis,
                "COUNT" => "64",
                "N" => "3",
                "NAME" => "rack-1",
                "OP" => "put",
                "servers.txt" => "configs/three-servers/servers.txt",
                other => other,
            };
        }
        // The first needs a terminal, and the second shows its help.
        if arguments == ["top"] || arguments == ["cluster"] {
            continue;
        }
        if arguments == ["bench"] {
            // It would take ten seconds.
            arguments.extend(["--ops", "10", "--keys", "10"]);
        }
        if arguments.contains(&"--from") {
            // It would wait a dozen timeouts for that server.
            arguments.extend(["--timeout", "100ms"]);
        }
        let output = terminal.client(&arguments);
        assert_ne!(output.status.code(), Some(MISUSED), "{command}: {output:?}");
    }
}
