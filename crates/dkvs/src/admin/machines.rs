//! Membership changes for all servers of a machine. These servers have the same host, and share a zone.

use dkvs_core::membership::view::Layout;
use dkvs_core::ring::servers::{Host, ServerName, Zone};
use dkvs_driver::error::Error;

use crate::cluster;

/// The names of `count` servers with consecutive ports.
///
/// # Errors
/// [`Error::Usage`] if the ports do not fit.
pub fn names(first: &ServerName, count: u16) -> Result<Vec<ServerName>, Error> {
    let too_high =
        || Error::Usage(format!("{count} servers from port {} need ports above 65535", first.port()));
    (0..count)
        .map(|number| name(first.host(), first.port().checked_add(number).ok_or_else(too_high)?))
        .collect()
}

/// The servers of a machine.
///
/// # Errors
/// [`Error::Usage`] if the cluster has no server on `host`.
pub fn servers(layout: &Layout, host: &Host) -> Result<Vec<ServerName>, Error> {
    let names = layout.servers.iter().map(|entry| &entry.name);
    let found: Vec<_> = names.filter(|name| name.host() == host).cloned().collect();
    if found.is_empty() {
        return Err(Error::Usage(format!("the cluster has no server on {host}")));
    }
    Ok(found)
}

/// Adds servers of one machine, and puts all of the machine's servers in one zone. That is `zone` if given, otherwise
/// the machine's current zone, otherwise a new zone for this machine alone. A `zone` such as `eu/` means such a new
/// zone in that datacenter.
///
/// # Errors
/// The same as for [`cluster::add`].
pub fn add(
    layout: &Layout,
    servers: &[ServerName],
    nodes: Option<u32>,
    zone: Option<&Zone>,
) -> Result<Layout, Error> {
    servers.iter().try_fold(layout.clone(), |goal, server| {
        let mut beside = layout.servers.iter().filter(|entry| entry.name.host() == server.host());
        let zone = zone.or_else(|| beside.find_map(|entry| entry.zone.as_ref())).cloned();
        let zone = zone
            .clone()
            .filter(|zone| !zone.local_name().is_empty())
            .unwrap_or_else(|| Zone::of_machine(server.host(), zone.as_ref()));
        let goal = cluster::add(&goal, server.clone(), nodes, Some(zone.clone()))?;
        let all = self::servers(&goal, server.host())?;
        all.iter().try_fold(goal, |goal, server| cluster::zone(&goal, server, Some(zone.clone())))
    })
}

/// Removes all servers of a machine.
///
/// # Errors
/// [`Error::Usage`] if the machine has none of the cluster's servers, or all of them.
pub fn remove(layout: &Layout, host: &Host) -> Result<Layout, Error> {
    servers(layout, host)?.iter().try_fold(layout.clone(), |goal, server| cluster::remove(&goal, server))
}

/// Replaces each server on `host` by the server with the same port on `with`. Passing the same host twice means that
/// its servers have new disks.
///
/// # Errors
/// [`Error::Usage`] if the machine has no server, or a new one is a member.
pub fn replace(layout: &Layout, host: &Host, with: &Host) -> Result<Layout, Error> {
    servers(layout, host)?.iter().try_fold(layout.clone(), |goal, server| {
        let zone = layout.servers.position(server).and_then(|server| layout.servers[server].zone.as_ref());
        let has_own_zone = zone == Some(&Zone::of_machine(host, zone));
        let goal = if has_own_zone {
            cluster::zone(&goal, server, Some(Zone::of_machine(with, zone)))?
        } else {
            goal
        };
        cluster::replace(&goal, server, name(with, server.port())?)
    })
}

fn name(host: &Host, port: u16) -> Result<ServerName, Error> {
    ServerName::new(&host.to_string(), port).map_err(|error| Error::Usage(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_gets_more_servers_has_them_all_in_one_zone() {
        let layout = Layout::new(crate::servers::parse("a 1 8\nb 1 8\n", "test").unwrap());
        let goal = add(&layout, &names(&"a:2".parse().unwrap(), 2).unwrap(), None, None).unwrap();
        assert_eq!(goal.servers.to_string(), "a 1 8 a\na 2 8 a\na 3 8 a\nb 1 8\n");
    }
}
