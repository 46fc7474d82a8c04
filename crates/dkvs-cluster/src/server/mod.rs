//! One server, as programs see it. `life_cycle` starts and stops it, and `parts` follows the views in between.
//!
//! A [`Server`] stays on the thread that started it, inside a `LocalSet`. [`Hosted`](crate::Hosted) gives it a
//! dedicated thread, and a handle that any thread can use.
//!
//! [`Server::start`] puts the socket and the store behind trait objects. So nothing else in this crate is generic, and
//! the server is compiled once for the program, the tests and the simulator.

mod life_cycle;

mod startup;

mod parts;

pub(crate) mod hosted;

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkvs_core::causal::record::Record;
use dkvs_core::membership::view::View;
use dkvs_metrics::Level;
use dkvs_net::{DynSocket, Socket};
use dkvs_replica::{ReplicaError, WallClock};
use dkvs_storage::{DynStore, Start, Store, StoreError};

use self::life_cycle::ServerCore;
use crate::config::ServerConfig;
use crate::observation::metrics::Metrics;

/// A running server. Dropping it without [`Server::stop`] is equivalent to a crash.
pub struct Server<S: Socket, T: Store> {
    core: ServerCore,
    types: PhantomData<fn() -> (S, T)>,
}

impl<S: Socket, T: Store> std::fmt::Debug for Server<S, T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Server({})", self.local_addr())
    }
}

impl<S: Socket, T: Store> Server<S, T> {
    /// Starts serving on `socket` from `store`, in the current `LocalSet`. `start` says how the store's last run ended.
    /// The `initial` pairs are stored before the first request, and any put supersedes them.
    ///
    /// The configured ring applies until all its servers have met. From then on the stored view applies.
    ///
    /// # Errors
    /// When the store cannot be read or written, or its view is invalid or needs a newer protocol.
    pub async fn start(
        socket: S,
        store: T,
        start: Start,
        initial: Vec<(Bytes, Bytes)>,
        config: ServerConfig,
    ) -> Result<Self, ReplicaError> {
        let starting =
            ServerCore::start(DynSocket::new(socket), DynStore::new(store), start, initial, config);
        Ok(Self { core: starting.await?, types: PhantomData })
    }

    /// Waits until a *lone* server, a cluster of one, accepts commands on registers. It first waits for a cluster that
    /// may claim it as a member. Any other server waits until it has asked its peers for the revoked clients.
    pub(crate) async fn settle_alone(&self) {
        self.core.settle_alone().await;
    }

    /// The address that the server listens on.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.core.local_addr()
    }

    /// The in-process connection to this server, for clients in the same process.
    #[must_use]
    pub fn local(&self) -> dkvs_net::LocalServer {
        self.core.local()
    }

    /// The server's metrics. Any thread may read them.
    #[must_use]
    pub fn metrics(&self) -> Arc<Metrics> {
        self.core.metrics()
    }

    /// The time that this server uses for registers, for the clients of its front ends. Any thread may read it.
    #[must_use]
    pub fn cluster_clock(&self) -> WallClock {
        self.metrics().clock.as_wall_clock()
    }

    /// Like [`Self::cluster_clock`], but the earlier time if two clocks disagree.
    #[must_use]
    pub fn earliest_clock(&self) -> WallClock {
        self.metrics().clock.as_earliest_clock()
    }

    /// The newest view that this server knows, and whether it serves in it.
    #[must_use]
    pub fn standing(&self) -> (View, bool) {
        self.core.standing()
    }

    /// Gives a joining server its cluster's view, as a member would.
    ///
    /// # Errors
    /// When the view does not list this server, or the store failed.
    pub async fn join(&self, view: &View) -> Result<(), ReplicaError> {
        self.core.join(view).await
    }

    /// This server's committed record of a key.
    ///
    /// # Errors
    /// When the record is corrupt, or the store failed.
    pub async fn fetch(&self, key: &Bytes) -> Result<Record, ReplicaError> {
        self.core.fetch(key).await
    }

    /// The current and peak level of each bounded queue, cache and budget.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        self.core.levels()
    }

    /// Shuts down gracefully. Within `grace`, requests in flight finish, and clients that have written in the last
    /// second are sent to other servers. Owners that have not replied get hints. Then the store is synced and closed.
    /// After `Ok` the data directory may be marked clean.
    ///
    /// # Errors
    /// When the store cannot guarantee that everything is on disk.
    pub async fn stop(&self, grace: Duration) -> Result<(), StoreError> {
        self.core.stop(grace).await
    }
}

impl<S: Socket, T: Store> Drop for Server<S, T> {
    fn drop(&mut self) {
        self.core.abort();
    }
}
