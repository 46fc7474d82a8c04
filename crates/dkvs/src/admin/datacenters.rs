//! Membership changes for whole datacenters. These functions only compute layouts; [`cluster`] submits them.
//!
//! A server is in the datacenter that its zone names, as in `eu/rack-1`. Each datacenter keeps its own copies of every
//! key. See docs/guides/datacenters.md.

use std::collections::BTreeSet;

use dkvs_core::membership::view::Layout;
pub use dkvs_core::ring::datacenters::Datacenter;
pub use dkvs_core::ring::servers::OwnCopies;
use dkvs_core::ring::servers::{ServerEntry, ServerName, ServersFault, Zone};
use dkvs_driver::error::Error;

use crate::cluster;

/// Puts all servers in one datacenter. No key moves.
///
/// # Errors
/// [`Error::Usage`] if the name is not allowed, or the cluster has several datacenters.
pub fn name(layout: &Layout, datacenter: &str) -> Result<Layout, Error> {
    if layout.datacenters().len() > 1 {
        return Err(Error::Usage("the cluster has several datacenters, and they keep their names".into()));
    }
    let named = |entry: ServerEntry| {
        Ok(ServerEntry { zone: Some(zone_in(datacenter, entry.zone.as_ref())?), ..entry })
    };
    let entries = cluster::entries(layout).into_iter().map(named).collect::<Result<_, Error>>()?;
    cluster::with_entries(&cluster::copies(layout, layout.all_copies()), entries)
}

/// Adds a datacenter with all its servers. Each server may have a zone within the datacenter. `copies` defaults to the
/// cluster's N, and `nodes` as in [`cluster::add`].
///
/// # Errors
/// [`Error::Usage`] if the cluster's own datacenter has no name yet, the new one exists, or it has too few servers.
pub fn add(
    layout: &Layout,
    datacenter: &str,
    servers: &[(ServerName, Option<Zone>)],
    nodes: Option<u32>,
    copies: Option<usize>,
) -> Result<Layout, Error> {
    let usage = |text: String| Err(Error::Usage(text));
    if layout.datacenters().is_empty() {
        return usage("the cluster's servers are in no datacenter yet: name theirs first".into());
    } else if layout.servers.check_datacenter(datacenter).is_ok() {
        return usage(format!("the datacenter {datacenter} exists already: add servers to it one by one"));
    }
    let goal = servers.iter().try_fold(layout.clone(), |goal, (server, zone)| {
        cluster::add(&goal, server.clone(), nodes, Some(zone_in(datacenter, zone.as_ref())?))
    })?;
    self::copies(&goal, &OwnCopies::from([(datacenter.into(), copies.unwrap_or(layout.copies))]))
}

/// Removes a datacenter with all its servers.
///
/// # Errors
/// [`Error::Usage`] if it is unknown, or the last one.
pub fn remove(layout: &Layout, datacenter: &str) -> Result<Layout, Error> {
    let leaving = servers(layout, datacenter)?;
    let mut entries = cluster::entries(layout);
    entries.retain(|entry| !leaving.contains(&entry.name));
    if entries.is_empty() {
        return Err(Error::Usage(format!("{datacenter} is the last datacenter")));
    }
    cluster::with_entries(layout, entries)
}

/// Changes the number of replicas in some datacenters.
///
/// # Errors
/// [`Error::Usage`] if a datacenter is unknown, or has too few servers.
pub fn copies(layout: &Layout, copies: &OwnCopies) -> Result<Layout, Error> {
    let mut own = layout.servers.own_copies().clone();
    own.extend(copies.clone());
    let checked = layout.servers.clone().with_own_copies(own.clone()).map_err(usage)?;
    // All numbers are checked first. Only those that differ from the cluster's N are then stored.
    own.retain(|_, copies| *copies != layout.copies);
    Ok(Layout { copies: layout.copies, servers: checked.with_own_copies(own).map_err(usage)? })
}

/// The servers of a datacenter.
///
/// # Errors
/// [`Error::Usage`] if it is unknown.
pub fn servers(layout: &Layout, datacenter: &str) -> Result<BTreeSet<ServerName>, Error> {
    layout.servers.check_datacenter(datacenter).map_err(usage)?;
    let there = layout.servers.iter().filter(|entry| entry.datacenter() == Some(datacenter));
    Ok(there.map(|entry| entry.name.clone()).collect())
}

fn zone_in(datacenter: &str, zone: Option<&Zone>) -> Result<Zone, Error> {
    Zone::in_datacenter(datacenter, zone).filter(|zone| zone.datacenter() == Some(datacenter)).ok_or_else(
        || {
            let allowed = "1 to 32 letters, digits, dots, hyphens and underscores";
            Error::Usage(format!("the datacenter is {datacenter:?}; allowed are {allowed}"))
        },
    )
}

#[expect(clippy::needless_pass_by_value, reason = "it is for map_err")]
fn usage(fault: ServersFault) -> Error {
    Error::Usage(fault.to_string())
}
