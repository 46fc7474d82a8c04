//! Servers that run in the client's own process, as for the front ends of `dkvs-server`.

use std::net::SocketAddr;

use dkvs_core::ring::servers::ServerName;
use dkvs_net::{Addresses, LocalServer, resolve};

use crate::driver::Driver;

impl Driver {
    /// Shares the addresses that a server of this process learns. See [`Addresses::shared`]. Call it first.
    pub fn share_addresses(&self, server: &Addresses, own: &[(ServerName, SocketAddr)]) {
        let snapshot = self.snapshot();
        self.replace_snapshot(snapshot.at(server.shared(snapshot.ring.servers(), own)));
    }

    /// Links the client to these servers of its own process, bypassing the network. If one of them owns a key, a get
    /// then reads the values from it, and only digests from the other owners. Quorums, timeouts and errors stay the
    /// same.
    ///
    /// Call it once, before the first operation. A server whose name does not resolve is left out.
    pub async fn link_locally(&self, servers: Vec<(ServerName, LocalServer)>) {
        let snapshot = self.snapshot();
        let mut names = Vec::new();
        let mut links = Vec::new();
        for (name, server) in servers {
            // A server that is about to join is not in the ring yet.
            let address = match (snapshot.ring.servers().position(&name), snapshot.addresses.own(&name)) {
                (Some(index), _) => snapshot.address_of(index).ok(),
                (None, Some(address)) => Some(address),
                (None, None) => resolve(&name.host().to_string(), name.port()).await.ok(),
            };
            if let Some(address) = address {
                names.push(name);
                links.push((address, server));
            }
        }
        if self.inner.local.set(names).is_ok() {
            self.endpoint().link_locally(links);
            let _asked = self.inner.asked.lock().await;
            let snapshot = self.snapshot();
            if snapshot.ring.has_datacenters() {
                // Replacing the snapshot chooses the client's datacenter anew, now from its local servers.
                self.replace_snapshot(snapshot.with_home(snapshot.home.clone()));
            }
        }
    }

    /// Lets gets with R = 1 read from an owner in this process. Call it if other clients of the process prefer that
    /// owner as the coordinator of their puts, so that it has their writes.
    pub fn expect_local_puts(&self) {
        self.inner.puts_locally.store(true, std::sync::atomic::Ordering::Relaxed);
    }
}
