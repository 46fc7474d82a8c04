//! Single commands of the Redis front end reply as a real Redis does.

use std::net::SocketAddr;
use std::process::Command;

use dkvs_tests::processes::Process;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::tools::skip;
use dkvs_tests::{Cluster, Plan, free_ports};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// One command on each line. The file explains itself.
const COMMANDS: &str = include_str!("../clients/replies.txt");
const SCRIPT_COMMANDS: &str = include_str!("../clients/script_replies.txt");
const ATOMIC_COMMANDS: &str = include_str!("../clients/atomic_replies.txt");

/// Patterns of random commands. `K` stands for a key, `V` for a value, `N` for a small number, `T` for a time.
const PATTERNS: &str = "GET K|SET K V|SET K V NX|SET K V XX GET|SET K V KEEPTTL|\
    SET K V GET PXAT T|SETNX K V|GETSET K V|\
    GETDEL K|GETEX K PXAT T|GETEX K PERSIST|APPEND K V|STRLEN K|SETRANGE K N V|GETRANGE K N N|INCR K|DECRBY K V|\
    INCRBYFLOAT K V|INCRBYFLOAT K N.N|INCRBYFLOAT K NeN|DEL K K|EXISTS K K|MGET K K|MSET K V K V|PEXPIREAT K T GT|\
    PEXPIREAT K T LT|PEXPIRETIME K|PERSIST K|RENAME K K|RENAMENX K K|LCS K K IDX";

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

#[tokio::test]
async fn replies_are_those_of_redis_byte_for_byte() {
    let version = Command::new("redis-server").arg("--version").output();
    if !version.is_ok_and(|version| String::from_utf8_lossy(&version.stdout).contains(" v=7.")) {
        return skip("there is no redis-server 7 (Debian package redis-server)");
    }
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0]);
    // On a busy machine, any command could enter the slow log.
    let _redis =
        Process::redis(directory.path(), port, &["--databases", "32", "--slowlog-log-slower-than", "-1"]);
    let redis = SocketAddr::from(([127, 0, 0, 1], port));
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
        for (db, commands) in
            [(0, COMMANDS), (1, COMMANDS), (1, ATOMIC_COMMANDS), (1, SCRIPT_COMMANDS), (1, &random)]
        {
            let mut clients = [RawClient::connect(redis).await, front_end.connect().await];
            for client in &mut clients {
                client.send(format!("FLUSHALL\r\nSELECT {db}\r\nHELLO {version}\r\n")).await;
                assert_eq!([client.reply().await, client.reply().await], ["OK", "OK"]);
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
                let differs = line.starts_with("! ") || (db == 0 && line.starts_with("0! "));
                let command = line
                    .trim_start_matches("0! ")
                    .trim_start_matches("! ")
                    .replace("SELECT 0", &format!("SELECT {db}"));
                theirs.send(format!("{command}\r\n")).await;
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
