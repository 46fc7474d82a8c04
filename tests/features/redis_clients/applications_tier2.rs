//! Libraries that need scripts, collections or pub/sub run unchanged on three real servers.
//!
//! `clients/` has the programs, which also pass against Redis. They take the addresses of the front ends, which may end
//! with a database. Without a library its test prints `SKIPPED`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use dkvs::{Client, ClientConfig};
use dkvs_tests::PATIENCE;
use dkvs_tests::fleet::Fleet;
use dkvs_tests::processes::{Ended, Process, binary};
use dkvs_tests::tools::skip;

/// The command that runs a program of `tests/clients`. Calls [`skip`] and returns `None` if one of
/// these modules is not installed.
pub(crate) fn client_program(program: &str, modules: &[&str]) -> Option<Command> {
    // The checks only look for the modules, since loading some takes as long as their test.
    let (interpreter, check) = match Path::new(program).extension().and_then(|extension| extension.to_str()) {
        Some("py") => {
            ("python3", ["-c", "import sys, importlib.util as u; assert all(map(u.find_spec, sys.argv[1:]))"])
        }
        Some("php") => {
            ("php", ["-r", "while ($file = next($argv)) stream_resolve_include_path($file) or exit(1);"])
        }
        Some("rb") => ("ruby", ["-e", "ARGV.each { |name| Gem::Specification.find_by_name(name) }"]),
        _ => ("node", ["-e", "for (const name of process.argv.slice(1)) require.resolve(name)"]),
    };
    let command = || {
        let mut command = Command::new(interpreter);
        command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"));
        if std::env::var_os("NODE_PATH").is_none() {
            // Debian's npm and that of nodejs.org install programs for everybody in these directories.
            command.env("NODE_PATH", "/usr/local/lib/node_modules:/usr/lib/node_modules");
        }
        // arq requires an older redis-py than the other programs, so both may be installed in a folder of their own.
        if modules.contains(&"arq")
            && let Some(folder) = std::env::var_os("DKVS_ARQ_PATH")
        {
            command.env("PYTHONPATH", folder);
        }
        command
    };
    if !command().args(check).args(modules).output().is_ok_and(|output| output.status.success()) {
        skip(format_args!("there is no {interpreter} with {}", modules.join(", ")));
        return None;
    }
    let mut command = command();
    command.arg(program);
    Some(command)
}

/// Three servers whose registers are ready, and the addresses of their Redis front ends.
async fn servers(directory: &Path) -> (Fleet, Vec<SocketAddr>) {
    let mut fleet = Fleet::new(&binary("dkvs-server"), directory, 3, "");
    let front_ends = fleet.configure_redis();
    fleet.start(&fleet.all());
    let config = ClientConfig { timeout: PATIENCE, ..ClientConfig::default() };
    let client = Client::connect_with(&fleet.address(0).to_string(), config).await.unwrap();
    client.register(1, "ready").set("yes").await.unwrap();
    fleet.wait_for_votes(&client).await;
    (fleet, front_ends)
}

/// Runs a program that needs these modules against a new cluster, with its default URL.
async fn passes(program: &str, modules: &[&str]) {
    passes_at(&[""], program, modules).await;
}

/// Like [`passes`], beside a second run on registers. docs/reference/support.md says which libraries can use those.
async fn also_passes_on_registers(program: &str, modules: &[&str]) {
    passes_at(&["", "/101"], program, modules).await;
}

/// Runs the program once for each path of a URL, all at the same time.
async fn passes_at(paths: &[&str], program: &str, modules: &[&str]) {
    let commands: Option<Vec<_>> = paths.iter().map(|_| client_program(program, modules)).collect();
    let Some(commands) = commands else { return };
    let directory = tempfile::tempdir().unwrap();
    let (_fleet, front_ends) = servers(directory.path()).await;
    let mut runs = Vec::new();
    for (mut command, path) in commands.into_iter().zip(paths) {
        command.args(front_ends.iter().map(|address| format!("{address}{path}")));
        runs.push((path, Process::spawn(&mut command, Stdio::piped())));
    }
    for (path, run) in runs {
        expect_done(&format!("{program} at {path:?}"), &run.wait());
    }
}

/// Checks that a program of `tests/clients` has found everything in order.
pub(crate) fn expect_done(program: &str, ended: &Ended) {
    assert_eq!((ended.status, &*ended.stdout), (Some(0), "done\n"), "{program} says:\n{}", ended.stderr);
}

#[tokio::test]
async fn the_lock_of_redis_py_excludes() {
    also_passes_on_registers("redis_py_lock.py", &["redis"]).await;
}

#[tokio::test]
async fn the_cache_of_redis_py_stays_fresh_once_its_check_of_the_version_is_lowered() {
    passes("redis_py_cache.py", &["redis"]).await;
}

#[tokio::test]
async fn django_redis_caches_counts_locks_and_keeps_sessions() {
    passes("django_redis_cache.py", &["django_redis"]).await;
}

#[tokio::test]
async fn flask_limiter_keeps_an_exact_limit_in_fixed_moving_and_sliding_windows() {
    also_passes_on_registers("flask_rate_limits.py", &["flask_limiter", "redis"]).await;
}

#[tokio::test]
async fn celery_delivers_results_of_tasks_groups_and_polled_chords() {
    also_passes_on_registers("celery_results.py", &["celery", "redis"]).await;
}

#[tokio::test]
async fn redlock_excludes_on_one_resource_and_on_two() {
    also_passes_on_registers("redlock_locks.js", &["redlock", "ioredis"]).await;
}

#[tokio::test]
async fn rate_limiter_flexible_keeps_an_exact_limit() {
    also_passes_on_registers("rate_limiter_flexible.js", &["rate-limiter-flexible", "ioredis"]).await;
}

#[tokio::test]
async fn two_socket_io_servers_act_as_one() {
    let modules = ["socket.io", "socket.io-client", "@socket.io/redis-adapter", "ioredis", "redis"];
    passes("socket_io.js", &modules).await;
}
