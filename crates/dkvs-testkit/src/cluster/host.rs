//! Where the servers of a cluster run: on threads with real sockets, or [in simulated time](crate::simulated).

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use dkvs_cluster::{HostError, Hosted, Server, ServerConfig};
use dkvs_net::{Bound, EndpointConfig, Port, Socket};
use dkvs_storage::Start;

use crate::disk::TestDisk;
use crate::faults::{Faults, FaultySocket};
use crate::free_ports;

pub(crate) type TestServer = Rc<Server>;

/// Gives out ports, and runs servers on them.
#[allow(async_fn_in_trait, reason = "only the futures of some hosts are `Send`")]
pub trait Host: Default {
    /// An open port.
    type Socket: Socket;
    /// A port that is reserved for a server.
    type Bound;
    /// A running server. Dropping it kills the server.
    type Running;

    /// Reserves a port that nobody else takes, even while its server is down.
    fn bind_free(&self) -> Self::Bound;

    /// Reserves a server's port again. `None` while the killed server still holds it.
    fn bind(&self, address: SocketAddr) -> Option<Self::Bound>;

    /// The address of a reserved port.
    fn address(port: &Self::Bound) -> SocketAddr;

    /// Opens a port for a client of these servers.
    fn client_socket(&self, servers: &[SocketAddr]) -> Self::Socket;

    /// Adapts a client's endpoint to the host. Returns its seed, if runs on this host are repeatable.
    fn prepare_client(&self, endpoint: &mut EndpointConfig) -> Option<u64>;

    /// Starts a server.
    async fn run(port: Self::Bound, launch: Launch) -> Result<Self::Running, HostError>;

    /// Runs `work` on the server's thread.
    async fn with<A: Send + 'static, F: Future<Output = A> + 'static>(
        running: &Self::Running,
        work: impl FnOnce(TestServer) -> F + Send + 'static,
    ) -> A;
}

/// All that a server needs to start, except its port.
pub struct Launch {
    pub(crate) faults: Faults,
    pub(crate) fault_seed: u64,
    pub(crate) store: Arc<TestDisk>,
    pub(crate) start: Start,
    pub(crate) initial: Vec<(Bytes, Bytes)>,
    pub(crate) config: ServerConfig,
}

/// Runs each server on a thread of its own, with a port on loopback.
#[derive(Default)]
pub struct Threads;

impl Host for Threads {
    type Socket = Port;
    type Bound = Bound;
    type Running = Hosted;

    fn bind_free(&self) -> Bound {
        let port = || SocketAddr::from(([127, 0, 0, 1], free_ports(1)[0]));
        std::iter::repeat_with(|| self.bind(port())).flatten().next().expect("it goes on for ever")
    }

    fn bind(&self, address: SocketAddr) -> Option<Bound> {
        Bound::new(address).ok()
    }

    fn address(port: &Bound) -> SocketAddr {
        port.local_addr()
    }

    fn client_socket(&self, servers: &[SocketAddr]) -> Port {
        Port::for_calls(servers).expect("a free port")
    }

    fn prepare_client(&self, _: &mut EndpointConfig) -> Option<u64> {
        None
    }

    async fn run(port: Bound, launch: Launch) -> Result<Self::Running, HostError> {
        let Launch { faults, fault_seed, store, start, initial, config } = launch;
        let open = move || Ok(FaultySocket::new(port.open()?, faults, fault_seed));
        let running = Hosted::start(open, store, start, initial, config).await?;
        running.settle_alone().await;
        Ok(running)
    }

    async fn with<A: Send + 'static, F: Future<Output = A> + 'static>(
        running: &Self::Running,
        work: impl FnOnce(TestServer) -> F + Send + 'static,
    ) -> A {
        running.with(work).await.expect("the server runs")
    }
}
