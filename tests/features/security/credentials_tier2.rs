//! Credentials and TLS at the front ends, also with a real Redis and real clients, and keys that change while servers
//! run.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dkvs::{Bytes, Client};
use dkvs_auth::{Role, Secrets};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::http::{fleet_with_front_ends, http};
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::tls::{ask_encrypted, write_certificate};
use dkvs_tests::tools::{has_tool, skip};
use dkvs_tests::{Cluster, PATIENCE, Plan, SILENCE_MAX, eventually, free_ports};
use redis::{AsyncCommands, Value};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::security::credentials_helpers::{client, reload};

/// The text of a refusal is a part of the protocol: client libraries look for it.
#[tokio::test]
async fn refusals_are_those_of_redis_byte_for_byte() {
    let version = Command::new("redis-server").arg("--version").output();
    if !version.is_ok_and(|version| String::from_utf8_lossy(&version.stdout).contains(" v=7.")) {
        return skip("there is no redis-server 7 (Debian package redis-server)");
    }
    let (directory, port) = (tempfile::tempdir().unwrap(), free_ports(1)[0]);
    let _redis = Process::redis(directory.path(), port, &[]);
    let redis = SocketAddr::from(([127, 0, 0, 1], port));
    let line = credential(Role::Read);
    let mut operator = RawClient::connect(redis).await;
    let user = format!("ACL SETUSER read on >{line} ~* +@read +@connection +@transaction -@dangerous");
    assert_eq!(operator.ask(&user).await, "OK");
    assert_eq!(operator.ask("CONFIG SET requirepass secret").await, "OK");

    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let shown = format!("AUTH read {line}");
    let requests = [
        "PING",
        "NOPE",
        "GET",
        "MULTI",
        "EXEC",
        "HELLO",
        "HELLO 2",
        "HELLO 9",
        "HELLO x",
        "HELLO 2 SETNAME a",
        "HELLO 2 AUTH",
        "HELLO 2 AUTH read x",
        "AUTH x",
        "AUTH a b c",
        "AUTH read x",
        "AUTH",
        "RESET",
        &shown,
        "SET a 1",
        "CONFIG GET save",
        "CLIENT KILL USER read",
        "FLUSHALL",
        "GET a",
        "MULTI",
        "GET a",
        "SET a 1",
        "EXEC",
        "MULTI",
        "GET a",
        "EXEC",
        "AUTH x",
        "GET a",
        "HELLO 2 SETNAME \"a b\"",
        "RESET",
        "GET a",
        "*11\r\n$4\r\nPING",
    ];
    for requests in [&requests[..], &["*2\r\n$4\r\nECHO\r\n$16385"], &["QUIT"]] {
        let [mut theirs, mut ours] = [RawClient::connect(redis).await, front_end.connect().await];
        for request in requests {
            for client in [&mut theirs, &mut ours] {
                client.send(format!("{request}\r\n")).await;
            }
            let [theirs, ours] = [theirs.reply_bytes().await, ours.reply_bytes().await];
            let [theirs, ours] = [theirs, ours].map(|reply| reply.escape_ascii().to_string());
            assert_eq!(ours, theirs, "{request}");
        }
        assert_eq!((theirs.line().await, ours.line().await), (None, None), "the connection is closed");
    }
}

#[tokio::test]
async fn redis_clients_send_their_credential_by_themselves() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let (line, address) = (credential(Role::Write), front_end.address());
    assert_eq!(front_end.connect().await.last(&format!("AUTH {line}; SET a 1")).await, "OK");
    let cli = async |arguments: &str| {
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        let run = move || Command::new("redis-cli").args(arguments).output().unwrap();
        let output = tokio::task::spawn_blocking(run).await.unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    if has_tool("redis-cli", &["--version"]) {
        let port = address.port();
        assert_eq!(cli(&format!("-u redis://:{line}@{address} GET a")).await, "1\n");
        assert_eq!(cli(&format!("-3 -p {port} --user write --pass {line} ACL WHOAMI")).await, "write\n");
        assert_eq!(cli(&format!("-p {port} GET a")).await, "NOAUTH Authentication required.\n\n");
    }
    let script = format!(
        "import redis; [print(redis.Redis(port={}, password='{line}', protocol=p).get('a')) for p in (2, 3)]",
        address.port()
    );
    if has_tool("python3", &["-c", "import redis"]) {
        let run = move || Command::new("python3").args(["-c", &script]).output().unwrap();
        let output = tokio::task::spawn_blocking(run).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "b'1'\nb'1'\n", "{output:?}");
    }
}

#[test]
fn redis_cli_and_curl_speak_tls_with_the_front_ends() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    write_key(path, &secrets());
    let trusted = write_certificate(path);
    let [redis, web] = free_ports(2)[..] else { panic!("two ports") };
    let [redis, web] = [redis, web].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let flags = format!(
        "--memory --servers 1 --base-port 0 --cluster-key cluster.key --tls-cert tls.crt --tls-key tls.key \
         --redis={redis} --http={web}"
    );
    let _server = Process::server(path, &Vec::from_iter(flags.split(' ')));
    let line = credential(Role::Write);
    let long = "x".repeat(1_000_000);
    let request = format!("AUTH {line}\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1000000\r\n{long}\r\nQUIT\r\n");
    assert_eq!(ask_encrypted(redis, &trusted, &request).unwrap(), "+OK\r\n+OK\r\n+OK\r\n");

    let run = |program: &str, arguments: &str| {
        let output = Command::new(program).args(arguments.split(' ')).current_dir(path).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    if has_tool("redis-cli", &["--tls", "--version"]) {
        let port = redis.port();
        let arguments = format!("--tls --cacert tls.crt -h localhost -p {port} -a {line} STRLEN a");
        assert_eq!(run("redis-cli", &arguments), "1000000\n");
    }
    if has_tool("curl", &["--version"]) {
        let arguments = format!("-s --cacert tls.crt https://localhost:{}/health", web.port());
        assert_eq!(run("curl", &arguments), r#"{"ok":true}"#);
    }
}

/// Commands that need more than the role `read`.
const WRITES: &str = "\
    append bitfield bitop blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin copy decr decrby del delifeq \
    dkvs.del dkvs.put expire expireat function|flush getdel getex getset hdel hincrby hincrbyfloat hmset hset \
    hsetnx incr incrby incrbyfloat linsert lmove lmpop lpop lpush lpushx lrem lset ltrim mset msetnx persist \
    pexpire pexpireat psetex publish rename renamenx rpop rpoplpush rpush rpushx sadd script|flush sdiffstore \
    set setbit setex setnx setrange sinterstore smove spop spublish srem sunionstore unlink xack xadd xautoclaim \
    xclaim xdel xgroup|create xgroup|createconsumer xgroup|delconsumer xgroup|destroy xgroup|setid \
    xreadgroup xsetid xtrim zadd zdiffstore zincrby zinterstore zmpop zpopmax zpopmin zrangestore \
    zrem zremrangebylex zremrangebyrank zremrangebyscore zunionstore \
    pfadd pfmerge geoadd georadius georadiusbymember geosearchstore";

/// Commands that need the role `admin` on quorum keys.
const FOR_ADMINS: [&str; 17] = [
    "client|kill",
    "client|no-evict",
    "config|get",
    "config|resetstat",
    "config|rewrite",
    "config|set",
    "dkvs.explain",
    "flushall",
    "flushdb",
    "latency|history",
    "latency|latest",
    "latency|reset",
    "module|list",
    "monitor",
    "slowlog|get",
    "slowlog|len",
    "slowlog|reset",
];

/// Commands that do nothing without a subcommand.
const CONTAINERS: [&str; 15] = [
    "acl", "client", "cluster", "config", "function", "latency", "memory", "module", "object", "pubsub",
    "script", "sentinel", "slowlog", "xgroup", "xinfo",
];

/// The names of all commands that do something, and the fewest arguments that they take.
fn commands(described: &Value, found: &mut Vec<(String, usize)>) {
    let Value::Array(described) = described else { panic!("{described:?}") };
    for command in described {
        let Value::Array(fields) = command else { panic!("{command:?}") };
        let name: String = redis::from_redis_value(fields[0].clone()).unwrap();
        let arity: i64 = redis::from_redis_value(fields[1].clone()).unwrap();
        if !CONTAINERS.contains(&name.as_str()) {
            found.push((name, usize::try_from(arity.unsigned_abs()).unwrap()));
        }
        commands(&fields[9], found);
    }
}

#[tokio::test]
async fn each_role_may_run_its_redis_commands() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let url = format!("redis://:{}@{}", credential(Role::Read), front_end.address());
    let client = redis::Client::open(url).unwrap();
    let mut client = client.get_multiplexed_async_connection().await.unwrap();
    let mut all = Vec::new();
    commands(&redis::cmd("COMMAND").query_async(&mut client).await.unwrap(), &mut all);
    for name in WRITES.split(' ').chain(FOR_ADMINS) {
        assert!(all.iter().any(|(known, _)| known == name), "there is no command {name}");
    }
    for (name, arguments) in all {
        let needed = match &*name {
            name if FOR_ADMINS.contains(&name) => Role::Admin,
            name if WRITES.split(' ').any(|write| write == name) => Role::Write,
            _ => Role::Read,
        };
        let mut command = name.replace('|', " ");
        let words = command.split(' ').count();
        command += &" 1".repeat(arguments.saturating_sub(words));
        for role in [Role::Read, Role::Write, Role::Admin] {
            let mut client = front_end.connect().await;
            assert_eq!(client.ask(&format!("AUTH {}", credential(role))).await, "OK");
            // Quorum keys refuse the commands that would block.
            assert_eq!(client.ask("SELECT 100").await, "OK");
            let reply = client.ask(&command).await;
            let refusal = format!("NOPERM this user has no permissions to run the '{name}' command");
            assert_eq!(reply.starts_with(&refusal), role < needed, "{role}: {command}: {reply}");
            assert!(!reply.starts_with("NOAUTH"), "{role}: {command}: {reply}");
        }
        let reply = front_end.connect().await.ask(&command).await;
        let is_for_strangers = ["auth", "hello", "quit", "reset"].contains(&&*name);
        assert_eq!(
            reply.contains("NOAUTH Authentication required."),
            !is_for_strangers,
            "{command}: {reply}"
        );
    }
}

#[tokio::test]
async fn a_script_has_the_role_of_its_caller() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let mut client = front_end.connect().await;
    let [set, publish, get] = ["'set', KEYS[1], 1", "'publish', 'a', 1", "'get', KEYS[1]"]
        .map(|words| format!("EVAL \"return redis.call({words})\" 1 a"));
    let table = [
        (&*format!("AUTH {}; SELECT 101; {set}", credential(Role::Read)), "ERR ACL failure in script…"),
        (&publish, "ERR ACL failure in script…"),
        (&get, "nil"),
        (&format!("AUTH {}; {set}", credential(Role::Write)), "OK"),
    ];
    client.check(&table).await;
}

#[tokio::test]
async fn a_redis_client_lists_the_connections_of_its_own_credential_and_an_admin_all() {
    let cluster = Cluster::start(Plan::of(1)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let _stranger = front_end.connect().await;
    let table = [
        ("worker", Role::Write, "app", "worker producer"),
        ("producer", Role::Write, "app", "worker producer"),
        ("namesake", Role::Read, "app", "namesake"),
        ("neighbor", Role::Write, "shop", "neighbor"),
        ("operator", Role::Admin, "admin", " worker producer namesake neighbor operator"),
    ];
    let mut clients = Vec::new();
    for (name, role, user, _) in table {
        let mut client = front_end.connect().await;
        let line = secrets().credential(role, user).line();
        assert_eq!(client.last(&format!("AUTH {}; CLIENT SETNAME {name}", *line)).await, "OK");
        clients.push(client);
    }
    let all = clients.last_mut().unwrap().ask("CLIENT LIST").await;
    let ids = Vec::from_iter(all.split_whitespace().filter_map(|field| field.strip_prefix("id=")));
    let by_ids = format!("CLIENT LIST ID {}", ids.join(" "));
    for (client, (name, _, _, expected)) in clients.iter_mut().zip(table) {
        for command in ["CLIENT LIST", "CLIENT LIST TYPE normal", &by_ids] {
            let list = client.ask(command).await;
            let names: Vec<_> = list.split(' ').filter_map(|field| field.strip_prefix("name=")).collect();
            assert_eq!(names.join(" "), expected, "{command} of the {name}");
        }
    }
    clients[0].check(&[("CLIENT KILL USER app", "NOPERM…")]).await;
}

#[tokio::test]
async fn redis_rs_sends_its_credential_by_itself() {
    let cluster = Cluster::start(Plan::of(3)).await;
    let front_end = RedisFrontEnd::with_credentials(&cluster).await;
    let (line, address) = (credential(Role::Write), front_end.address());
    for url in
        [format!("redis://:{line}@{address}"), format!("redis://write:{line}@{address}?protocol=resp3")]
    {
        let client = redis::Client::open(url).unwrap();
        let mut client = client.get_multiplexed_async_connection().await.unwrap();
        let () = client.set("a", "1").await.unwrap();
        assert_eq!(client.get::<_, String>("a").await.unwrap(), "1");
    }
}

#[tokio::test]
async fn a_hint_to_use_redis_cli_says_how_to_give_it_the_credential() {
    let directory = tempfile::tempdir().unwrap();
    write_key(directory.path(), &secrets());
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, "cluster_key = \"cluster.key\"");
    let redis = fleet.configure_redis()[0];
    fleet.start(&[0]);
    let admin = credential(Role::Admin);
    let client = |arguments: &[&str]| {
        let mut client = Command::new(binary("dkvs-client"));
        client.args(["--timeout", "30s", "--connect", &fleet.address(0).to_string()]).args(arguments);
        String::from_utf8(client.env("DKVS_CREDENTIAL", &admin).output().unwrap().stderr).unwrap()
    };
    client(&["status", "--wait"]);
    RawClient::connect(redis).await.last(&format!("AUTH {admin}; SELECT 16; RPUSH jobs a")).await;
    let hint = client(&["explain", "jobs"]);
    assert!(hint.contains("LRANGE jobs 0 99\n") && hint.contains("REDISCLI_AUTH"), "{hint}");
}

/// A client that reads and writes until it is stopped, and fails the test if a request fails.
struct Load {
    requests: Arc<AtomicUsize>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Load {
    fn start(client: Client, key: &'static str) -> Self {
        let (requests, stop) = (Arc::new(AtomicUsize::new(0)), CancellationToken::new());
        let (done, stopped) = (requests.clone(), stop.clone());
        let task = tokio::spawn(async move {
            for number in 0.. {
                // Some are longer than a datagram.
                let value = Bytes::from(format!("{number}{}", "x".repeat(number % 10 * 1_000)));
                client.put(key, value.clone()).await.unwrap();
                assert_eq!(client.get(key).await.unwrap().value().unwrap(), Some(&value));
                done.fetch_add(1, Ordering::Relaxed);
                if stopped.is_cancelled() {
                    break;
                }
            }
        });
        Self { requests, stop, task }
    }

    /// Waits until some more requests are done.
    async fn go_on(&self) {
        let enough = self.requests.load(Ordering::Relaxed) + 50;
        let has_enough = || self.task.is_finished() || self.requests.load(Ordering::Relaxed) >= enough;
        eventually("requests go on", || async { has_enough().then_some(()) }).await;
        assert!(!self.task.is_finished(), "a request has failed");
    }

    async fn end(self) {
        self.stop.cancel();
        self.task.await.expect("no request fails");
    }
}

/// An operator who types the commands of docs/guides/security.md. All servers read the same `cluster.key`.
struct Operator<'a> {
    directory: &'a Path,
    fleet: Fleet,
    credential: String,
}

impl<'a> Operator<'a> {
    fn new(directory: &'a Path) -> Self {
        let settings = "log = \"info\"\ndurability = \"memory\"";
        let fleet = Fleet::new(&binary("dkvs-server"), directory, 3, settings);
        Self { directory, fleet, credential: String::new() }
    }

    async fn follow(&mut self, session: &str) {
        for typed in session.split("$ ").skip(1) {
            let (line, expected) = typed.split_once('\n').unwrap();
            let line = line.split(" #").next().unwrap().trim();
            match line {
                "scp cluster.key other-server:" => {}
                "pkill -HUP dkvs-server" => {
                    let log = reload(&self.fleet).await;
                    assert!(!log.contains("the keys before stay in force"), "{log}");
                }
                "dkvs-server --config dkvs.toml" => self.start(),
                _ => match line
                    .strip_prefix("export DKVS_CREDENTIAL=$(")
                    .and_then(|line| line.strip_suffix(')'))
                {
                    Some(command) => self.credential = self.run(command).trim().to_owned(),
                    None => assert!(self.run(line).starts_with(expected.trim()), "{line}"),
                },
            }
        }
    }

    /// Starts the servers with the key, one after the other if they run.
    fn start(&mut self) {
        let all = self.fleet.all();
        all.iter().for_each(|&server| self.fleet.configure(server, "cluster_key = \"cluster.key\""));
        if !self.fleet.is_started(0) {
            return self.fleet.start(&all);
        }
        for server in all {
            assert!(self.fleet.terminate(server).success());
            self.fleet.start(&[server]);
        }
    }

    /// Runs a command of a shell. Repeats `dkvs-client` while the servers are starting.
    fn run(&self, line: &str) -> String {
        let binaries = binary("dkvs-client").parent().unwrap().to_owned();
        let start = Instant::now();
        loop {
            let mut shell = Command::new("sh");
            shell.args(["-c", line]).current_dir(self.directory).env("DKVS_CREDENTIAL", &self.credential);
            shell.env("PATH", format!("{}:/usr/local/bin:/usr/bin:/bin", binaries.display()));
            let output = shell.output().unwrap();
            if output.status.success() {
                return String::from_utf8(output.stdout).unwrap();
            }
            assert!(line.starts_with("dkvs-client ") && start.elapsed() < PATIENCE, "{line}: {output:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_of_the_security_page_work_in_their_order() {
    let page = include_str!("../../../docs/guides/security.md");
    let sessions = page.split("```console\n").skip(1).map(|block| block.split("```").next().unwrap());
    let [first_key, new_secret, late_key] = sessions.collect::<Vec<_>>()[..] else {
        panic!("three sessions")
    };
    let directory = tempfile::tempdir().unwrap();
    let mut operator = Operator::new(directory.path());
    operator.follow(first_key).await;
    operator.follow(new_secret).await;
    assert!(operator.run("dkvs-client get color").starts_with("OK green"));

    let directory = tempfile::tempdir().unwrap();
    let mut operator = Operator::new(directory.path());
    operator.fleet.start(&operator.fleet.all());
    operator.run("dkvs-client put color green");
    operator.follow(late_key).await;
    assert!(operator.run("dkvs-client get color").starts_with("OK green"));
    let client = dkvs::ClientConfig { timeout: Duration::from_millis(300), ..dkvs::ClientConfig::default() };
    let stranger = operator.fleet.client(client).await;
    assert!(stranger.get("color").await.is_err(), "a client without a credential");
}

/// The steps of docs/guides/security.md, under load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_secret_is_replaced_without_a_failed_request() {
    let directory = tempfile::tempdir().unwrap();
    let mut secrets = secrets();
    write_key(directory.path(), &secrets);
    let settings = "cluster_key = \"cluster.key\"\nlog = \"info\"\ndurability = \"memory\"";
    let (fleet, _) = fleet_with_front_ends(directory.path(), settings);
    let old = client(&fleet, &secrets, "old").await;
    let load = Load::start(client(&fleet, &secrets, "shop").await, "a");
    load.go_on().await;
    let seen = old.put("seen", "1").await.unwrap().context().clone();

    secrets.add([9; 32]);
    write_key(directory.path(), &secrets);
    reload(&fleet).await;
    load.go_on().await;

    secrets.use_first(2);
    write_key(directory.path(), &secrets);
    reload(&fleet).await;
    load.go_on().await;
    let new = client(&fleet, &secrets, "new").await;
    for status in new.statuses(PATIENCE).await.1 {
        let status = status.unwrap();
        assert_eq!((status.secret, &status.secrets_shown[..]), (2, &[1, 2][..]));
    }
    let mut status = Command::new(binary("dkvs-client"));
    status.args(["--connect", &fleet.address(0).to_string(), "status"]);
    status.env("DKVS_CREDENTIAL", &*secrets.credential(Role::Admin, "operator").line());
    let status = tokio::task::spawn_blocking(move || status.output().unwrap()).await.unwrap();
    let shown = String::from_utf8_lossy(&status.stdout);
    assert_eq!(shown.matches("2 (also 1)").count(), 3, "{status:?}");
    new.put("seen", "2").context(&seen).await.expect("its secret is accepted");
    let later = Load::start(new.clone(), "b");
    later.go_on().await;
    load.end().await;

    secrets.drop_unused(1);
    write_key(directory.path(), &secrets);
    reload(&fleet).await;
    later.go_on().await;
    later.end().await;
    let refused = new.put("seen", "3").context(&seen).await.unwrap_err().to_string();
    assert!(refused.contains("get the key again"), "{refused}");
    let refused = timeout(PATIENCE / 60, old.get("a")).await;
    assert!(!matches!(refused, Ok(Ok(_))), "its secret is gone: {refused:?}");
}

/// The steps of docs/guides/security.md for a cluster that has run without a key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_gets_its_first_key() {
    let directory = tempfile::tempdir().unwrap();
    let (mut fleet, front_ends) =
        fleet_with_front_ends(directory.path(), "log = \"info\"\ndurability = \"memory\"");
    let config =
        dkvs::ClientConfig { timeout: PATIENCE, silence_max: SILENCE_MAX, ..dkvs::ClientConfig::default() };
    let open = fleet.client(config).await;
    let mut secrets = Secrets::beside_open([7; 32]);
    write_key(directory.path(), &secrets);
    for server in fleet.all() {
        fleet.terminate(server);
        fleet.configure(server, "cluster_key = \"cluster.key\"");
        fleet.start(&[server]);
        eventually("all servers reach each other", || async { open.put("a", "v").w(3).await.ok() }).await;
    }
    let old = Load::start(open.clone(), "a");
    let shop = client(&fleet, &secrets, "shop").await;
    let new = Load::start(shop, "b");
    old.go_on().await;
    new.go_on().await;

    secrets.use_first(1);
    write_key(directory.path(), &secrets);
    reload(&fleet).await;
    old.go_on().await;
    new.go_on().await;
    old.end().await;
    assert_eq!(http(front_ends[0], "GET /v2/keys/a", &[], b"").status, 200);

    secrets.drop_unused(0);
    write_key(directory.path(), &secrets);
    reload(&fleet).await;
    new.go_on().await;
    new.end().await;
    assert_eq!(http(front_ends[0], "GET /v2/keys/a", &[], b"").status, 401);
    let refused = timeout(PATIENCE / 60, open.get("a")).await;
    assert!(!matches!(refused, Ok(Ok(_))), "it has no credential: {refused:?}");
}

#[tokio::test]
async fn a_revoked_client_is_cut_off_at_once_and_a_wrong_file_changes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    write_key(directory.path(), &secrets());
    let settings = "cluster_key = \"cluster.key\"\nlog = \"info\"";
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 1, settings);
    let front_end = SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
    fleet.configure(0, &format!("redis = \"{front_end}\""));
    fleet.start(&[0]);
    let connect = async |name| {
        let mut client = RawClient::connect(front_end).await;
        let credential = secrets().credential(Role::Write, name);
        (client.ask(&format!("AUTH {}", &*credential.line())).await, client)
    };
    let (mut shop, mut eve) = (connect("shop").await.1, connect("eve").await.1);
    let native = client(&fleet, &secrets(), "eve").await;
    assert_eq!((shop.ask("SET a 1").await, eve.ask("GET a").await), ("OK".into(), "1".into()));
    assert!(native.get("a").await.is_ok());

    fleet.configure(0, "revoked = [\"eve\"]");
    reload(&fleet).await;
    assert_eq!(eve.line().await, None, "the connection is closed");
    assert!(connect("eve").await.0.starts_with("WRONGPASS"));
    let refused = timeout(PATIENCE / 60, native.get("a")).await;
    assert!(!matches!(refused, Ok(Ok(_))), "{refused:?}");

    fs::write(directory.path().join("cluster.key"), "1 x").unwrap();
    let log = reload(&fleet).await;
    assert!(log.contains("cluster.key, line 1: ") && log.contains("send SIGHUP again"), "{log}");
    assert_eq!((shop.ask("GET a").await, connect("shop").await.0), ("1".into(), "OK".into()));
    assert!(connect("eve").await.0.starts_with("WRONGPASS"));
}
