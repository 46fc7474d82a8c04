//! The life cycle of one server, from opening its data to a clean stop.
//!
//! A stop drains the front ends and then the servers, closes the store, and marks the data directory clean. If any of
//! that fails, the mark is missing and the next start counts as unclean.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use bytes::Bytes;
use dkvs_cluster::{HostError, Hosted, ReplicaError, ServerConfig};
use dkvs_core::membership::view::View;
use dkvs_core::ring::servers::ServerName;
use dkvs_net::{Addresses, Bound};
use dkvs_storage::{DataDir, DataDirError, DiskConfig, DiskStore, DynStore, MemoryStore, Start, Store};
use tokio::task::{JoinSet, spawn_blocking};

use crate::advice::{store_advice, with_advice, with_migration_advice, with_store_advice};
use crate::banner::Banner;
use crate::config::millis;
use crate::front_ends::{FrontEnds, OwnServer};
use crate::notify;
use crate::reload::Reload;
use crate::signals::{Asked, Signals};

/// The opened data of a server.
pub(crate) enum Data {
    Disk {
        dir: DataDir,
        store: Arc<DiskStore>,
        start: Start,
    },
    /// In memory, lost when the process ends.
    Memory,
}

impl Data {
    /// Opens the directory at `path` for the server called `owner`, and the store in it.
    pub(crate) async fn open(path: PathBuf, owner: String, config: DiskConfig) -> anyhow::Result<Self> {
        // Opening runs on a blocking thread, because replaying the WAL may take a second.
        spawn_blocking(move || Self::open_blocking(&path, &owner, &config)).await?
    }

    fn open_blocking(path: &Path, owner: &str, config: &DiskConfig) -> anyhow::Result<Self> {
        let began = Instant::now();
        let (dir, store, start) = match DataDir::open(path, owner) {
            Ok((dir, start)) => {
                let store = DiskStore::open(&dir.store_path(), config).map_err(with_store_advice)?;
                (dir, store, start)
            }
            Err(DataDirError::OlderFormat { .. }) => {
                dkvs_migrate::migrate(path, owner, config).map_err(with_migration_advice)?
            }
            Err(error) => return Err(with_advice(error)),
        };
        let took_ms = millis(began.elapsed());
        let path = path.display();
        match start {
            Start::New | Start::Clean => tracing::info!(%path, ?start, took_ms, "data opened"),
            Start::Unclean => tracing::warn!(
                %path,
                took_ms,
                "recovered after a crash, or after a copy of the data; no action needed"
            ),
        }
        Ok(Self::Disk { dir, store: Arc::new(store), start })
    }

    /// The membership view in the store, if it holds one.
    pub(crate) async fn view(&self) -> anyhow::Result<Option<View>> {
        let Self::Disk { dir, store, .. } = self else { return Ok(None) };
        let view = dkvs_cluster::view_in(&**store).await;
        view.map_err(|error| {
            anyhow!("cannot start on {}: {error}{}", dir.path().display(), store_advice(&error))
        })
    }

    /// Closes data that no server has run on, and restores its clean-shutdown mark.
    pub(crate) async fn close(self) -> anyhow::Result<()> {
        let Self::Disk { dir, store, start } = self else { return Ok(()) };
        store.close().await?;
        drop(store);
        match start {
            Start::Clean => Ok(spawn_blocking(|| dir.mark_clean()).await??),
            Start::New | Start::Unclean => Ok(()),
        }
    }

    /// How the last process that used the data ended.
    pub(crate) fn start(&self) -> Start {
        match self {
            Self::Disk { start, .. } => *start,
            Self::Memory => Start::New,
        }
    }

    /// The data directory; `None` in memory.
    pub(crate) fn path(&self) -> Option<&Path> {
        match self {
            Self::Disk { dir, .. } => Some(dir.path()),
            Self::Memory => None,
        }
    }
}

/// The name of a server's data directory. It avoids colons, which some file systems forbid.
pub(crate) fn directory_name(name: &ServerName) -> String {
    format!("{}-{}", name.host(), name.port()).replace(':', "_")
}

/// A running server, with its data directory.
pub(crate) struct Running {
    server: Hosted,
    /// Holds the directory's lock. `None` in memory.
    dir: Option<DataDir>,
    addresses: Addresses,
}

impl Running {
    pub(crate) async fn start(
        port: Bound,
        data: Data,
        initial: Vec<(Bytes, Bytes)>,
        mut config: ServerConfig,
    ) -> anyhow::Result<Self> {
        if let Data::Disk { dir, .. } = &data {
            config.is_original = dir.is_original();
            config.has_old_numbers = dir.has_old_numbers().map_err(with_advice)?;
        }
        let failed = |error| {
            let advice = match &error {
                HostError::Replica(ReplicaError::Storage(error)) => store_advice(error),
                HostError::Replica(ReplicaError::Refused(_) | ReplicaError::Damaged)
                | HostError::System(_) => "",
            };
            anyhow!("cannot start on {}: {error}{advice}", config.data_dir)
        };
        let start = data.start();
        let (dir, store) = match &data {
            Data::Disk { dir, store, .. } => (Some(dir), DynStore::from(Arc::clone(store))),
            Data::Memory => (None, DynStore::from(MemoryStore::new())),
        };
        // `mark_running` records that this directory is the original, and not a copy that may lack Paxos votes. A copy
        // gets that mark only after the server has stored that it started from a copy, so a crash in between cannot
        // hide it.
        let is_copy = start == Start::Unclean && !config.is_original;
        let mark_running = || {
            if let Some(Err(error)) = dir.map(DataDir::mark_running) {
                tracing::warn!(%error, "after a crash this server will not vote on registers until all others answer");
            }
        };
        if !is_copy {
            mark_running();
        }
        let started = Hosted::start(|| port.open(), store, start, initial, config.clone()).await;
        if let Err(error @ HostError::Replica(ReplicaError::Refused(_))) = started {
            data.close().await?;
            return Err(failed(error));
        }
        let server = started.map_err(failed)?;
        if is_copy {
            mark_running();
        }
        let dir = if let Data::Disk { dir, .. } = data { Some(dir) } else { None };
        Ok(Self { server, dir, addresses: config.addresses })
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// Waits until a server that is alone in its cluster accepts commands on registers. See [`Hosted::settle_alone`].
    pub(crate) async fn settle_alone(&self) {
        self.server.settle_alone().await;
    }

    /// Gives a joining server its cluster's view.
    pub(crate) async fn join(&self, view: View) -> anyhow::Result<()> {
        let joined = self.server.with(move |server| async move { server.join(&view).await }).await;
        Ok(joined.context("the server's thread has ended")??)
    }

    pub(crate) fn for_front_ends(&self, name: ServerName) -> OwnServer {
        OwnServer {
            name,
            address: self.local_addr(),
            local: self.server.local().clone(),
            metrics: self.server.metrics().clone(),
            cluster_time: self.server.cluster_time(),
            latest_clock: self.server.cluster_clock(),
            addresses: self.addresses.clone(),
        }
    }

    /// Stops the server. After `Ok`, all acknowledged writes are on disk, and the directory is marked clean.
    async fn stop(self, grace: Duration) -> anyhow::Result<()> {
        let address = self.local_addr();
        let Self { server, dir, .. } = self;
        let stopped = server.stop(grace).await;
        stopped.map_err(|error| anyhow!("{address} could not write all data to disk: {error}"))?;
        drop(server);
        let Some(dir) = dir else { return Ok(()) };
        let marked = spawn_blocking(|| dir.mark_clean()).await?;
        marked.map_err(|error| anyhow!("{address} could not mark its data directory clean: {error}"))
    }
}

/// Prints the banner, waits for a stop signal, and stops all servers.
pub(crate) async fn until_signal(
    servers: Vec<Running>,
    front_ends: Vec<FrontEnds>,
    banner: &Banner,
    reload: &Reload,
    signals: &Signals,
) -> anyhow::Result<()> {
    // After a stop signal during the start, neither the banner nor systemd announces that the server is ready.
    if !signals.stop().is_cancelled() {
        banner.print();
        notify::ready();
    }
    while signals.next().await == Asked::Reload {
        notify::reloading();
        reload.run();
        notify::ready();
    }
    notify::stopping();
    tracing::info!("stopping");
    drop(front_ends);
    stop_all(servers, reload.settings.stop_grace).await?;
    tracing::info!("stopped");
    banner.print_stopped();
    Ok(())
}

/// Stops the servers concurrently. Returns the first error once all have stopped.
pub(crate) async fn stop_all(servers: Vec<Running>, grace: Duration) -> anyhow::Result<()> {
    let mut stops = JoinSet::new();
    for server in servers {
        stops.spawn(server.stop(grace));
    }
    let mut result = Ok(());
    while let Some(stopped) = stops.join_next().await {
        if let Err(error) = stopped.unwrap_or_else(|panic| Err(panic.into())) {
            tracing::error!(error = format_args!("{error:#}"), "the server did not stop cleanly");
            result = result.and(Err(error));
        }
    }
    result
}
