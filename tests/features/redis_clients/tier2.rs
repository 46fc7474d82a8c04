//! Client libraries and tools of Redis run unchanged.
//!
//! The sessions of redis-cli, redis-benchmark, redis-py, Django and node-redis need these programs. `clients/` has the
//! scripts. Without a program its test prints `SKIPPED` and the reason.

use std::process::{Command, Output};

use dkvs_tests::redis::RedisFrontEnd;
use dkvs_tests::tools::skip;
use dkvs_tests::{Cluster, Plan};

/// Runs a program beside the front end, which lives in this process.
async fn run(program: &str, arguments: Vec<String>) -> std::io::Result<Output> {
    let mut command = Command::new(program);
    command.args(arguments).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"));
    if std::env::var_os("NODE_PATH").is_none() {
        // Debian's npm and that of nodejs.org install programs for everybody in these directories.
        command.env("NODE_PATH", "/usr/local/lib/node_modules:/usr/lib/node_modules");
    }
    tokio::task::spawn_blocking(move || command.output()).await.unwrap()
}

/// Runs a session against a new cluster, and returns what it prints. `None` if the check fails: then the program
/// is not installed.
async fn session(check: &[&str], package: &str, program: &str, arguments: &[&str]) -> Option<String> {
    let owned = |words: &[&str]| words.iter().map(ToString::to_string).collect();
    if !run(check[0], owned(&check[1..])).await.is_ok_and(|output| output.status.success()) {
        skip(format!("there is no {package}"));
        return None;
    }
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::open(&cluster).await;
    let port = front_end.address().port().to_string();
    let arguments: Vec<&str> =
        arguments.iter().map(|word| if *word == "PORT" { &port } else { *word }).collect();
    let output = run(program, owned(&arguments)).await.unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{program} ended with {}:\n{stdout}\n{stderr}", output.status);
    assert_eq!(stderr, "", "{program} complains");
    Some(stdout.into_owned())
}

#[tokio::test]
async fn redis_cli_reads_and_writes() {
    let check = ["redis-cli", "--version"];
    let script =
        "redis-cli -p $1 < redis-cli.txt && redis-cli -p $1 --scan && redis-cli -3 -p $1 config get save";
    let arguments = ["-c", script, "sh", "PORT"];
    let printed = session(&check, "redis-cli (Debian package redis-tools)", "sh", &arguments).await;
    let Some(printed) = printed else { return };
    let mut expected = include_str!("../../clients/redis-cli.expected").lines();
    for line in printed.lines() {
        assert_eq!(Some(line), expected.next(), "in:\n{printed}");
    }
    assert_eq!(expected.next(), None, "in:\n{printed}");
}

#[tokio::test]
async fn redis_benchmark_runs() {
    let check = ["redis-benchmark", "--version"];
    let package = "redis-benchmark (Debian package redis-tools)";
    let arguments = "-p PORT -t ping,set,get,mset -n 2000 -c 20 -P 16 -r 1000 --csv";
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let Some(printed) = session(&check, package, "redis-benchmark", &arguments).await else {
        return;
    };
    for test in ["PING_INLINE", "PING_MBULK", "SET", "GET", "MSET (10 keys)"] {
        assert!(printed.contains(&format!("\"{test}\"")), "{test} is missing in:\n{printed}");
    }
}

#[tokio::test]
async fn redis_py_works() {
    let check = ["python3", "-c", "import redis"];
    let package = "redis-py (PyPI package redis)";
    let printed = session(&check, package, "python3", &["redis_py.py", "PORT"]).await;
    assert!(printed.is_none_or(|printed| printed == "done\n"));
}

#[tokio::test]
async fn django_keeps_its_cache_and_its_sessions() {
    let check = ["python3", "-c", "import django, redis"];
    let package = "Django with redis-py (PyPI packages django and redis)";
    let printed = session(&check, package, "python3", &["django_cache.py", "PORT"]).await;
    assert!(printed.is_none_or(|printed| printed == "done\n"));
}

#[tokio::test]
async fn node_redis_works() {
    let check = ["node", "-e", "require('redis')"];
    let package = "node-redis (npm package redis)";
    let printed = session(&check, package, "node", &["node_redis.js", "PORT"]).await;
    assert!(printed.is_none_or(|printed| printed == "done\n"));
}

#[tokio::test]
async fn node_redis_keeps_its_cache_fresh() {
    let check = ["node", "-e", "require('redis')"];
    let package = "node-redis (npm package redis)";
    let printed = session(&check, package, "node", &["node_redis_cache.js", "PORT"]).await;
    assert!(printed.is_none_or(|printed| printed == "done\n"));
}
