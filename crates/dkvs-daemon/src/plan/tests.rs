use std::os::unix::fs::PermissionsExt;

use clap::Parser;
use dkvs_core::ring::servers;

use super::*;
use crate::config::Config;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: PlanOptions,
}

fn plan(directory: &Path, arguments: &str) -> Result<String, String> {
    let words = ["plan", directory.to_str().unwrap()].into_iter().chain(arguments.split_whitespace());
    let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
    write(&line.options).map_err(|error| format!("{error:#}"))
}

fn text(directory: &Path, file: &str) -> String {
    fs::read_to_string(directory.join(file)).unwrap()
}

#[test]
fn each_machine_gets_private_files_with_its_own_name() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    plan(directory, "KV1.example.org=a 10.0.0.2=b fd00::3 --allow 10.1.0.0/16").unwrap();
    let ring = text(directory, "servers.txt");
    assert!(ring.ends_with("10.0.0.2 1234 64 b\nfd00::3 1234 64\nkv1.example.org 1234 64 a\n"), "{ring}");
    for (server, kind) in servers::parse(&ring, "servers.txt").unwrap().iter().zip(["IP", "IP", "DNS"]) {
        let host = server.name.host();
        let machine = directory.join(HOSTS).join(host.to_string());
        let config = Config::read(&machine.join("dkvs.toml")).unwrap();
        assert_eq!(config.advertise, Some(server.name.to_string()));
        assert_eq!(config.redis_announce, Some(server.name.to_string().replace(":1234", ":6379")));
        assert_eq!(config.listen.as_deref(), Some("[::]:1234"));
        assert_eq!(text(&machine, KEY_FILE), text(directory, KEY_FILE));
        assert!(text(&machine, "openssl.cnf").contains(&format!("= {kind}:{host}\n")));
        let rules = text(&machine, "firewall.nft");
        for source in ["ip saddr 10.1.0.0/16 ", "ip saddr 10.0.0.2 ", "ip6 saddr fd00::3 "] {
            assert!(rules.contains(source), "{rules}");
        }
        for file in fs::read_dir(&machine).unwrap() {
            assert_eq!(file.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
    }
}

#[test]
fn a_second_run_only_adds_files() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    plan(directory, "a b c").unwrap();
    let key = text(directory, KEY_FILE);
    let report = plan(directory, "a b c").unwrap();
    assert!(report.contains(": 0\n") && !report.contains("differ"), "{report}");

    fs::write(directory.join("hosts/a/dkvs.toml"), "edited").unwrap();
    let report = plan(directory, "a b c d").unwrap();
    assert!(report.contains("hosts/a/dkvs.toml") && !report.contains("hosts/b/dkvs.toml"), "{report}");
    assert_eq!(text(directory, "hosts/a/dkvs.toml"), "edited");
    assert_eq!([text(directory, KEY_FILE), text(directory, "hosts/d/cluster.key")], [&*key; 2]);

    fs::remove_file(directory.join(KEY_FILE)).unwrap();
    assert!(plan(directory, "e").unwrap_err().contains("a new key would not match"));
    assert!(!directory.join(KEY_FILE).exists());
}

#[test]
fn a_file_of_hosts_may_have_comments_and_names_its_wrong_line() {
    let directory = tempfile::tempdir().unwrap();
    let (file, directory) = (directory.path().join("hosts.txt"), directory.path().join("new/cluster"));
    let with = |content: &str| {
        fs::write(&file, content).unwrap();
        plan(&directory, &format!("--hosts-file {}", file.display()))
    };
    assert!(with("# none\n").unwrap_err().contains("lists no host"));
    assert!(with("a\n\nb rack\n").unwrap_err().contains("hosts.txt line 3: the host \"b rack\""));
    assert!(plan(&file, "a").unwrap_err().contains("is a file: name a directory first"));
    with("\u{feff}a=x # first\r\n\r\nb\r\n").unwrap();
    assert!(text(&directory, "servers.txt").ends_with("a 1234 64 x\nb 1234 64\n"));
}

#[test]
fn wrong_input_is_named_and_writes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("cluster");
    for (arguments, expected) in [
        ("", "HOST[=ZONE]"),
        ("a b A", "a is listed twice"),
        ("a b:4000", "the host \"b:4000\""),
        ("../a", "the host \"../a\""),
        ("..", "the host \"..\""),
        ("0.0.0.0", "the host \"0.0.0.0\""),
        ("a=", "the zone of a is \"\""),
        ("a=x b=x c=y --servers-per-machine 2", "name three zones, or none"),
        ("a --servers-per-machine 0", "1..=64"),
        ("a=Rack b=rack", "differ only by case"),
        ("a --allow 10.0.0.0/33", "expected an IP address or a network"),
        ("a --allow office", "expected an IP address or a network"),
        ("--hosts-file no-such-file", "cannot read no-such-file"),
    ] {
        let error = plan(&directory, arguments).unwrap_err();
        assert!(error.contains(expected), "{arguments} gave {error}");
        assert!(!directory.exists(), "{arguments}");
    }
}

#[test]
fn a_host_is_not_taken_for_the_directory() {
    for (first, others) in
        [("kv1", "kv2 kv3"), ("10.0.0.1", "10.0.0.2"), ("a.example", "b.example"), ("x=a", "y=b")]
    {
        assert!(plan(Path::new(first), others).unwrap_err().contains("the directory comes first"), "{first}");
    }
    for directory in ["cluster", "kv", "./kv1", "site2"] {
        assert!(!is_host_like(Path::new(directory), "kv2"), "{directory}");
    }
}

#[test]
fn the_servers_of_many_machines_are_loaded_evenly_and_no_machine_has_two_copies() {
    for (machines, count) in [(24, 1), (3, 4), (12, 4)] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let hosts: String =
            (1..=machines).map(|number| format!("a-name-that-is-too-long-for-a-zone-{number} ")).collect();
        plan(directory, &format!("{hosts} --servers-per-machine {count}")).unwrap();
        let list = servers::parse(&text(directory, "servers.txt"), "servers.txt").unwrap();
        assert_eq!(list.len(), machines * usize::from(count));
        let ring = dkvs::Ring::new(list.clone());
        let mean = 3.0 / list.len() as f64;
        assert!(ring.shares().iter().all(|share| *share < 1.1 * mean), "{:?}", ring.shares());
        for entry in &list {
            assert_eq!(ring.most_copies_on(|server| list[server].name.host() == entry.name.host()), 1);
        }

        plan(directory, &format!("{hosts} new")).unwrap();
        assert_eq!(Config::read(&directory.join("hosts/new/dkvs.toml")).unwrap().servers_per_machine, count);
        assert!(
            text(directory, "hosts/new/servers.txt").contains(&list.to_string()),
            "the others stay the same"
        );
    }
}

#[test]
fn no_file_has_a_default_port_that_was_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let clash = plan(directory, "kv1 --servers-per-machine 2 --redis-port 1235").unwrap_err();
    assert!(clash.contains("--port 1234-1235, --redis-port 1235"), "{clash}");
    plan(directory, "kv1 kv2 --allow 10.0.0.0/24 --port 4000 --redis-port 7379 --http-port 9080").unwrap();
    for (file, expected) in [
        ("servers.txt", "kv2 4000"),
        ("hosts/kv1/dkvs.toml", "redis_announce = \"kv1:7379\""),
        ("hosts/kv1/firewall.nft", "{ 4000, 7379, 9080 }"),
        ("monitoring/prometheus.yml", "kv2:9080"),
    ] {
        let text = text(directory, file);
        assert!(
            text.contains(expected) && !["1234", "6379", "8080"].iter().any(|port| text.contains(port)),
            "{text}"
        );
    }
}
