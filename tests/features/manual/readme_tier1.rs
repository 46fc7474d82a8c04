//! The commands in README.md and docs/ do what the pages say, and their links lead somewhere.
//!
//! tests/features/manual/follow types whole pages into a real shell.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use dkvs_tests::processes::{Process, binary};
use dkvs_tests::{PATIENCE, free_ports};

const README: &str = include_str!("../../../README.md");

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
        let ports = free_ports(9);
        let configs = Path::new("configs/three-servers");
        fs::create_dir_all(directory.path().join(configs)).unwrap();
        for name in ["server-1.toml", "server-2.toml", "server-3.toml", "servers.txt"] {
            let file = configs.join(name);
            let mut text = fs::read_to_string(Path::new("..").join(&file)).unwrap();
            for (old, new) in [4001, 4002, 4003, 6381, 6382, 6383, 8081, 8082, 8083].iter().zip(&ports) {
                text = text.replace(&format!(":{old}\""), &format!(":{new}\""));
                text = text.replace(&format!(" {old} "), &format!(" {new} "));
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
            ["dkvs-server", ref arguments @ .., _log, "&"] => {
                self.jobs.push(Some(Process::server(self.directory.path(), arguments)));
            }
            ["kill", "-9", job] => {
                let number: usize = job.trim_start_matches('%').parse().unwrap();
                self.jobs[number - 1].take().expect("a job that runs").kill();
            }
            ["kill", "$(jobs", "-p);", ..] => {}
            ["export", variable] => {
                let (name, value) = variable.split_once('=').unwrap();
                if name != "PATH" {
                    self.variables.insert(name.into(), value.into());
                }
            }
            ["dkvs-client", ref arguments @ .., ">/dev/null"] => {
                assert!(self.client(arguments).status.success());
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
    let session = README.split_once("## Kill some servers").unwrap().1.split("```").nth(1).unwrap();
    for command in session.split("$ ").skip(1) {
        let (line, output) = command.split_once('\n').unwrap();
        terminal.run(line, output.trim_start_matches('\n'));
    }

    // The session leaves a server down, and many commands would wait for it.
    terminal.run("dkvs-server --config configs/three-servers/server-2.toml &>2.log &", "");
    // Other addresses in the pages become this one, where nobody answers.
    let nobody = free_ports(1)[0].to_string();
    let address = format!("127.0.0.1:{nobody}");
    let addresses = format!("{address},127.0.0.2:{nobody}");
    let redis = format!("redis://{address}");

    let is_command = |code: &&str| code.starts_with("dkvs-client ");
    let is_for_users = |path: &PathBuf| path.ends_with("../README.md") || path.starts_with("../docs");
    let pages = Vec::from_iter(pages().into_iter().filter(is_for_users).map(|path| prose(&path)));
    let commands: BTreeSet<&str> = pages.iter().flat_map(|page| page.split('`')).filter(is_command).collect();
    assert!(commands.len() > 30, "{commands:?}");
    for command in commands {
        let command = command.replace("redis://HOST:6379", &redis);
        let mut arguments: Vec<&str> =
            command.split_whitespace().skip(1).take_while(|word| *word != ">").collect();
        for argument in &mut arguments {
            *argument = match *argument {
                "IP" | "WITH-IP" | "HOST" => "127.0.0.1",
                "PORT" | "WITH-PORT" => &nobody,
                "HOST:PORT" => &address,
                "A:1234,B:1234" => &addresses,
                "COUNT" => "64",
                "N" => "3",
                "NAME" => "rack-1",
                "OP" => "put",
                "FILE" => "file.gz",
                "servers.txt" => "configs/three-servers/servers.txt",
                other => other,
            };
        }
        // The first needs a terminal, and the others only name an operation.
        if ["top", "cluster", "get", "put", "lock", "--json"].iter().any(|name| arguments == [*name]) {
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
        if arguments.contains(&"--wait") || arguments[0] == "watch" {
            // They would not end.
            arguments.push("--help");
        }
        let output = terminal.client(&arguments);
        assert_ne!(output.status.code(), Some(MISUSED), "{command}: {output:?}");
    }
}

/// All Markdown files of the repository.
fn pages() -> Vec<PathBuf> {
    let mut pages = Vec::new();
    let mut directories = vec![PathBuf::from("..")];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() && !name.starts_with('.') && !["target", "node_modules"].contains(&&*name) {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                pages.push(path);
            }
        }
    }
    pages
}

/// A page without its blocks of code.
fn prose(path: &Path) -> String {
    fs::read_to_string(path).unwrap().split("```").step_by(2).collect()
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let kept =
            heading.trim().chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    };
    page.lines()
        .filter(|line| line.starts_with('#'))
        .map(|line| anchor(line.trim_start_matches('#')))
        .collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut links = 0;
    let mut broken = Vec::new();
    for page in pages() {
        let text = prose(&page);
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.starts_with("https://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            if target.is_empty()
                || !file.exists()
                || !anchor.is_empty() && !anchors(&prose(&file)).iter().any(|known| known == anchor)
            {
                broken.push(format!("{}: {target}", page.display()));
            }
            links += 1;
        }
    }
    assert!(broken.is_empty() && links > 300, "{links} links: {broken:#?}");
}
