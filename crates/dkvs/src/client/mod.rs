//! The client's public type. Each operation adds its methods in its own file.

pub(crate) mod config;
mod connect;
pub(crate) mod core;

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dkvs_core::quorum::Quorum;
use dkvs_core::quorum::scope::Scope;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::ServerIndex;
use dkvs_metrics::Level;
use dkvs_net::{Addresses, DynSocket, Port, Socket};

use crate::client::config::ClientConfig;
use crate::client::core::ClientCore;
use crate::error::Error;
use crate::routing::snapshot::Snapshot;

/// A client of a cluster. Clones are cheap, share one port, and can be used concurrently.
pub struct Client<S: Socket = Port> {
    pub(crate) core: ClientCore,
    socket: PhantomData<fn() -> S>,
}

impl<S: Socket> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self::of(self.core.clone())
    }
}

impl<S: Socket> std::fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.core.fmt(f)
    }
}

impl<S: Socket> Client<S> {
    /// Creates a client on a custom socket, for simulations or for servers whose addresses differ from their names.
    /// `addresses` follows the order of the ring's servers: a vector of fixed addresses, or [`Addresses`] that may
    /// change.
    ///
    /// # Errors
    /// [`Error::Usage`] if the numbers of addresses and servers differ, or a setting is out of range.
    pub fn with_socket(
        socket: S,
        ring: Ring,
        addresses: impl Into<Addresses>,
        defaults: Option<Quorum>,
        config: ClientConfig,
    ) -> Result<Self, Error> {
        let addresses = addresses.into();
        if addresses.len() != ring.servers().len() {
            let given = addresses.len();
            let servers = ring.servers().len();
            return Err(Error::Usage(format!("{given} addresses for a ring of {servers} servers")));
        }
        let snapshot = Snapshot::new(ring, addresses, defaults);
        ClientCore::new(DynSocket::new(socket), snapshot, config).map(Self::of)
    }

    pub(crate) fn of(core: ClientCore) -> Self {
        Self { core, socket: PhantomData }
    }

    /// The same client on the same socket, as the plain `Client` type that non-generic code accepts.
    #[doc(hidden)]
    #[must_use]
    pub fn without_socket_type(self) -> Client {
        Client::of(self.core)
    }

    /// A clone whose requests and listings have this scope, unless they choose one.
    #[must_use]
    pub fn in_scope(&self, scope: Scope) -> Self {
        let mut client = self.clone();
        client.core.set_scope(scope);
        client
    }

    /// The scope of requests that do not choose one: this clone's scope if it has one, and otherwise the cluster's.
    #[must_use]
    pub fn scope(&self) -> Scope {
        self.core.scope()
    }

    /// This client's id in the records that it writes. Each record also carries a sequence number, which starts at 0
    /// with the client's first put or delete.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.core.id()
    }

    /// The default timeout of an operation.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.core.timeout()
    }

    /// The current use and the high-water mark of each bounded resource, such as a queue.
    #[must_use]
    pub fn levels(&self) -> Vec<Level> {
        self.core.levels()
    }

    /// The current ring. A membership change replaces it, and a [`ServerIndex`] is valid in one ring only.
    #[must_use]
    pub fn ring(&self) -> Arc<Ring> {
        self.core.ring()
    }

    /// The address of a server of the ring; `None` while its name does not resolve.
    #[must_use]
    pub fn address(&self, server: ServerIndex) -> Option<SocketAddr> {
        let snapshot = self.core.snapshot();
        if snapshot.knows(server) { snapshot.address_of(server).ok() } else { None }
    }

    /// The quorum of a request with this N, R and W; `None` takes the default. During a membership change this is the
    /// quorum in the new layout, and requests also need one in the old layout. With datacenters it is the quorum in the
    /// client's own datacenter, or among all owners if the [scope](Client::scope) is `global`.
    ///
    /// # Errors
    /// [`Error::Usage`] if the numbers are impossible on this ring.
    pub fn quorum(&self, n: Option<usize>, r: Option<usize>, w: Option<usize>) -> Result<Quorum, Error> {
        Ok(self.core.snapshot().quorum(self.core.chosen(n, r, w))?)
    }

    /// The longest value that this client writes, in bytes.
    #[must_use]
    pub fn value_len_max(&self) -> usize {
        self.core.config().value_len_max
    }
}
