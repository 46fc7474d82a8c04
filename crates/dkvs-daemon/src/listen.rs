//! Binds a server's port, and refuses to expose an unprotected server or front end to the network.

use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::{Context, bail, ensure};
use dkvs_core::ring::servers::ServerName;
use dkvs_net::{Bound, resolve};

use crate::config::{Config, TlsChoice};

/// Binds the UDP and the TCP port. `remedy` says how to choose another port; it follows the word "or".
pub(crate) fn bind(address: SocketAddr, remedy: &str) -> anyhow::Result<Bound> {
    match Bound::new(address) {
        Ok(port) => Ok(port),
        // The operator can fix these two errors, so their messages say how.
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            bail!("{address} is in use: stop the program that has it, or {remedy}")
        }
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => bail!(
            "cannot listen on {address}: this machine has no such address. If a router translates it (NAT), \
             give an address of this machine with --listen, or with listen in the configuration file"
        ),
        Err(error) => Err(error).with_context(|| format!("cannot listen on {address}")),
    }
}

/// Refuses a non-loopback address without a cluster key, unless `insecure` is set.
pub(crate) fn check_server(address: SocketAddr, config: &Config) -> anyhow::Result<()> {
    if address.ip().to_canonical().is_loopback() || config.cluster_key.is_some() {
        return Ok(());
    }
    ensure!(
        config.insecure,
        "other machines can reach {address}, so the cluster needs a key: dkvs-server keygen > cluster.key, copy \
         the file to every server, and start each with --cluster-key cluster.key (or all with --insecure, for a \
         laboratory)"
    );
    tracing::warn!(%address, "anybody on the network can read and write all data: there is no cluster key");
    Ok(())
}

/// Refuses a non-loopback address without a cluster key or without TLS, unless the operator opts out.
pub(crate) fn check_front_end(address: SocketAddr, config: &Config) -> anyhow::Result<()> {
    if address.ip().to_canonical().is_loopback() {
        return Ok(());
    }
    if config.cluster_key.is_none() {
        ensure!(
            config.insecure,
            "other machines can reach {address}, and without a key anybody on the network could read and write all \
             data: dkvs-server keygen > cluster.key, copy the file to every server, and start each with --cluster-key \
             cluster.key (or with --insecure, for a laboratory)"
        );
        tracing::warn!(%address, "anybody on the network can read and write all data through this front end");
    } else if config.tls_cert.is_none() {
        ensure!(
            config.tls == Some(TlsChoice::Off),
            "other machines can reach {address}, and anybody on the way could read credentials and values: encrypt \
             this front end with --tls-cert FILE --tls-key FILE (or add --tls off, if a proxy or a private network \
             protects it)"
        );
        tracing::warn!(%address, "anybody on the way can read credentials and values: this front end has no \
            encryption");
    }
    Ok(())
}

/// Refuses further names for the HTTP front end without a cluster key, unless `insecure` is set. Such a name belongs to
/// a proxy, through which other machines reach even loopback.
pub(crate) fn check_hosts(config: &Config) -> anyhow::Result<()> {
    let Some(name) = config.http_hosts.first().filter(|_| config.cluster_key.is_none()) else {
        return Ok(());
    };
    ensure!(
        config.insecure,
        "http_hosts has {name:?}, and without a key anybody who reaches that name could read and write all data: \
         dkvs-server keygen > cluster.key, copy the file to every server, and start each with --cluster-key \
         cluster.key (or with --insecure, for a laboratory)"
    );
    tracing::warn!(
        name,
        "anybody who reaches this name can read and write all data: there is no cluster key"
    );
    Ok(())
}

/// Returns the address of a `listen` setting: one interface, all of them (`0.0.0.0`, `[::]`), or a host name.
pub(crate) async fn address(listen: &str) -> anyhow::Result<SocketAddr> {
    let address = match listen.parse::<SocketAddr>() {
        Ok(address) => address,
        Err(_) => {
            let name: ServerName = listen.parse().with_context(|| format!("listen is {listen:?}"))?;
            resolve_name(&name).await?
        }
    };
    ensure!(address.port() != 0, "listen is {listen:?}; its port must be from 1 to 65535");
    Ok(address)
}

pub(crate) async fn resolve_name(name: &ServerName) -> anyhow::Result<SocketAddr> {
    let found = resolve(&name.host().to_string(), name.port()).await;
    found.with_context(|| format!("cannot find the address of {name}"))
}
