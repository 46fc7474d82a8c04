//! A real Redis and real clients agree with the front ends on credentials and TLS.

use std::net::SocketAddr;
use std::process::Command;

use dkvs_auth::Role;
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::Process;
use dkvs_tests::redis::{RawClient, RedisFrontEnd};
use dkvs_tests::tls::{ask_encrypted, write_certificate};
use dkvs_tests::tools::{has_tool, skip};
use dkvs_tests::{Cluster, Plan, free_ports};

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
