//! A [`Cluster`] in simulated time, where a test waits for timeouts and background work without sleeping.
//!
//! The servers are tasks on the test's thread, and talk over a [`Network`] in memory. The test needs
//! `#[tokio::test(flavor = "local", start_paused = true)]`.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use dkvs_cluster::{HostError, Server};
use dkvs_net::{EndpointConfig, Socket};

use crate::cluster::Cluster;
use crate::cluster::host::{Host, Launch, TestServer};
use crate::faults::FaultySocket;
use crate::network::{Network, Port};
use crate::plan::Plan;

pub type SimCluster = Cluster<Tasks>;

/// Starts the servers of a plan, and waits until they have agreed on a view.
pub async fn simulate(plan: Plan) -> SimCluster {
    Cluster::start_on_host(plan).await
}

/// Runs each server as tasks of the current thread.
#[derive(Default)]
pub struct Tasks {
    network: Arc<Network>,
    /// The last number given to a port or a seed. Each needs a unique one.
    last_number: Cell<u16>,
}

impl Tasks {
    fn take_number(&self) -> u16 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }
}

impl Host for Tasks {
    type Socket = Port;
    type Bound = Port;
    type Running = TestServer;

    fn bind_free(&self) -> Port {
        self.network.port(SocketAddr::from(([127, 0, 0, 1], self.take_number())))
    }

    fn bind(&self, address: SocketAddr) -> Option<Port> {
        Some(self.network.port(address))
    }

    fn address(port: &Port) -> SocketAddr {
        port.local_addr()
    }

    fn client_socket(&self, _: &[SocketAddr]) -> Port {
        self.bind_free()
    }

    fn prepare_client(&self, endpoint: &mut EndpointConfig) -> Option<u64> {
        endpoint.is_simulated = true;
        Some(self.take_number().into())
    }

    async fn run(port: Port, launch: Launch) -> Result<Self::Running, HostError> {
        let Launch { faults, fault_seed, store, start, initial, mut config } = launch;
        config.endpoint.is_simulated = true;
        let socket = FaultySocket::new(port, faults, fault_seed);
        Ok(Rc::new(Server::start(socket, store, start, initial, config).await?))
    }

    async fn with<A: Send + 'static, F: Future<Output = A> + 'static>(
        running: &Self::Running,
        work: impl FnOnce(TestServer) -> F + Send + 'static,
    ) -> A {
        work(running.clone()).await
    }
}
