//! The body of `dkvs-server`: reads the configuration, starts one or more servers, and runs until a signal.
//!
//! Given a server's name or a configuration file, it starts that server, or those of its machine. Otherwise it starts a
//! local cluster in one process.
//!
//! ```text
//!   args ──┐                      ┌─> local  ─┐
//!          ├─> config ─> settings ┤           ├─> listen ─> running (data directory, store, server) ─> banner
//!   file ──┤                      └─> single ─┘                                                          │
//!   env  ──┘                                           stop, mark the data directory clean <─ signals <──┘
//! ```
//!
//! All ports are bound before a data directory is touched, so a port conflict leaves nothing on disk. The banner
//! appears once all servers listen. SIGHUP reloads the cluster key, the revoked clients and the certificate.
//!
//! The subcommands run no server: `check` scans the data of a stopped server for corruption, `keygen` creates secrets
//! and credentials, `plan` writes the files of a cluster's machines, and `health` asks a running server.
//!
//! Exit status: 0 after a clean stop, 1 after a failure, 2 for a usage error, 130 if a second signal cut the stop
//! short.

mod alone;
mod args;

mod config;

mod environment;

mod variable_slips;

mod small_file;

mod owner;

mod load_credential;

mod settings;

mod memory;

mod descriptors;

mod logging;

mod stderr;

mod printable;

mod local;

mod far_link;

mod join;

mod machine;

mod single;

mod remembered;

mod listen;

mod front_ends;

mod front_end_thread;

mod absence_thread;

mod running;

mod advice;

mod banner;

mod signals;

mod reload;

mod notify;

mod health;

mod cgroup;
mod check;

mod keygen;

mod plan;

mod manual;

use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use dkvs_core::limits::KEY_LEN_MAX;

use crate::args::{Args, Command, Flags, LocalPlan, Plan, SinglePlan};
use crate::banner::Banner;
use crate::config::Config;
use crate::descriptors::Process;
use crate::far_link::FarLink;
use crate::front_ends::{Ports, Protocol};
use crate::memory::MemoryLimit;
use crate::reload::Reload;
use crate::running::Running;
use crate::settings::Settings;
use crate::signals::Signals;

/// The banner line for a cluster with a key.
const KEY_HINT: &str = "key     clients need a credential: dkvs-server keygen --client NAME --role ROLE";

const _: () = assert!(KEY_LEN_MAX == 32_768, "the help says how long a key may be");

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    end_at_any_panic();
    // All files that this program creates hold users' data.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let args = Args::try_parse().map_err(printable::escape_arguments);
    let (flags, plan) = args.and_then(Args::into_plan).unwrap_or_else(|error| error.exit());
    let ended = match plan {
        Plan::Command(Command::Check { data_dir }) => return check::run(&data_dir),
        Plan::Command(Command::Keygen(keygen)) => keygen::run(&keygen),
        Plan::Command(Command::Plan(options)) => plan::run(&options),
        Plan::Command(Command::Completions { shell }) => manual::completions(shell),
        Plan::Command(Command::Health(check)) => health::run(&check),
        Plan::Command(Command::Settings) => manual::settings(),
        Plan::Command(Command::Man) => manual::man(),
        Plan::Local(local) => run(&flags, Servers::Local(local)),
        Plan::Single(single) => run(&flags, Servers::Single(single)),
    };
    let status = match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            stderr::last_line(&format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    };
    stderr::flush();
    status
}

enum Servers {
    Local(LocalPlan),
    Single(SinglePlan),
}

fn run(flags: &Flags, servers: Servers) -> anyhow::Result<()> {
    let local_count = if let Servers::Local(local) = &servers { Some(local.servers.into()) } else { None };
    let has_datacenters = matches!(servers, Servers::Local(LocalPlan { has_datacenters: true, .. }));
    let server_count = |config: &Config| local_count.unwrap_or(config.servers_per_machine.into());
    // A *site* is a group of servers with front ends of its own: a datacenter of a local cluster, or else all servers
    // of the process.
    let site_count = if has_datacenters { local::DATACENTERS.len() } else { 1 };
    let find_limit = |config: &Config| MemoryLimit::find(config, server_count(config), site_count);
    #[cfg(target_os = "linux")]
    find_limit(&environment::peek_config(flags.config.as_deref())).restart_if_small();
    let mut config = environment::load_config(flags.config.as_deref())?;
    flags.override_in(&mut config);
    logging::start(flags.log.as_deref(), &config)?;
    environment::check_names(&config)?;
    config.data_dir.as_deref().into_iter().for_each(owner::create_files_as_owner_of);
    let count = server_count(&config);
    let limit = find_limit(&config);
    dkvs_metrics::memory::set(limit.memory, limit.source);
    let mut settings = Settings::new(config, limit.memory)?;
    tracing::info!(?limit, shares = ?settings.shares, "memory divided");
    let starting = notify::starting();

    // Each server has its own thread and runtime. This runtime waits for signals.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let result = runtime.block_on(async {
        let is_local = matches!(servers, Servers::Local(_));
        let mut ports = vec![Ports::bind(&settings.config, is_local, 0).await?];
        if has_datacenters {
            ports.push(Ports::bind(&settings.config, is_local, 1).await?);
        }
        let threads = settings
            .config
            .front_end_threads
            .unwrap_or_else(|| front_end_thread::default_count(count / ports.len()));
        let process = Process {
            servers: count,
            front_end_threads: threads * ports.len(),
            has_stores: settings.store.is_some(),
            has_redis: ports[0].has(Protocol::Redis),
            has_http: ports[0].has(Protocol::Http),
        };
        settings.connections = process.claim(settings.connections);
        let mut sites = vec![settings.clone()];
        if has_datacenters {
            sites.push(settings.beside());
        }
        let mut signals = Signals::new()?;
        let (servers, mut banner, _link) = Box::pin(start(servers, &sites, &mut signals)).await?;
        banner.hints.push(format!("memory  {limit}"));
        let names = banner.servers.iter().map(|row| row.name.clone());
        let own: Vec<_> = names.zip(&servers).map(|(name, server)| server.for_front_ends(name)).collect();
        let mut front_ends = Vec::new();
        for (number, (ports, own)) in ports.into_iter().zip(own.chunks(own.len() / sites.len())).enumerate() {
            let opened = ports.open(own, threads, &sites[number]).await?;
            let site = if has_datacenters {
                format!("  # in {}", local::DATACENTERS[number])
            } else {
                String::new()
            };
            banner.hints.extend(opened.hints().into_iter().map(|hint| with_remark(&hint, &site)));
            front_ends.push(opened);
        }
        if has_datacenters {
            banner.hints.push(FarLink::hint());
        }
        if settings.keys().has_secrets() {
            banner.hints.push(KEY_HINT.into());
        }
        let reload = Reload { config: flags.config.clone(), settings };
        reload.warn_if_open();
        drop(starting);
        running::until_signal(servers, front_ends, &banner, &reload, &signals).await
    });
    // All servers have stopped. Do not wait for the remaining tasks.
    runtime.shutdown_background();
    result
}

/// Adds a remark to the first line of a banner entry.
fn with_remark(hint: &str, remark: &str) -> String {
    let (first, rest) = hint.split_at(hint.find('\n').unwrap_or(hint.len()));
    [first, remark, rest].concat()
}

async fn start(
    servers: Servers,
    sites: &[Settings],
    signals: &mut Signals,
) -> anyhow::Result<(Vec<Running>, Banner, Option<FarLink>)> {
    let mut running = Vec::new();
    let started = match servers {
        Servers::Local(local) => local::start(&local, sites, signals, &mut running).await,
        Servers::Single(single) => {
            machine::start(single, &sites[0], signals, &mut running).await.map(|banner| (banner, None))
        }
    };
    if started.is_err() {
        // Otherwise their next start would report a crash. A failure to stop is logged.
        let _ = running::stop_all(std::mem::take(&mut running), sites[0].stop_grace).await;
    }
    let (banner, link) = started?;
    for server in &running {
        server.settle_alone().await;
    }
    Ok((running, banner, link))
}

/// Aborts the process on any panic. Tokio would catch a task's panic and leave the server running.
fn end_at_any_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // The report blocks if stderr is full, so a watchdog thread aborts regardless.
        let _ = std::thread::Builder::new().spawn(|| {
            std::thread::sleep(2 * stderr::STALL_MAX);
            std::process::abort();
        });
        report(panic);
        stderr::flush();
        // In-memory state may be inconsistent now. Aborting is safe, because a restart recovers from the WAL.
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    /// Tells the test that it runs as its own child process.
    const CHILD: &str = "DKVS_TEST_PANICS";

    #[tokio::test]
    async fn a_panic_in_a_task_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            super::end_at_any_panic();
            return drop(tokio::spawn(async { panic!("half of a change") }).await);
        }
        // The child may leave a core dump in its directory.
        let directory = tempfile::tempdir().unwrap();
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.args(["a_panic_in_a_task", "--nocapture"]).env(CHILD, "1").current_dir(&directory);
        let ended = child.output().unwrap();
        assert!(String::from_utf8_lossy(&ended.stderr).contains("half of a change"), "{ended:?}");
        assert!(!ended.status.success());
    }
}
