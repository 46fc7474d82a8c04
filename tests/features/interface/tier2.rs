//! Flags, settings, routes, Redis commands, metrics and JSON fields of a release never disappear by accident.
//!
//! The files in `tests/interface` record them, a line `SUBJECT: NAME NAME ...` for each subject. With `DKVS_RECORD=1`
//! these tests add new names to the files. They remove none.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::http;
use dkvs_tests::processes::binary;
use dkvs_tests::{PATIENCE, free_ports};
use serde_json::Value;

use crate::bundles::helpers::write_to_bundle;

/// Pairs of a subject and a name.
type Names = BTreeSet<(String, String)>;

fn path_of(file: &str) -> String {
    format!("{}/interface/{file}", env!("CARGO_MANIFEST_DIR"))
}

fn recorded(file: &str) -> Names {
    let text = fs::read_to_string(path_of(file)).unwrap();
    let lines = text.lines().map(|line| line.split_once(": ").unwrap());
    lines
        .flat_map(|(subject, names)| names.split(' ').map(move |name| (subject.into(), name.into())))
        .collect()
}

/// Fails if a recorded name is gone. Returns the names that are not recorded.
fn check_kept(file: &str, present: &Names) -> Names {
    let mut recorded = recorded(file);
    if std::env::var_os("DKVS_RECORD").is_some() {
        recorded.extend(present.clone());
        let mut lines = BTreeMap::<_, Vec<&str>>::new();
        recorded.iter().for_each(|(subject, name)| lines.entry(subject).or_default().push(name));
        let lines = lines.iter().map(|(subject, names)| format!("{subject}: {}\n", names.join(" ")));
        fs::write(path_of(file), lines.collect::<String>()).unwrap();
    }
    let gone = &recorded - present;
    assert!(
        gone.is_empty(),
        "restore these, or unrecord them and give the upgrade step in the changelog: {gone:?}"
    );
    present - &recorded
}

fn check_equal(file: &str, present: &Names) {
    let new = check_kept(file, present);
    assert!(new.is_empty(), "run this test with DKVS_RECORD=1 to record {new:?}");
}

/// Runs a command line, and returns its stdout and stderr.
fn run(directory: &Path, line: &str) -> (String, String) {
    let mut words = line.split(' ');
    let mut command = Command::new(binary(words.next().unwrap()));
    let output = command.args(words).current_dir(directory).env("COLUMNS", "1000").output().unwrap();
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Adds the flags, subcommands and aliases in the help of a command and of its subcommands.
fn add_flags(command: &str, names: &mut Names) {
    let mut is_command_list = false;
    let mut is_before_options = true;
    for line in run(Path::new("."), &format!("{command} --help")).0.lines() {
        let mut words = line.split([' ', ',', '[', ']']).filter(|word| !word.is_empty());
        let indent = line.len() - line.trim_start().len();
        let mut found = Vec::new();
        if indent == 0 {
            is_before_options &= !matches!(line, "Arguments:" | "Options:");
            is_command_list = is_before_options && line.ends_with(':');
        } else if is_command_list && indent == 2 {
            found.extend(words.next().filter(|name| *name != "help"));
            found.iter().for_each(|name| add_flags(&format!("{command} {name}"), names));
            found.extend(words.skip_while(|word| !matches!(*word, "alias:" | "aliases:")).skip(1));
        } else if indent <= 6 {
            found.extend(words.take_while(|word| word.starts_with('-') && word.len() > 1));
        }
        names.extend(found.into_iter().map(|name| (command.into(), name.into())));
    }
}

#[test]
fn flags_and_settings_stay() {
    let mut names = Names::new();
    add_flags("dkvs-server", &mut names);
    add_flags("dkvs-client", &mut names);
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("dkvs.toml"), "no_such_key = 1").unwrap();
    let (_, error) = run(directory.path(), "dkvs-server --config dkvs.toml");
    let settings = error.trim().split_once("known are ").unwrap().1.split(", ");
    names.extend(settings.map(|setting| ("settings".into(), setting.into())));
    check_equal("flags.txt", &names);
}

/// Three servers, and the HTTP and Redis addresses of the first.
fn start(directory: &Path) -> (Fleet, SocketAddr, SocketAddr) {
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 3, "");
    let ports = free_ports(2);
    let [web, redis] = [ports[0], ports[1]].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    fleet.configure(0, &format!("http = \"{web}\"\nredis = \"{redis}\""));
    fleet.start(&fleet.all());
    (fleet, web, redis)
}

/// Looks until all recorded names have shown up: some need the servers to have met, or to have noticed a failure.
fn collect(file: &str, names: &mut Names, mut look: impl FnMut(&mut Names)) {
    let deadline = Instant::now() + 2 * PATIENCE;
    look(names);
    while !recorded(file).is_subset(names) && Instant::now() < deadline {
        look(names);
    }
}

/// Adds the name and the labels of each sample, with the values that alerts can name.
fn add_metrics(text: &str, names: &mut Names) {
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let mut parts =
            line.rsplit_once(' ').unwrap().0.split(['{', ',', '}']).filter(|part| !part.is_empty());
        let subject = format!("metric {}", parts.next().unwrap());
        names.insert((subject.clone(), "()".into()));
        for (label, value) in parts.map(|part| part.split_once('=').unwrap()) {
            let varies = matches!(
                label,
                "server" | "peer" | "le" | "version" | "commit" | "ring" | "secret" | "source"
            );
            let name = if varies {
                label.into()
            } else {
                format!("{label}={}", value.trim_matches('"').replace(' ', "_"))
            };
            names.insert((subject.clone(), name));
        }
    }
}

#[test]
fn routes_commands_and_metrics_stay() {
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, web, redis) = start(directory.path());
    let mut names = Names::new();
    for (path, methods) in http(web, "GET /openapi.json", &[], b"").json()["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys().filter(|key| *key != "parameters") {
            names.insert((format!("route {path}"), method.clone()));
        }
    }
    let mut client = redis::Client::open(format!("redis://{redis}")).unwrap();
    let commands: Vec<String> = redis::cmd("COMMAND").arg("LIST").query(&mut client).unwrap();
    names.extend(commands.into_iter().map(|command| ("redis".into(), command)));
    collect("served.txt", &mut names, |names| {
        write_to_bundle(redis);
        add_metrics(&http(web, "GET /metrics", &[], b"").text(), names);
    });
    check_equal("served.txt", &names);
}

/// Adds the path of each field.
fn add_fields(subject: &str, path: &str, value: &Value, names: &mut Names) {
    if let Value::Array(items) = value {
        items.iter().for_each(|item| add_fields(subject, &format!("{path}[]"), item, names));
    }
    for (field, value) in value.as_object().into_iter().flatten() {
        let is_data = field.starts_with(|first: char| first.is_ascii_digit());
        let path = format!("{path}.{}", if is_data { "*" } else { field });
        add_fields(subject, &path, value, names);
        names.insert((subject.into(), path));
    }
}

const COMMANDS: &str = "put --json text value; put --json --ttl 1h bytes @bytes; delete --json gone; get --json text; \
    get --json bytes; get --json none; get --json twins; get --json -r 3 text; put --json -w 3 text value; \
    cat --json text text both; substr --json text 0 1 part; find --json text text; keys --json; keys --json --count; \
    export -; export --json all.jsonl; import --json twins.jsonl; dump-ring --json; ring --json; ring --json text; \
    register set --json --ttl 1h lock me; register get --json lock; register add --json n; register delete --json n; \
    register set --json --if-absent lock me; explain --db 101 --json lock; status --json; explain --json text; \
    explain --json bytes; cluster status --json; cluster copies 2 --dry-run --json; \
    cluster renumber --dry-run --json; bench --json --ops 20 --keys 5; \
    counter add --json hits; counter get --json hits; members add --json cart tea; members get --json cart; \
    hash add --json sold tea 1; hash get --json sold; item put --json room first hello; item range --json room; \
    keys --json --long; largest --json; largest --json --db 16";

const REQUESTS: &str = "/health /ready /v2/status /v2/ring /v2/ring?key=text /v2/explain/text /v2/explain/bytes \
    /v2/keys/none /v2/keys/text?r=3 /v2/explain/lock?db=101 \
    /v2/keys/twins /v2/registers/1 /v2/counters/hits /v2/sets/cart /v2/hashes/sold /v2/items/room";

const TWINS: &str = r#"{"key":"twins","siblings":[{"value":"a"},{"value_base64":"/w=="}]}"#;

#[test]
fn json_fields_stay() {
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, web, redis) = start(directory.path());
    fs::write(directory.path().join("bytes"), b"\xff").unwrap();
    fs::write(directory.path().join("twins.jsonl"), TWINS).unwrap();
    let look = |names: &mut Names, timeout: &str| {
        for command in COMMANDS.split("; ") {
            let (output, _) = run(directory.path(), &format!("dkvs-client --timeout {timeout} {command}"));
            let subject = format!("dkvs-client {}", command.split(" -").next().unwrap());
            let values = serde_json::Deserializer::from_str(&output).into_iter();
            values.for_each(|value| add_fields(&subject, "", &value.unwrap(), names));
        }
        for path in REQUESTS.split(' ') {
            let answer = http(web, &format!("GET {path}"), &[("accept", "application/json")], b"");
            if answer.header("content-type") == "application/json" {
                let subject = path.split(['/', '?']).take(3).collect::<Vec<_>>().join("/");
                add_fields(&subject, "", &answer.json(), names);
            }
        }
    };
    let mut names = Names::new();
    // Some fields tell of a server that is down, or of hints for it.
    collect("json.txt", &mut names, |names| {
        write_to_bundle(redis);
        look(names, "1s");
        look(names, "1s");
        fleet.kill(&[2]);
        look(names, "300ms");
        fleet.start(&[2]);
    });
    // Which other fields show up depends on the moment.
    check_kept("json.txt", &names);
}
