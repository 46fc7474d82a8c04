//! Single commands of the Redis front end reply as a real Redis does.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use dkvs_tests::processes::Process;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::tools::skip;
use dkvs_tests::{Cluster, Plan, free_ports};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// One command on each line. The file explains itself.
const COMMANDS: &str = include_str!("../../clients/replies.txt");
const SCRIPT_COMMANDS: &str = include_str!("../../clients/script_replies.txt");
const ATOMIC_COMMANDS: &str = include_str!("../../clients/atomic_replies.txt");
const BUNDLE_COMMANDS: &str = include_str!("../../clients/bundle_replies.txt");

/// Patterns of random commands. `K` stands for a key, `V` for a value, `N` for a small number, `T` for a time.
const PATTERNS: &str = "GET K|SET K V|SET K V NX|SET K V XX GET|SET K V KEEPTTL|\
    SET K V GET PXAT T|SETNX K V|GETSET K V|\
    GETDEL K|GETEX K PXAT T|GETEX K PERSIST|APPEND K V|STRLEN K|SETRANGE K N V|GETRANGE K N N|INCR K|DECRBY K V|\
    INCRBYFLOAT K V|INCRBYFLOAT K N.N|INCRBYFLOAT K NeN|DEL K K|EXISTS K K|MGET K K|MSET K V K V|PEXPIREAT K T GT|\
    PEXPIREAT K T LT|PEXPIRETIME K|PERSIST K|LCS K K IDX";

/// Requests that break the protocol, and some that only look so.
const ODD_REQUESTS: [&str; 15] = [
    "\r\n\n*0\r\n*-10\r\nPING\r\nQUIT\r\n",
    "PING\r\nQUIT\r\nPING\r\n",
    "*3\r\n$3\r\nSET\r\n$1\r\na\r\nfooz\r\n",
    "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$-10\r\n",
    "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2000000000\r\n",
    "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$many\r\n",
    "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$\r\n",
    "*1\r\nfoo\r\n",
    "*3000000000\r\n",
    "*x\r\n",
    "*\r\n",
    "* 1\r\n",
    "SET \"\"\"a\"\"\" 1\r\n",
    "GET \"a\r\n",
    "GET 'a'b\r\n",
];

/// Arguments that every command is tried with, and with each of their beginnings. They have all ways to announce keys.
const KEY_ARGUMENTS: [&str; 14] = [
    "a b c d e f g h",
    "2 a b c d",
    "0 a b",
    "-1 a b",
    "a 2 b c d e",
    "a 0 b c",
    "a -1 b c",
    "COUNT 1 streams a b 0 0",
    "GROUP streams streams NOACK STREAMS a b 0 0",
    "a ALPHA store b STORE c",
    "a BY store GET store DESC",
    "a LIMIT store b STORE c",
    "a GET b GET c STORE d",
    "\"\" 2 \"\" a",
];

/// Starts a Redis 7 in this directory. Calls [`skip`] and returns `None` if there is none.
pub(crate) fn real_redis(directory: &Path) -> Option<(Process, SocketAddr)> {
    let version = Command::new("redis-server").arg("--version").output();
    if !version.is_ok_and(|version| String::from_utf8_lossy(&version.stdout).contains(" v=7.")) {
        skip("there is no redis-server 7 (Debian package redis-server)");
        return None;
    }
    let port = free_ports(1)[0];
    // On a busy machine, any command could enter the slow log.
    let process = Process::redis(directory, port, &["--databases", "32", "--slowlog-log-slower-than", "-1"]);
    Some((process, SocketAddr::from(([127, 0, 0, 1], port))))
}

#[tokio::test]
async fn every_command_has_the_keys_that_it_has_in_redis() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let [mut theirs, mut ours] = [RawClient::connect(redis).await, front_end.connect().await];

    let mut differences = Vec::new();
    let mut unknown = Vec::new();
    let names = ours.ask("COMMAND LIST").await;
    for name in names.trim_matches(['[', ']']).split(", ") {
        let Some(their_info) = KeyInfo::of(&mut theirs, name).await else {
            unknown.push(name);
            continue;
        };
        let our_info = KeyInfo::of(&mut ours, name).await.unwrap();
        if (&their_info.positions, their_info.are_movable) != (&our_info.positions, our_info.are_movable) {
            differences.push(format!("COMMAND INFO {name}: {their_info:?} in Redis, {our_info:?} here"));
        }
        // Redis 7.2 has given these an option.
        if their_info.arity != our_info.arity && ["zrank", "zrevrank"].contains(&name) {
            continue;
        }
        let requests = getkeys_requests(name);
        for client in [&mut theirs, &mut ours] {
            client.send(requests.join("\r\n") + "\r\n").await;
        }
        for request in requests {
            let [theirs, ours] = [theirs.reply().await, ours.reply().await];
            // Redis 7.0 finds no keys in a `PFMERGE` without sources, although it runs one.
            let is_bare_merge = name == "pfmerge" && request.split(' ').count() == 4;
            if theirs != ours && !is_bare_merge {
                differences.push(format!("{request}: {theirs} in Redis, {ours} here"));
            }
        }
    }
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
    let is_newer = |name: &&str| ["client|no-touch", "client|setinfo", "delifeq"].contains(name);
    unknown.retain(|name| !is_newer(name) && !name.starts_with("dkvs.") && !name.starts_with("sentinel"));
    assert!(unknown.is_empty(), "Redis lacks {unknown:?}");
}

/// What `COMMAND INFO` says about the keys of a command.
#[derive(Debug)]
struct KeyInfo {
    arity: String,
    /// The first key, the last one, and the step.
    positions: Vec<String>,
    are_movable: bool,
}

impl KeyInfo {
    /// `None` if the server lacks the command.
    async fn of(server: &mut RawClient, name: &str) -> Option<Self> {
        let info = server.ask(&format!("COMMAND INFO {name}")).await;
        let (arity, rest) = info.strip_prefix(&format!("[[{name}, "))?.split_once(", [").unwrap();
        let (flags, rest) = rest.split_once("], ").unwrap();
        let positions = rest.split(", ").take(3).map(str::to_owned).collect();
        Some(Self { arity: arity.to_owned(), positions, are_movable: flags.contains("movablekeys") })
    }
}

fn getkeys_requests(name: &str) -> Vec<String> {
    let mut requests = Vec::new();
    for arguments in KEY_ARGUMENTS {
        let mut request = format!("COMMAND GETKEYS {}", name.replace('|', " "));
        for word in arguments.split(' ') {
            request = format!("{request} {word}");
            requests.push(request.clone());
        }
    }
    requests
}

#[tokio::test]
async fn replies_are_those_of_redis_byte_for_byte() {
    let directory = tempfile::tempdir().unwrap();
    let Some((_redis, redis)) = real_redis(directory.path()) else { return };
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    assert_eq!(front_end.connect().await.ask("CONFIG SET slowlog-log-slower-than -1").await, "OK");

    let mut differences = String::new();
    let mut compare = |request: &str, theirs: Vec<u8>, ours: Vec<u8>, are_equal: bool| {
        if (theirs == ours) != are_equal {
            let [request, theirs, ours] = [request.as_bytes(), &theirs, &ours].map(<[u8]>::escape_ascii);
            differences += &format!("{request}\n  Redis: {theirs}\n  here:  {ours}\n");
        }
    };
    for version in [2, 3] {
        let random = random_commands(version);
        for (db, commands) in [
            (100, COMMANDS),
            (101, COMMANDS),
            (101, ATOMIC_COMMANDS),
            (101, SCRIPT_COMMANDS),
            (101, &random),
            (0, BUNDLE_COMMANDS),
        ] {
            let mut clients = [RawClient::select(redis, db % 100).await, front_end.select(db).await];
            for client in &mut clients {
                client.send(format!("FLUSHALL\r\nHELLO {version}\r\n")).await;
                assert_eq!(client.reply().await, "OK");
                client.reply_bytes().await;
            }
            let [theirs, ours] = &mut clients;
            // On other processors, Redis has floats of another precision.
            let is_comparable =
                |line: &&str| cfg!(target_arch = "x86_64") || !line.starts_with("INCRBYFLOAT");
            for line in commands
                .lines()
                .filter(|line| !line.is_empty() && !line.starts_with('#'))
                .filter(is_comparable)
            {
                let differs = line.starts_with("! ") || (db == 100 && line.starts_with("100! "));
                let command = line
                    .trim_start_matches("100! ")
                    .trim_start_matches("! ")
                    .replace("SELECT 0", &format!("SELECT {db}"));
                // The databases 0 to 9 of Redis stand for 100 to 109.
                theirs.send(command.replace("SELECT 10", "SELECT ") + "\r\n").await;
                ours.send(format!("{command}\r\n")).await;
                let request = format!("{command} (database {db}, RESP{version})");
                compare(&request, theirs.reply_bytes().await, ours.reply_bytes().await, !differs);
            }
        }
    }
    for request in ODD_REQUESTS {
        let (theirs, ours) = (all(redis, request).await, all(front_end.address(), request).await);
        compare(request, theirs, ours, true);
    }
    assert!(differences.is_empty(), "\n{differences}");
}

/// Lines of string commands on two keys.
fn random_commands(seed: u64) -> String {
    let (mut random, patterns) = (StdRng::seed_from_u64(seed), Vec::from_iter(PATTERNS.split('|')));
    let mut pick = |choices: &[&'static str]| choices[random.random_range(0..choices.len())];
    let mut lines = String::new();
    for _ in 0..300 {
        for word in pick(&patterns).split(' ') {
            let numbers = ["0", "1", "3", "7", "12", "-1", "-4", "29"];
            lines += &match word {
                "K" => pick(&["x", "y"]).to_owned(),
                "V" => pick(&["1", "-5", "0.1", "2e-7", "9223372036854775806", "abc", "\"\""]).to_owned(),
                "T" => pick(&["1", "33177117420000", "33177117420001"]).to_owned(),
                "N" | "N.N" | "NeN" => word.replacen('N', pick(&numbers), 1).replacen('N', pick(&numbers), 1),
                word => word.to_owned(),
            };
            lines.push(' ');
        }
        lines.push('\n');
    }
    lines
}

/// All replies on a connection that the server ends.
async fn all(server: SocketAddr, request: &str) -> Vec<u8> {
    let mut client = RawClient::connect(server).await;
    client.send(request).await;
    let mut replies = Vec::new();
    loop {
        match client.reply_bytes().await {
            reply if reply.is_empty() => return replies,
            reply => replies.extend(reply),
        }
    }
}
