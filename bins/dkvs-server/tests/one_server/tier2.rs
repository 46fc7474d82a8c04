//! One server: its addresses, its stop, joining a cluster, and all reasons to refuse a start.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use dkvs::{Client, ClientConfig, Keys};
use dkvs_net::scripted::{Heard, Scripted};

use crate::helpers::server::{
    free_port, is_occupied, occupied_port, refused, start_with_log, up, up_on_free_port,
};
use crate::one_server::helpers::{arguments, two_up};

/// Waits until the status of the server at `port` gives a matching reason for each of its peers.
async fn wait_for_reason(client: &Client, port: u16, like: impl Fn(&str) -> bool) {
    let ring = client.ring();
    let servers = ring.servers();
    let asked = servers.indices().find(|&server| servers[server].name.port() == port).unwrap();
    while !client.status(asked).await.unwrap().peers.iter().all(|peer| like(&peer.reason)) {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn the_advertised_address_may_differ_from_where_it_listens() {
    let directory = tempfile::tempdir().unwrap();
    let (process, port) = up_on_free_port(directory.path(), |port| {
        fs::write(directory.path().join("ring.txt"), "localhost 77 1\n").unwrap();
        let settings =
            format!("listen = \"0.0.0.0:{port}\"\nadvertise = \"localhost:77\"\nring_file = \"ring.txt\"\n");
        fs::write(directory.path().join("dkvs.toml"), settings).unwrap();
        arguments(&["--config", "dkvs.toml", "--insecure", "--memory"])
    });
    let row = format!("localhost:77 (listening on 0.0.0.0:{port})");
    assert!(process.banner.contains(&row), "{}", process.banner);
    let ended = process.end_with("INT");
    assert!(ended.stderr.contains("anybody on the network can read and write all data"), "{ended:?}");
}

#[tokio::test]
async fn a_second_signal_stops_at_once_and_leaves_no_clean_mark() {
    const VALUE: &str = "a value that waits";
    let directory = tempfile::tempdir().unwrap();
    // The ring's other server shakes hands, and answers nothing else. A write that waits for it delays the stop.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    silent.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let silent_port = silent.local_addr().unwrap().port();
    let (process, port) = up_on_free_port(directory.path(), |port| {
        let list = format!("127.0.0.1 {port} 1\n127.0.0.1 {silent_port} 1\n");
        fs::write(directory.path().join("servers.txt"), list).unwrap();
        fs::write(directory.path().join("dkvs.toml"), "stop_grace_ms = 60000\n").unwrap();
        arguments(&["--config", "dkvs.toml", "--log", "info", "127.0.0.1", &port.to_string()])
    });
    let client = Client::connect_with(&format!("127.0.0.1:{port}"), ClientConfig::default()).await.unwrap();
    // The client sends a put to the key's first owner. Choose a key for which that is the running server.
    let key = (0_u32..).map(|number| number.to_string()).find(|key| {
        let first = client.ring().owners_of_key(key.as_bytes(), 1)[0];
        client.ring().servers()[first].name.port() == port
    });
    let put = client.put(key.unwrap(), VALUE).n(2).w(2).timeout(Duration::from_secs(50));
    let waiting = tokio::spawn(put.into_future());
    // The server also sends pings. Its stop waits only once the write is under way.
    let write_arrives = move || {
        let (mut received, mut process) = ([0; 2_000], Scripted::new(Keys::open(), 1));
        loop {
            let (len, from) = silent.recv_from(&mut received).unwrap();
            match process.hears(from, &received[..len]) {
                Heard::Hello(answer) => drop(silent.send_to(&answer, from).unwrap()),
                Heard::Messages(messages) => {
                    let has_value =
                        |body: &[u8]| body.windows(VALUE.len()).any(|part| part == VALUE.as_bytes());
                    if messages.iter().any(|message| has_value(&message.body)) {
                        return;
                    }
                }
                Heard::Answer | Heard::Nothing => {}
            }
        }
    };
    tokio::task::spawn_blocking(write_arrives).await.unwrap();
    process.signal("INT");
    process.wait_for_log("stopping");
    let ended = process.end_with("TERM");
    assert_eq!(ended.status, Some(130), "{ended:?}");
    assert!(!directory.path().join(format!("dkvs-data/127.0.0.1-{port}/CLEAN")).exists());
    waiting.abort();
}

#[tokio::test]
async fn a_peer_that_goes_and_returns_is_a_line_each_by_its_name() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("dkvs.toml"), "ping_interval_ms = 100\n").unwrap();
    let ([first, second], ports) = two_up(directory.path(), &["--config", "dkvs.toml"]);
    let config = ClientConfig { timeout: Duration::from_secs(30), ..ClientConfig::default() };
    let client = Client::connect_with(&format!("127.0.0.1:{}", ports[0]), config).await.unwrap();
    wait_for_reason(&client, ports[0], |reason| reason == "answers").await;
    second.end_with("KILL");
    let times = |reason: &str| reason.split(' ').nth(3).and_then(|times| times.parse::<u32>().ok());
    wait_for_reason(&client, ports[0], |reason| times(reason).is_some_and(|times| times > 5)).await;
    let name = format!("server=127.0.0.1:{}", ports[1]);
    let lines = first.wait_for_log("another server is down");
    assert!(lines.len() == 1 && lines[0].contains(&name), "{lines:?}");

    let second = up(directory.path(), &["127.0.0.1", &ports[1].to_string(), "--config", "dkvs.toml"]);
    let lines = first.wait_for_log("another server is up again");
    assert!(lines.len() == 1 && lines[0].contains(&name) && lines[0].contains("away_s="), "{lines:?}");
    assert_eq!(first.end_with("TERM").stderr, "");
    drop(second);
}

#[tokio::test]
async fn a_name_without_an_address_is_a_server_that_is_down() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("dkvs.toml"), "ping_interval_ms = 100\n").unwrap();
    let ring = |port: u16| format!("localhost {port} 1\nno-such-host.invalid 9 1\n");
    let (_process, port) = up_on_free_port(directory.path(), |port| {
        fs::write(directory.path().join("servers.txt"), ring(port)).unwrap();
        arguments(&["--config", "dkvs.toml", "localhost", &port.to_string()])
    });
    let servers = dkvs::servers::parse(&ring(port), "servers.txt").unwrap();
    let config = ClientConfig { timeout: Duration::from_secs(30), ..ClientConfig::default() };
    let client = Client::with_servers(servers, config).await.unwrap();
    client.put("a", "1").w(1).await.unwrap();
    assert_eq!(client.get("a").r(1).await.unwrap().latest().unwrap(), "1");

    let reason = "no address for no-such-host.invalid: ";
    wait_for_reason(&client, port, |found| found.starts_with("did not answer") && found.contains(reason))
        .await;
    let nowhere = client.ring().servers().indices().find(|&server| client.address(server).is_none());
    let error = client.status(nowhere.unwrap()).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot reach no-such-host.invalid:9: {reason}")), "{error}");
}

#[test]
fn listening_where_other_machines_cannot_reach_is_warned_about() {
    let directory = tempfile::tempdir().unwrap();
    let log_beside = |other: &str| {
        let (process, port) = up_on_free_port(directory.path(), |port| {
            let list = format!("127.0.0.1 {port} 1\n{other} 9 1\n");
            fs::write(directory.path().join("servers.txt"), list).unwrap();
            arguments(&["127.0.0.1", &port.to_string(), "--memory"])
        });
        (process.end_with("INT").stderr, port)
    };
    let (log, port) = log_beside("192.0.2.1");
    assert!(
        log.contains("listening on loopback only, so the other machines of the ring cannot reach"),
        "{log}"
    );
    assert!(log.contains(&format!("--listen 0.0.0.0:{port} --cluster-key FILE")), "{log}");
    let (log, _) = log_beside("127.0.0.2");
    assert!(!log.contains("loopback"), "{log}");
}

#[tokio::test]
async fn a_closed_terminal_does_not_end_a_server() {
    let directory = tempfile::tempdir().unwrap();
    let (process, port) =
        up_on_free_port(directory.path(), |port| arguments(&["127.0.0.1", &port.to_string()]));
    process.signal("HUP");
    let client = Client::connect(&format!("127.0.0.1:{port}")).await.unwrap();
    client.put("a", "1").await.unwrap();
    let ended = process.end_with("TERM");
    assert_eq!(ended.status, Some(0), "{ended:?}");
    assert!(ended.stderr.lines().all(|line| line.contains("nothing was read again")), "{ended:?}");
    assert_eq!(ended.stdout, "Stopped cleanly: all acknowledged writes are on disk.\n");
}

#[test]
fn a_server_whose_log_nobody_reads_serves_and_stops_cleanly() {
    let directory = tempfile::tempdir().unwrap();
    let process = loop {
        let port = free_port().to_string();
        let (reader, log) = std::io::pipe().unwrap();
        drop(reader);
        // There is no log to read here, so look at the sockets themselves.
        match start_with_log(directory.path(), &["127.0.0.1", &port, "--log", "info"], log.into()) {
            Ok(process) => break process,
            Err(ended) => assert!(is_occupied(&port), "{ended:?}"),
        }
    };
    let ended = process.end_with("TERM");
    assert_eq!(ended.status, Some(0), "{ended:?}");
}

#[tokio::test]
async fn a_changed_ring_is_refused_and_the_list_as_it_was_finds_all_keys() {
    let directory = tempfile::tempdir().unwrap();
    let ring = directory.path().join("servers.txt");
    let (first, port) = up_on_free_port(directory.path(), |port| {
        fs::write(&ring, format!("127.0.0.1 9 1\n127.0.0.1 {port} 2\n")).unwrap();
        arguments(&["127.0.0.1", &port.to_string(), "--data-dir", "data", "a", "1"])
    });
    first.end_with("INT");
    let data_dir = directory.path().join("data");
    let files = || {
        let mut files: Vec<_> =
            fs::read_dir(&data_dir).unwrap().map(|file| file.unwrap().file_name()).collect();
        files.sort();
        files
    };
    let files_before = files();
    let again = ["127.0.0.1", &port.to_string(), "--data-dir", "data"];

    fs::write(&ring, format!("127.0.0.1 {port} 3\n127.0.0.1 10 1\n127.0.0.1 11 1\n")).unwrap();
    let remedy = "With another list the keys would not be found, so the server did not start. Restore the old list \
                  from data/RING. If you do not need the data, choose an empty directory with --data-dir\n";
    let expected = format!(
        "error: servers.txt differs from the list with which the data in data was written: \
         added 127.0.0.1:10, 127.0.0.1:11; removed 127.0.0.1:9; the COUNT of 127.0.0.1:{port} is 3 and was 2. {remedy}"
    );
    assert_eq!(refused(directory.path(), &again), (Some(1), expected));

    fs::remove_file(&ring).unwrap();
    let expected = format!(
        "error: there is no servers.txt here, but the data in data belongs to a ring of several servers: \
         removed 127.0.0.1:9; the COUNT of 127.0.0.1:{port} is 1 and was 2. {remedy}"
    );
    assert_eq!(refused(directory.path(), &again), (Some(1), expected));
    assert_eq!(files(), files_before);

    // Neither the order of lines nor spaces nor comments change the ring.
    fs::copy(data_dir.join("RING"), &ring).unwrap();
    let copy = fs::read_to_string(&ring).unwrap();
    let lines: Vec<&str> = copy.lines().rev().collect();
    fs::write(&ring, format!("# Ours\n\n{}  # that is all\n", lines.join(" \n"))).unwrap();
    let second = up(directory.path(), &again);
    assert!(!second.banner.contains("(new)") && !second.banner.contains("recovered"), "{}", second.banner);
    let wait_max = Duration::from_secs(30);
    let config = ClientConfig { timeout: wait_max, silence_max: wait_max, ..ClientConfig::default() };
    let client = Client::connect_with(&format!("127.0.0.1:{port}"), config).await.unwrap();
    assert_eq!(client.get("a").n(2).r(1).await.unwrap().latest().unwrap(), "1");
}

#[test]
fn a_server_alone_may_be_listed_with_any_count() {
    let directory = tempfile::tempdir().unwrap();
    let (first, port) =
        up_on_free_port(directory.path(), |port| arguments(&["127.0.0.1", &port.to_string()]));
    assert!(first.banner.contains("alone on its ring"), "{}", first.banner);
    first.end_with("INT");
    fs::write(directory.path().join("servers.txt"), format!("127.0.0.1 {port} 64\n")).unwrap();
    let second = up(directory.path(), &["127.0.0.1", &port.to_string()]);
    assert!(second.banner.contains("the only one of servers.txt"), "{}", second.banner);
}

/// Arguments, files, and the start and end of the error message.
struct Refusal<'a> {
    arguments: &'a str,
    file: Option<(&'a str, &'a str)>,
    status: i32,
    says: &'a str,
}

#[test]
fn every_refusal_says_what_where_and_what_to_do() {
    let ring = "127.0.0.1 1 1\n127.0.0.1 2 1\n";
    let table = [
        (
            "127.0.0.1 1234 odd",
            None,
            2,
            "error: key \"odd\" has no value: after IP PORT come pairs, KEY VALUE ...",
        ),
        ("300.0.0.1 1234", None, 2, "error: IP is \"300.0.0.1\", which "),
        ("127.0.0.1 123456", None, 2, "error: PORT is \"123456\"; allowed are whole numbers from 1 to 65535"),
        (
            "--sevrers 3",
            None,
            2,
            "error: unexpected argument '--sevrers' found\n\n  tip: a similar argument exists",
        ),
        ("--config no.toml", None, 1, "error: cannot read the configuration file no.toml: No such file"),
        (
            "--config d.toml",
            Some(("d.toml", "n = 3\ndurabilty = \"fsync\"\n")),
            1,
            "error: unknown key \"durabilty\" in d.toml line 2; did you mean \"durability\"?\n",
        ),
        (
            "--config d.toml",
            Some(("d.toml", "n = 3\n")),
            1,
            "error: which server is this? Give IP PORT after the",
        ),
        (
            "--config d.toml",
            Some(("d.toml", "listen = \"0.0.0.0:7\"\n")),
            1,
            "error: listen is \"0.0.0.0:7\", which names no server: set advertise to",
        ),
        (
            "--config d.toml 127.0.0.1 1234 a 12345",
            Some(("d.toml", "value_len_max = 4\n")),
            1,
            "error: the value of key \"a\" has 5 bytes; value_len_max is 4 bytes\n",
        ),
        (
            "--config d.toml 127.0.0.1 1234",
            Some(("d.toml", "requests_max = 0\n")),
            1,
            "error: requests_max is 0; it must be from 1 to 16777216\n",
        ),
        (
            "127.0.0.1 1234 --log inof",
            None,
            1,
            "error: --log is \"inof\", and \"inof\" is not a level; levels are off,",
        ),
        (
            "127.0.0.1 1234 -n 2",
            None,
            1,
            "error: the default quorum is impossible: n is 2; it must be at most 1, the number of servers",
        ),
        ("127.0.0.1 1234 --ring no.txt", None, 1, "error: cannot read the ring file no.txt: No such file"),
        (
            "127.0.0.1 3",
            Some(("servers.txt", ring)),
            1,
            "error: server 127.0.0.1:3 is not listed in servers.txt, which lists 127.0.0.1:1, 127.0.0.1:2: start one \
             of those, add the line \"127.0.0.1 3 COUNT\" to the file of every server, or name another file with \
             --ring\n",
        ),
        (
            "127.0.0.1 1",
            Some(("servers.txt", "127.0.0.1 1 1\n127.0.0.1 2\n")),
            1,
            "error: servers.txt line 2: COUNT is missing in \"127.0.0.1 2\"; expected IP PORT COUNT\n",
        ),
        (
            "no-such-host.invalid 2",
            Some(("servers.txt", "127.0.0.1 1 1\nno-such-host.invalid 2 1\n")),
            1,
            "error: without --listen IP:PORT, a server listens on the address of its name: cannot find the address of \
             no-such-host.invalid:2: ",
        ),
        (
            "127.0.0.1 1234 --listen 0.0.0.0:1234",
            None,
            1,
            "error: other machines can reach 0.0.0.0:1234, so the cluster needs a key: dkvs-server keygen > \
             cluster.key, copy the file to every server, and start each with --cluster-key cluster.key (or all with \
             --insecure, for a laboratory)\n",
        ),
        (
            "127.0.0.1 1234 --listen 127.0.0.1:0",
            None,
            1,
            "error: listen is \"127.0.0.1:0\"; its port must be from 1",
        ),
        (
            "127.0.0.1 1234 --listen here",
            None,
            1,
            "error: listen is \"here\": server is \"here\"; expected HOST:PORT",
        ),
        (
            "192.0.2.1 1234 --insecure",
            None,
            1,
            "error: cannot listen on 192.0.2.1:1234: this machine has no such address. If a router translates it \
             (NAT), give an address of this machine with --listen, or with listen in the",
        ),
    ];
    for (arguments, file, status, says) in table {
        check(&Refusal { arguments, file, status, says });
    }
}

fn check(refusal: &Refusal<'_>) {
    let directory = tempfile::tempdir().unwrap();
    if let Some((name, text)) = refusal.file {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let arguments: Vec<&str> = refusal.arguments.split(' ').collect();
    let (status, error) = refused(directory.path(), &arguments);
    // The warning comes before the failure.
    let error = error.split_once("error: ").map_or(error.clone(), |(_, rest)| format!("error: {rest}"));
    assert!(error.starts_with(refusal.says), "{arguments:?} said {error}");
    assert_eq!(status, Some(refusal.status), "{arguments:?} said {error}");
    assert!(!directory.path().join("dkvs-data").exists(), "{arguments:?} left traces");
}

#[test]
fn a_port_in_use_is_named_with_where_it_was_chosen() {
    let directory = tempfile::tempdir().unwrap();
    let (_sockets, port) = occupied_port();
    let port = port.to_string();
    let in_use = format!("error: 127.0.0.1:{port} is in use: stop the program that has it, or ");
    let (status, error) = refused(directory.path(), &["127.0.0.1", &port]);
    assert_eq!((status, error), (Some(1), in_use.clone() + "give another PORT\n"));
    let (_, error) = refused(directory.path(), &["127.0.0.1", "1", "--listen", &format!("127.0.0.1:{port}")]);
    let remedy = "choose another port with --listen, or with listen in the configuration file\n";
    assert_eq!(error, in_use + remedy);
}

#[test]
fn a_data_directory_is_one_servers_and_of_a_known_format() {
    let directory = tempfile::tempdir().unwrap();
    let on = |port: u16| arguments(&["127.0.0.1", &port.to_string(), "--data-dir", "data"]);
    let (first, port) = up_on_free_port(directory.path(), on);
    first.end_with("INT");
    let refusal = |directory: &Path| loop {
        let arguments = on(free_port());
        let (status, error) = refused(directory, &arguments.iter().map(String::as_str).collect::<Vec<_>>());
        if !error.contains("is in use: stop the program") {
            assert_eq!(status, Some(1), "{error}");
            return error;
        }
    };
    let owner = format!(
        "error: data directory data belongs to server \"127.0.0.1 {port}\" (see its file OWNER), not to \"127.0.0.1 "
    );
    let error = refusal(directory.path());
    assert!(error.starts_with(&owner) && error.ends_with("give each server its own directory\n"), "{error}");

    fs::write(directory.path().join("data/FORMAT"), "999\n").unwrap();
    let error = refusal(directory.path());
    assert!(
        error.starts_with(
            "error: data directory data has format 999 (see its file FORMAT), which is too new for"
        ),
        "{error}"
    );
    assert!(error.ends_with("Use a newer dkvs-server\n"), "{error}");

    fs::write(directory.path().join("data/FORMAT"), "new\n").unwrap();
    let error = refusal(directory.path());
    assert!(error.starts_with("error: data/FORMAT is unreadable: expected the version"), "{error}");
    assert!(error.ends_with("; restore the file, or start with an empty directory\n"), "{error}");

    let other = tempfile::tempdir().unwrap();
    fs::create_dir(other.path().join("data")).unwrap();
    fs::write(other.path().join("data/thesis.txt"), "years of work").unwrap();
    let error = refusal(other.path());
    assert!(
        error.starts_with("error: data is not a DKVS data directory, and not empty (it holds"),
        "{error}"
    );

    let other = tempfile::tempdir().unwrap();
    fs::write(other.path().join("data"), "a file").unwrap();
    let error = refusal(other.path());
    assert!(error.starts_with("error: cannot create data: File exists"), "{error}");
    assert!(
        error.ends_with("check the path and its permissions, or choose another with --data-dir\n"),
        "{error}"
    );
}

#[tokio::test]
async fn a_server_can_join_a_running_cluster_by_itself() {
    let directory = tempfile::tempdir().unwrap();
    let local = up(directory.path(), &["--base-port", "0", "--servers", "2", "--memory"]);
    let cluster = format!("127.0.0.1:{}", local.base_port());
    let client = Client::connect(&cluster).await.unwrap();
    client.put("a", "1").await.unwrap();
    let join = |port: u16| arguments(&["127.0.0.1", &port.to_string(), "--join", &cluster]);
    let (third, port) = up_on_free_port(directory.path(), join);
    assert!(third.banner.contains(&format!("joined the cluster of {cluster}")), "{}", third.banner);
    assert!(third.banner.contains("3 of each key"), "{}", third.banner);
    let view = client.cluster().await.unwrap().view;
    assert_eq!((view.goal().servers.len(), view.goal().copies), (3, 3));

    while client.cluster().await.unwrap().view.new.is_some() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    third.end_with("TERM");
    let again = up(directory.path(), &["127.0.0.1", &port.to_string(), "--join", &cluster]);
    assert!(again.banner.contains("in a cluster of 3"), "{}", again.banner);
    let client = Client::connect(&format!("127.0.0.1:{port}")).await.unwrap();
    assert_eq!(client.get("a").r(3).await.unwrap().value().unwrap().unwrap(), "1");

    let (_, error) =
        refused(directory.path(), &["127.0.0.1", &free_port().to_string(), "--join", "127.0.0.1:9"]);
    assert!(error.contains("cannot join the cluster of 127.0.0.1:9: no server answered"), "{error}");
}

#[tokio::test]
async fn a_server_that_joins_keeps_its_configured_quorums() {
    let directory = tempfile::tempdir().unwrap();
    let local = up(directory.path(), &["--base-port", "0", "--servers", "2", "--memory"]);
    let cluster = format!("127.0.0.1:{}", local.base_port());
    std::fs::write(directory.path().join("joiner.toml"), "n = 3\nr = 1\nw = 3\n").unwrap();
    let join = |port: u16| {
        arguments(&["--config", "joiner.toml", "127.0.0.1", &port.to_string(), "--join", &cluster])
    };
    let quorum_at = async |port: u16| loop {
        let client = Client::connect(&format!("127.0.0.1:{port}")).await.unwrap();
        let quorum = client.quorum(None, None, None).unwrap();
        if client.ring().epoch() > 0 && !client.ring().is_changing() {
            return (quorum.n(), quorum.r(), quorum.w());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let (joiner, port) = up_on_free_port(directory.path(), join);
    assert_eq!(quorum_at(port).await, (3, 1, 3));
    joiner.end_with("TERM");
    let _again = up(directory.path(), &["--config", "joiner.toml", "127.0.0.1", &port.to_string()]);
    assert_eq!(quorum_at(port).await, (3, 1, 3), "after a restart");
}
