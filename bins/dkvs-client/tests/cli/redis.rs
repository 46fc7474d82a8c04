//! Importing from a running Redis.

use std::process::Command;
use std::time::{Duration, Instant};

use dkvs_tests::free_ports;
use dkvs_tests::processes::Process;
use dkvs_tests::tools::has_tool;
use tempfile::TempDir;

use crate::cluster::{Cluster, client, ran};

const DEADLINE: Duration = Duration::from_secs(60);

/// A Redis server that ends with the test.
struct Redis {
    _process: Process,
    port: u16,
    _directory: TempDir,
}

impl Redis {
    /// `None` if this machine has no Redis.
    fn start(options: &[&str]) -> Option<Self> {
        has_tool("redis-server", &["--version"]).then(|| {
            let (directory, port) = (TempDir::new().expect("a directory"), free_ports(1)[0]);
            let options = [&["--requirepass", "secret"], options].concat();
            Self { _process: Process::redis(directory.path(), port, &options), port, _directory: directory }
        })
    }

    fn ask(&self, command: &str) -> String {
        let mut client = Command::new("redis-cli");
        client.args(["-a", "secret", "--no-auth-warning", "-p", &self.port.to_string()]);
        let answer = client.args(command.split(' ')).output().expect("redis-cli to start");
        String::from_utf8_lossy(&answer.stdout).into_owned()
    }

    fn url(&self, database: u32) -> String {
        format!("redis://:secret@127.0.0.1:{}/{database}", self.port)
    }
}

#[test]
fn strings_come_with_their_expiries_and_other_types_are_named() {
    let Some(redis) = Redis::start(&[]) else {
        return;
    };
    let cluster = Cluster::start();
    // Tabs, because spaces separate the words of a command.
    redis.ask("EVAL for\ti=1,3000\tdo\tredis.call('SET','key:'..i,i)\tend 0");
    for command in
        ["SET color green", "SET session user EX 3600", "HSET cart apples 3", "LPUSH jobs 1 2", "HSET b x 1"]
    {
        redis.ask(command);
    }
    let first = cluster.run(&format!("import {}", redis.url(0)));
    assert!(first.code == 0 && first.text().starts_with("OK 3,002 keys in "), "{first:?}");
    assert!(first.stderr.contains("left out 2 keys, which have the type hash: "), "{first:?}");
    assert!(first.stderr.contains("left out 1 keys, which have the type list: jobs\n"), "{first:?}");
    cluster.run("keys --count").is(0, "3002\n", "");
    cluster.run("get color").is(0, "OK green\n", "");

    redis.ask("SET color blue");
    redis.ask("EXPIRE session 7200");
    let again = cluster.run(&format!("import --json {}", redis.url(0))).json();
    assert_eq!((&again["written"], &again["known"]), (&2.into(), &3_000.into()), "{again}");
    cluster.run("get --siblings color").is(0, "OK blue\n", "");
    cluster.advance_clocks(2 * 3_600_000 - 60_000);
    cluster.run("get session").is(0, "OK user\n", "");
    cluster.advance_clocks(60_000);
    cluster.run("get session").is(1, "FAIL\n", "not found\n");

    let empty = cluster.run(&format!("import {}", redis.url(3)));
    assert!(empty.text().starts_with("OK 0 keys in "), "{empty:?}");
}

#[test]
fn with_a_database_strings_become_registers() {
    let Some(redis) = Redis::start(&[]) else { return };
    let cluster = Cluster::start();
    // Two spaces make an empty key.
    for command in
        ["SET visits 41", "SET lock me EX 3600", "SET  blank", "SETRANGE long 1048576 x", "HSET cart a 3"]
    {
        redis.ask(command);
    }
    let import = format!("import --db 4 {}", redis.url(0));
    let first = cluster.run(&import);
    assert!(first.code == 0 && first.text().starts_with("OK 3 keys in "), "{first:?}");
    assert!(first.stderr.contains("whose values have more than 1048576 bytes: long\n"), "{first:?}");
    assert!(first.stderr.contains("which have the type hash: cart\n"), "{first:?}");
    cluster.run("keys --count").is(0, "0\n", "");
    cluster.run("register add --db 4 visits").is(0, "OK 42\n", "");

    let again = cluster.run(&format!("{import} --json")).json();
    assert_eq!((&again["written"], &again["known"]), (&1.into(), &2.into()), "{again}");
    cluster.run("register get --db 4 visits").is(0, "OK 41\n", "");
    let expires = cluster.run("register get --db 4 --json lock").json()["expires_ms"].as_u64();
    let theirs = redis.ask("PEXPIRETIME lock").trim().parse().expect("a time");
    assert!(expires.is_some_and(|ours| ours.abs_diff(theirs) < 60_000), "{expires:?}, {theirs}");
}

#[test]
fn a_redis_that_refuses_says_why() {
    let Some(redis) = Redis::start(&[]) else { return };
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let port = redis.port;
    let reason = format!("redis://127.0.0.1:{port}/0: it needs a password: redis://:PASSWORD@HOST:PORT\n");
    cluster.run(&format!("import redis://127.0.0.1:{port}")).is(4, "FAIL\n", &reason);
    let wrong = cluster.run(&format!("import redis://:wrong@127.0.0.1:{port}"));
    assert!(wrong.code == 4 && wrong.stderr.contains("/0: WRONGPASS "), "{wrong:?}");
    drop(redis);
    let gone = cluster.run(&format!("import redis://127.0.0.1:{port}"));
    assert!(gone.code == 4 && gone.stderr.contains("/0: cannot connect: Connection refused"), "{gone:?}");
}

#[test]
fn rediss_is_tls_and_checks_the_certificate() {
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".into()]).expect("a certificate");
    cluster.file("tls.crt", made.cert.pem().as_bytes());
    cluster.file("tls.key", made.signing_key.serialize_pem().as_bytes());
    let [cert, key] =
        ["tls.crt", "tls.key"].map(|file| cluster.directory.path().join(file).display().to_string());
    let port = free_ports(1)[0].to_string();
    let options =
        ["--tls-port", &port, "--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-auth-clients", "no"];
    let Some(redis) = Redis::start(&options) else { return };
    redis.ask("SET color green");
    let import = ["--timeout", "30s", "import", &format!("rediss://:secret@127.0.0.1:{port}")];
    let plain = cluster.run(&format!("import redis://127.0.0.1:{port}"));
    assert!(plain.code == 4 && plain.stderr.contains("is it a Redis server?"), "{plain:?}");
    let untrusted = ran(client(cluster.directory.path()).args(import));
    assert!(untrusted.code == 4 && untrusted.stderr.contains("certificate"), "{untrusted:?}");
    let trusted = ran(client(cluster.directory.path()).args(import).env("SSL_CERT_FILE", &cert));
    assert!(trusted.text().starts_with("OK 1 keys"), "{trusted:?}");
}

#[test]
fn an_error_of_redis_is_no_deleted_key() {
    let Some(redis) = Redis::start(&[]) else { return };
    let cluster = Cluster::start_with(1, 1, Vec::new());
    redis.ask("SET color green");
    for command in ["get", "strlen", "pttl"] {
        assert_eq!(redis.ask(&format!("ACL SETUSER ann on >pass ~* +@all -{command}")), "OK\n");
        let ran = cluster.run(&format!("import redis://ann:pass@127.0.0.1:{}", redis.port));
        assert!(ran.code == 4 && ran.stderr.contains("cannot read the key color: NOPERM"), "{ran:?}");
    }
}

#[test]
fn one_node_of_a_redis_cluster_stands_for_all_masters() {
    let node = || {
        let bus = free_ports(1)[0].to_string();
        let options = ["--cluster-enabled", "yes", "--cluster-port", &bus];
        Some((Redis::start(&options)?, bus.clone()))
    };
    let (Some((first, _)), Some((second, bus))) = (node(), node()) else { return };
    let cluster = Cluster::start_with(1, 1, Vec::new());
    let fails = |url: &str, part: &str| {
        let ran = cluster.run(&format!("import {url}"));
        assert!(ran.code == 4 && ran.stderr.contains(part), "{ran:?}");
    };
    first.ask("CLUSTER ADDSLOTSRANGE 0 8191");
    fails(&first.url(0), "have 8192 of 16384 slots");
    second.ask("CLUSTER ADDSLOTSRANGE 8192 16383");
    first.ask(&format!("CLUSTER MEET 127.0.0.1 {} {bus}", second.port));
    let begun = Instant::now();
    // The slots of these keys are 3300 and 15495.
    while first.ask("SET b 1") != "OK\n" || second.ask("SET a 2") != "OK\n" {
        assert!(begun.elapsed() < DEADLINE, "the nodes do not form a cluster");
    }
    let ran = cluster.run(&format!("import {}", first.url(0)));
    assert!(ran.text().starts_with("OK 2 keys") && ran.stderr.contains("deletes nothing"), "{ran:?}");

    first.ask("ACL SETUSER ann on >pass ~* +@all -cluster -info");
    fails(&format!("redis://ann:pass@127.0.0.1:{}", first.port), "one node of a Redis Cluster");
    second.ask(&format!("CLUSTER SETSLOT 15495 MIGRATING {}", first.ask("CLUSTER MYID").trim()));
    fails(&first.url(0), "slots of this Redis Cluster are moving");
}
