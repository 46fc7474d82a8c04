//! Creates clients and fetches the first ring.
//!
//! One answer is enough, so the request is hedged: after a short silence the client also asks the next server.

use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use dkvs_core::membership::view::View;
use dkvs_core::ring::Ring;
use dkvs_core::ring::servers::{ServerList, ServerName};
use dkvs_net::{Addresses, CallOptions, DynSocket, Port, resolve};
use dkvs_proto::message::Request;
use dkvs_proto::message::admin::AdminRequest;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::driver::config::ClientConfig;
use crate::driver::{Driver, SILENCE_SHARE, endpoint};
use crate::error::{Error, OwnerReport, no_server};
use crate::routing::follow::{first_answer, ring_in};
use crate::routing::snapshot::{Reported, Snapshot};

impl Driver {
    /// Fetches the ring from one of `servers`, which are separated by commas.
    pub fn connect_with(servers: &str, config: ClientConfig) -> BoxFuture<'_, Result<Self, Error>> {
        Box::pin(async move {
            let names: Vec<ServerName> =
                servers.split(',').map(|name| name.trim().parse()).collect::<Result<_, _>>()?;
            let began = Instant::now();
            let report = ask_for_ring(&names, &config).await?;
            let may_be_far = began.elapsed() >= config.silence_max;
            let unusable =
                |reason: String| Error::Connect { server: servers.to_owned(), reason: reason.into() };
            let view = View::try_from(&report.ring.view).map_err(unusable)?;
            let ring = Ring::of(&view).map_err(|error| unusable(error.to_string()))?;
            let (addresses, port) = reach(ring.servers()).await?;
            let driver =
                Self::new(DynSocket::from(port), Snapshot::from_report(ring, addresses, &report), config)?;
            if may_be_far {
                driver.measure_distances().await;
            }
            // The client chooses its own datacenter now. If that fails, the first operation tries again.
            let _ = driver.find_home(&names, Instant::now() + driver.timeout()).await;
            Ok(driver)
        })
    }

    /// Builds the ring from a list, without contacting any server.
    pub async fn with_servers(servers: ServerList, config: ClientConfig) -> Result<Self, Error> {
        let (addresses, port) = reach(&servers).await?;
        Self::with_socket(port, Ring::new(servers), addresses, None, config)
    }
}

/// Resolves the servers' names, and binds a port that can reach them.
async fn reach(servers: &ServerList) -> Result<(Addresses, Port), Error> {
    let addresses = Addresses::look_up(servers).await;
    // An unresolved name may later resolve to IPv4 or IPv6.
    let unknown = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    let peers = servers.indices().map(|server| addresses.current(server).unwrap_or(unknown));
    let port = Port::for_calls(&peers.collect::<Vec<_>>())?;
    Ok((addresses, port))
}

async fn ask_for_ring(servers: &[ServerName], config: &ClientConfig) -> Result<Reported, Error> {
    // A wrong setting is the caller's mistake, not a server's.
    config.endpoint.clone().validated()?;
    let start = Instant::now();
    let deadline = start + config.timeout;
    let shares = u32::try_from(servers.len()).unwrap_or(u32::MAX).max(SILENCE_SHARE);
    let silence = config.silence_max.min(config.timeout / shares);
    let ask = |server| ask(server, config, deadline);
    let report =
        first_answer(servers.iter().collect(), silence, deadline, ask).await.map_err(|failures| {
            let failures = failures.into_iter().map(|(server, report)| (server.clone(), report));
            Error::Unavailable(no_server(failures.collect(), start))
        })?;
    if servers.len() == 1 || report.ring.view.epoch > 0 || report.ring.view.old.servers.len() > 1 {
        return Ok(report);
    }
    // The answer names a single server, and no view. It may come from a member that has lost its disk, and has not
    // heard from its cluster yet. So another server's view is preferred.
    let ask_member = |server| async move {
        let report = ask(server).await?;
        if report.ring.view.epoch > 0 {
            Ok(report)
        } else {
            Err(OwnerReport::Failed("it knows no view".into()))
        }
    };
    let deadline = deadline.min(Instant::now() + silence);
    Ok(first_answer(servers.iter().collect(), Duration::ZERO, deadline, ask_member).await.unwrap_or(report))
}

async fn ask(server: &ServerName, config: &ClientConfig, deadline: Instant) -> Result<Reported, OwnerReport> {
    let failed = |reason: &dyn ToString| OwnerReport::Failed(reason.to_string().into());
    let to = resolve(&server.host().to_string(), server.port()).await.map_err(|error| failed(&error))?;
    let port = Port::for_calls(&[to]).map_err(|error| failed(&error))?;
    let (endpoint, _) = endpoint(DynSocket::from(port), config).map_err(|error| failed(&error))?;
    ring_in(endpoint.call(to, &Request::Admin(AdminRequest::Ring), CallOptions::until(deadline)).await)
}
