//! Job queues run unchanged on three real servers that are set up as in production: with a cluster key, TLS, and the
//! credential that `dkvs-server plan` makes for applications.
//!
//! `clients/` has the programs. They take the URLs of the front ends, which lack a database unless several
//! programs share the servers.

use std::net::SocketAddr;
use std::process::{Command, Stdio};

use dkvs::{Client, ClientConfig, EndpointConfig};
use dkvs_auth::{Keys, Role};
use dkvs_tests::fleet::Fleet;
use dkvs_tests::keys::{credential, secrets, write_key};
use dkvs_tests::processes::{Process, binary};
use dkvs_tests::tls::{CertificateDer, ask_encrypted, write_certificate};
use dkvs_tests::{PATIENCE, eventually};
use tempfile::TempDir;

use crate::redis_clients::applications_tier2::{client_program, expect_done};

/// The modules of Laravel's queue.
pub(crate) const LARAVEL: &[&str] =
    &["Illuminate/Queue/autoload.php", "Illuminate/Redis/autoload.php", "Predis/autoload.php"];

/// Three servers with a cluster key and a certificate, whose registers are ready.
pub(crate) struct SecuredServers {
    pub(crate) fleet: Fleet,
    front_ends: Vec<SocketAddr>,
    certificate: CertificateDer<'static>,
    pub(crate) directory: TempDir,
}

impl SecuredServers {
    pub(crate) async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        write_key(directory.path(), &secrets());
        let certificate = write_certificate(directory.path());
        let settings = "cluster_key = \"cluster.key\"\ntls_cert = \"tls.crt\"\ntls_key = \"tls.key\"";
        let mut fleet = Fleet::new(&binary("dkvs-server"), directory.path(), 3, settings);
        let front_ends = fleet.configure_redis();
        fleet.start(&fleet.all());
        let keys = Keys::client(secrets().credential(Role::Admin, "test"));
        let endpoint = EndpointConfig { keys, ..EndpointConfig::default() };
        let config = ClientConfig { timeout: PATIENCE, endpoint, ..ClientConfig::default() };
        let client = Client::connect_with(&fleet.address(0).to_string(), config).await.unwrap();
        client.register(1, "ready").set("yes").await.unwrap();
        fleet.wait_for_votes(&client).await;
        Self { fleet, front_ends, certificate, directory }
    }

    /// The URL with which an application reaches a server.
    pub(crate) fn url(&self, server: usize) -> String {
        format!("rediss://:{}@{}", credential(Role::Write), self.front_ends[server])
    }

    /// Lets a program trust the servers' certificate, whether it uses OpenSSL or Node.js.
    pub(crate) fn be_trusted_by(&self, command: &mut Command) {
        let certificate = self.directory.path().join("tls.crt");
        command.env("SSL_CERT_FILE", &certificate).env("NODE_EXTRA_CA_CERTS", &certificate);
    }

    /// Starts a program with the URLs of all servers, which end with `path`.
    fn spawn(&self, mut command: Command, path: &str) -> Process {
        self.be_trusted_by(&mut command);
        command.args(self.fleet.all().into_iter().map(|server| self.url(server) + path));
        Process::spawn(&mut command, Stdio::piped())
    }

    /// Sends a command as an admin, and returns all replies on that connection.
    pub(crate) fn ask(&self, server: usize, command: &str) -> String {
        self.ask_as(Role::Admin, server, command)
    }

    fn ask_as(&self, role: Role, server: usize, command: &str) -> String {
        let request = format!("AUTH {}\r\n{command}\r\nQUIT\r\n", credential(role));
        ask_encrypted(self.front_ends[server], &self.certificate, &request).unwrap()
    }

    fn has_blocked_clients(&self, server: usize) -> bool {
        let info = self.ask(server, "INFO clients");
        assert!(info.contains("blocked_clients:"), "{info}");
        !info.contains("blocked_clients:0")
    }
}

/// Runs a program that needs these modules against a new cluster.
async fn passes(program: &str, modules: &[&str]) {
    let Some(command) = client_program(program, modules) else { return };
    let servers = SecuredServers::start().await;
    let ended = servers.spawn(command, "").wait();
    expect_done(program, &ended);
}

/// The program uses Sentinel. It runs a round of jobs, logs `idle`, waits for SIGUSR1, and runs another round. In
/// between, the server of its blocked workers is killed.
async fn outlasts_its_server(program: &str, module: &str) {
    let Some(command) = client_program(program, &[module]) else { return };
    let mut servers = SecuredServers::start().await;
    let queue = servers.spawn(command, "");
    queue.wait_for_log("idle");
    let with_workers =
        async || servers.fleet.all().into_iter().find(|&server| servers.has_blocked_clients(server));
    let victim = eventually("a blocked worker", with_workers).await;
    servers.fleet.kill(&[victim]);
    let ended = queue.end_with("USR1");
    expect_done(program, &ended);
}

#[tokio::test]
async fn celery_runs_its_broker_and_chords_with_default_settings() {
    passes("celery_broker.py", &["celery", "redis"]).await;
}

#[tokio::test]
async fn bull_orders_delays_and_retries_jobs_with_default_settings() {
    passes("bull_jobs.js", &["bull"]).await;
}

#[tokio::test]
async fn bullmq_runs_flows_delays_and_retries_and_reports_their_events() {
    passes("bullmq_jobs.js", &["bullmq", "ioredis"]).await;
}

#[tokio::test]
async fn rq_keeps_the_result_of_each_attempt() {
    passes("rq_jobs.py", &["rq"]).await;
}

#[tokio::test]
async fn a_consumer_claims_the_entries_of_one_that_died() {
    passes("redis_py_group.py", &["redis"]).await;
}

#[tokio::test]
async fn dramatiq_delays_retries_and_keeps_dead_letters() {
    passes("dramatiq_actors.py", &["dramatiq", "redis"]).await;
}

#[tokio::test]
async fn arq_drops_only_duplicate_jobs() {
    passes("arq_jobs.py", &["arq"]).await;
}

#[tokio::test]
async fn node_resque_runs_schedules_and_retries_jobs() {
    passes("node_resque_jobs.js", &["node-resque"]).await;
}

#[tokio::test]
async fn laravel_runs_its_queue_and_its_funnel() {
    passes("laravel_queue.php", LARAVEL).await;
}

#[tokio::test]
async fn sidekiq_runs_schedules_and_retries_jobs() {
    outlasts_its_server("sidekiq_jobs.rb", "sidekiq").await;
}

#[tokio::test]
async fn huey_runs_schedules_and_retries_tasks() {
    outlasts_its_server("huey_tasks.py", "huey").await;
}

#[tokio::test]
async fn four_applications_run_side_by_side_in_the_databases_0_to_3_and_one_clears_only_its_own() {
    // These leave results or dead letters behind.
    let applications: [(&str, &[&str]); 4] = [
        ("celery_broker.py", &["celery", "redis"]),
        ("rq_jobs.py", &["rq"]),
        ("arq_jobs.py", &["arq"]),
        ("dramatiq_actors.py", &["dramatiq", "redis"]),
    ];
    let commands: Option<Vec<_>> =
        applications.iter().map(|(program, modules)| client_program(program, modules)).collect();
    let Some(commands) = commands else { return };
    let servers = SecuredServers::start().await;
    let start = |(db, command)| servers.spawn(command, &format!("/{db}"));
    let runs: Vec<_> = commands.into_iter().enumerate().map(start).collect();
    for (run, (program, _)) in runs.into_iter().zip(applications) {
        expect_done(program, &run.wait());
    }

    let have_keys = || {
        [0, 1, 2, 3].map(|db| {
            let replies = servers.ask(1, &format!("SELECT {db}\r\nDBSIZE"));
            let size = replies.lines().find_map(|line| line.strip_prefix(':'));
            size.unwrap_or_else(|| panic!("database {db}: {replies}")) != "0"
        })
    };
    assert_eq!(have_keys(), [true; 4]);
    assert_eq!(servers.ask_as(Role::Write, 0, "SELECT 1\r\nFLUSHDB"), "+OK\r\n".repeat(4));
    assert_eq!(have_keys(), [true, false, true, true]);
}
