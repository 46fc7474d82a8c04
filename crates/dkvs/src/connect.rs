//! Creates clients, and asks servers for the ring.
//!
//! One answer is enough. So the client does not wait for a silent server to the end: after a short silence it
//! asks the next one too, and takes the first answer.

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use dkvs_core::membership::view::View;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerList, ServerName};
use dkvs_net::{Addresses, CallOptions, Port, resolve};
use dkvs_proto::message::Request;
use dkvs_proto::message::admin::{AdminRequest, RingReport};
use tokio::time::Instant;

use crate::client::{Client, SILENCE_SHARE, endpoint};
use crate::config::ClientConfig;
use crate::error::{Error, OwnerReport, no_server};
use crate::follow::{first_answer, ring_in};
use crate::snapshot::Snapshot;

impl Client {
    /// Creates a client of the cluster to which the server at `HOST:PORT` belongs. The text may have several
    /// servers, separated by commas. Then one of them must answer, and the others may be down.
    ///
    /// # Errors
    /// [`Error::Usage`] if the text is not an address, and [`Error::Unavailable`] if no server answers. The
    /// latter has a reason for each server.
    pub async fn connect(servers: &str) -> Result<Self, Error> {
        Self::connect_with(servers, ClientConfig::default()).await
    }

    /// [`Client::connect`] with settings.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect_with(servers: &str, config: ClientConfig) -> Result<Self, Error> {
        let names: Vec<ServerName> =
            servers.split(',').map(|name| name.trim().parse()).collect::<Result<_, _>>()?;
        let report = ask_for_ring(&names, &config).await?;
        let unusable = |reason| Error::Connect { server: servers.to_owned(), reason };
        let view = View::try_from(&report.view).map_err(unusable)?;
        let ring = Ring::of(&view).map_err(|error| unusable(error.to_string()))?;
        let (addresses, port) = reach(ring.servers()).await?;
        Self::of(port, Snapshot::told(ring, addresses, &report), config)
    }

    /// Creates a client of the cluster with this `servers.txt`, without sending anything. A server whose name
    /// has no address counts as down. The client looks its name up again later.
    ///
    /// # Errors
    /// [`Error::Connect`] if the system gives no port.
    pub async fn with_servers(servers: ServerList, config: ClientConfig) -> Result<Self, Error> {
        let (addresses, port) = reach(&servers).await?;
        Self::with_socket(port, Ring::new(servers), addresses, None, config)
    }
}

/// The addresses of these servers, and a port that reaches them.
async fn reach(servers: &ServerList) -> Result<(Addresses, Port), Error> {
    let addresses = Addresses::look_up(servers).await;
    // A name without an address may get an IPv4 or IPv6 address later.
    let unknown = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    let peers = servers.indices().map(|server| addresses.current(server).unwrap_or(unknown));
    let port = Port::for_calls(&peers.collect::<Vec<_>>())?;
    Ok((addresses, port))
}

/// Asks these servers for the ring until one has answered.
async fn ask_for_ring(servers: &[ServerName], config: &ClientConfig) -> Result<RingReport, Error> {
    // A wrong setting is the caller's mistake, not a server's.
    config.endpoint.clone().validated()?;
    let start = Instant::now();
    let deadline = start + config.timeout;
    let shares = u32::try_from(servers.len()).unwrap_or(u32::MAX).max(SILENCE_SHARE);
    let silence = config.silence_max.min(config.timeout / shares);
    let ask = |server| ask(server, config, deadline);
    let report = first_answer(servers.iter().collect(), silence, deadline, ask).await.map_err(|in_vain| {
        let in_vain = in_vain.into_iter().map(|(server, report)| (server.clone(), report));
        Error::Unavailable(no_server(in_vain.collect(), start))
    })?;
    if servers.len() == 1 || report.view.epoch > 0 || report.view.old.servers.len() > 1 {
        return Ok(report);
    }
    // A member that has lost its disk may not have heard of its cluster yet. Then the others know more.
    let ask_member = |server| async move {
        let report = ask(server).await?;
        if report.view.epoch > 0 { Ok(report) } else { Err(OwnerReport::Failed("it knows no view".into())) }
    };
    let deadline = deadline.min(Instant::now() + silence);
    Ok(first_answer(servers.iter().collect(), Duration::ZERO, deadline, ask_member).await.unwrap_or(report))
}

async fn ask(
    server: &ServerName,
    config: &ClientConfig,
    deadline: Instant,
) -> Result<RingReport, OwnerReport> {
    let failed = |reason: &dyn ToString| OwnerReport::Failed(reason.to_string());
    let to = resolve(&server.host().to_string(), server.port()).await.map_err(|error| failed(&error))?;
    let port = Port::for_calls(&[to]).map_err(|error| failed(&error))?;
    let (endpoint, _) = endpoint(port, config).map_err(|error| failed(&error))?;
    ring_in(endpoint.call(to, &Request::Admin(AdminRequest::Ring), CallOptions::until(deadline)).await)
}
