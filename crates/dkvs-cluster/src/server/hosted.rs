//! A [`Server`] on a dedicated thread, for multi-threaded programs.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::register::clocks::ReadTime;
use dkvs_net::{LocalServer, Socket};
use dkvs_replica::{ReplicaError, WallClock};
use dkvs_storage::{DynStore, Start, StoreError};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

use crate::config::ServerConfig;
use crate::observation::metrics::Metrics;
use crate::server::life_cycle::Server;

type Work = Box<dyn FnOnce(Rc<Server>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A server on a dedicated thread. Dropping it without [`Hosted::stop`] is equivalent to a crash.
///
/// A program should exit if that thread panics, as `dkvs-server` does with [`std::panic::set_hook`]. Tokio catches
/// panics in tasks, so the server would otherwise continue with half-updated state. A restart loses nothing.
pub struct Hosted {
    work: mpsc::UnboundedSender<Work>,
    local_addr: SocketAddr,
    local: LocalServer,
    metrics: Arc<Metrics>,
}

/// Why a hosted server did not start.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The thread or the socket could not be created.
    #[error("{0}")]
    System(#[from] io::Error),
    /// The server could not start on its data.
    #[error("{0}")]
    Replica(#[from] ReplicaError),
}

impl Hosted {
    /// Runs [`Server::start`] on a new thread. `open` runs there too, as a socket belongs to the runtime that made it.
    ///
    /// # Errors
    /// When the thread or the socket cannot be created, or the server cannot start on its data.
    pub async fn start<S: Socket>(
        open: impl FnOnce() -> io::Result<S> + Send + 'static,
        store: impl Into<DynStore> + Send + 'static,
        start: Start,
        initial: Vec<(Bytes, Bytes)>,
        config: ServerConfig,
    ) -> Result<Self, HostError> {
        let (work, mut to_do) = mpsc::unbounded_channel::<Work>();
        let (started, starting) =
            oneshot::channel::<Result<(SocketAddr, LocalServer, Arc<Metrics>), HostError>>();
        let name = format!("dkvs-{}", config.ring.servers()[config.me].name.port());
        std::thread::Builder::new().name(name).spawn(move || {
            let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(Err(error.into()))),
            };
            LocalSet::new().block_on(&runtime, async move {
                let serve = async { Ok(Server::start(open()?, store, start, initial, config).await?) };
                let server: Result<_, HostError> = serve.await;
                let server = match server {
                    Ok(server) => Rc::new(server),
                    Err(error) => return drop(started.send(Err(error))),
                };
                if started.send(Ok((server.local_addr(), server.local(), server.metrics()))).is_err() {
                    return;
                }
                while let Some(work) = to_do.recv().await {
                    spawn_local(work(server.clone()));
                }
            });
        })?;
        let gone = || HostError::System(io::Error::other("the server's thread has ended"));
        let (local_addr, local, metrics) = starting.await.map_err(|_| gone())??;
        Ok(Self { work, local_addr, local, metrics })
    }

    /// Waits until a *lone* server, a cluster of one, accepts commands on registers. On a new or copied store it first
    /// waits for a cluster that may claim it as a member, which takes longer than a client's default timeout. Any other
    /// server waits until it has asked its peers for the revoked clients. Call this before admitting clients.
    pub async fn settle_alone(&self) {
        self.with(|server| async move { server.settle_alone().await }).await;
    }

    /// The address that the server listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The in-process connection to the server, for clients in the same process.
    #[must_use]
    pub fn local(&self) -> &LocalServer {
        &self.local
    }

    /// The server's metrics. Reading them does not involve its thread.
    #[must_use]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// See [`Server::cluster_clock`].
    #[must_use]
    pub fn cluster_clock(&self) -> WallClock {
        self.metrics.clock.as_wall_clock()
    }

    /// See [`Server::cluster_time`].
    #[must_use]
    pub fn cluster_time(&self) -> ReadTime {
        self.metrics.clock.as_time()
    }

    /// Runs `work` with the server, on its thread. `None` when that thread has ended.
    pub async fn with<A: Send + 'static, F: Future<Output = A> + 'static>(
        &self,
        work: impl FnOnce(Rc<Server>) -> F + Send + 'static,
    ) -> Option<A> {
        let (done, result) = oneshot::channel();
        let work: Work = Box::new(move |server| {
            // The caller may have stopped waiting.
            Box::pin(async move { drop(done.send(work(server).await)) })
        });
        self.work.send(work).ok()?;
        result.await.ok()
    }

    /// Shuts down gracefully; see [`Server::stop`].
    ///
    /// # Errors
    /// Fails like [`Server::stop`], and also when the server's thread has ended.
    pub async fn stop(&self, grace: Duration) -> Result<(), StoreError> {
        let stopped = self.with(move |server| async move { server.stop(grace).await }).await;
        stopped.unwrap_or(Err(StoreError::Closed))
    }
}
