//! The client and its settings. Each kind of request adds its methods in its own file.
//!
//! An `async fn` is compiled again in each crate that awaits it, so the larger operations return boxed futures.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerIndex, ServerList};
use dkvs_driver::{ClientConfig, Driver, Error};
use dkvs_metrics::Level;
use dkvs_net::{Addresses, Socket};
use futures::future::BoxFuture;

/// A client of a cluster. Clones are cheap, share one port, and can be used concurrently.
#[derive(Clone)]
pub struct Client {
    pub(crate) driver: Driver,
}

impl Client {
    /// Connects to the cluster of the server at `HOST:PORT`. Given several servers, separated by commas, it needs an
    /// answer from only one of them.
    ///
    /// # Errors
    /// [`Error::Usage`] if an address is malformed. [`Error::Unavailable`], with a reason for each server, if none
    /// answers.
    pub async fn connect(servers: &str) -> Result<Self, Error> {
        Self::connect_with(servers, ClientConfig::default()).await
    }

    /// Like [`Client::connect`], but with these settings.
    ///
    /// # Errors
    /// The same as for [`Client::connect`].
    pub fn connect_with(servers: &str, config: ClientConfig) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move { Driver::connect_with(servers, config).await.map(Self::from) })
    }

    /// Creates a client from the list in a `servers.txt`, without contacting any server. A server whose name does not
    /// resolve counts as down, and the client resolves it again later.
    ///
    /// # Errors
    /// [`Error::Connect`] if no local port can be bound.
    pub async fn with_servers(servers: ServerList, config: ClientConfig) -> Result<Self, Error> {
        Driver::with_servers(servers, config).await.map(Self::from)
    }

    /// Creates a client on a custom socket, for simulations or for servers whose addresses differ from their names.
    /// `addresses` follows the order of the ring's servers: a vector of fixed addresses, or [`Addresses`] that may
    /// change.
    ///
    /// # Errors
    /// [`Error::Usage`] if the numbers of addresses and servers differ, or a setting is out of range.
    pub fn with_socket(
        socket: impl Socket,
        ring: Ring,
        addresses: impl Into<Addresses>,
        defaults: Option<Quorum>,
        config: ClientConfig,
    ) -> Result<Self, Error> {
        Driver::with_socket(socket, ring, addresses, defaults, config).map(Self::from)
    }

    /// A clone whose requests and listings have this scope, unless they choose one.
    #[must_use]
    pub fn in_scope(&self, scope: Scope) -> Self {
        self.driver.in_scope(scope).into()
    }

    /// The scope of requests that do not choose one: this clone's scope if it has one, and otherwise the cluster's.
    #[must_use]
    pub fn scope(&self) -> Scope {
        self.driver.scope()
    }

    /// Sets the datacenter of the client and all its clones. Call this before the first operation. Otherwise the client
    /// chooses the datacenter that is nearest at that time.
    ///
    /// # Errors
    /// [`Error::Usage`] if the cluster has no such datacenter.
    pub async fn set_datacenter(&self, name: &str) -> Result<(), Error> {
        self.driver.set_datacenter(name).await
    }

    /// The client's datacenter. `None` if the cluster has none, or the client has yet to find the nearest.
    #[must_use]
    pub fn datacenter(&self) -> Option<String> {
        self.driver.datacenter()
    }

    /// The current ring. A membership change replaces it, and a [`ServerIndex`] is valid in one ring only.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        self.driver.ring()
    }

    /// Fetches the ring, and adopts it if it is newer than the client's. Reads and writes do this when they need to.
    /// Call it before [`Client::ring`] if the client was created from a server list that may be stale.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no server answers.
    pub fn refresh(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.driver.refresh()
    }

    /// The address of a server of the ring; `None` while its name does not resolve.
    #[must_use]
    pub fn address(&self, server: ServerIndex) -> Option<SocketAddr> {
        let snapshot = self.driver.snapshot();
        if snapshot.knows(server) { snapshot.address_of(server).ok() } else { None }
    }

    /// The quorum of a request with this N, R and W; `None` takes the default. During a membership change this is the
    /// quorum in the new layout, and requests also need one in the old layout. With datacenters it is the quorum in the
    /// client's own datacenter, or among all owners if the [scope](Client::scope) is `global`.
    ///
    /// # Errors
    /// [`Error::Usage`] if the numbers are impossible on this ring.
    pub fn quorum(&self, n: Option<usize>, r: Option<usize>, w: Option<usize>) -> Result<Quorum, Error> {
        Ok(self.driver.snapshot().quorum(self.driver.chosen(n, r, w))?)
    }

    /// The longest value that this client writes, in bytes.
    #[must_use]
    pub fn value_len_max(&self) -> usize {
        self.driver.config().value_len_max
    }

    /// This client's id in the records that it writes. Each record also carries a sequence number, which starts at 0
    /// with the client's first put or delete.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.driver.id()
    }

    /// The default timeout of an operation.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.driver.timeout()
    }

    /// The current use and the high-water mark of each bounded resource, such as a queue.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        self.driver.levels()
    }

    /// The engine below this client, for the programs of DKVS itself. Any release may change it.
    #[must_use]
    pub fn driver(&self) -> &Driver {
        &self.driver
    }
}

impl From<Driver> for Client {
    fn from(driver: Driver) -> Self {
        Self { driver }
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Client of {:?}", self.ring())
    }
}
