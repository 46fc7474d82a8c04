//! The part of `status` that is about datacenters.

use std::time::Duration;

use dkvs::datacenters::Datacenter;
use dkvs::{Liveness, Ring, ServerName, Status};
use dkvs_json::DatacenterJson;

use crate::cluster::datacenters::registers_in_words;
use crate::failure::Failure;
use crate::output::{Output, uptime};

/// A server's name, and its datacenter if it has one.
pub(super) fn with_datacenter(ring: &Ring, name: &ServerName) -> String {
    match ring.servers().position(name).and_then(|server| ring.servers()[server].datacenter()) {
        Some(datacenter) => format!("{name} in {datacenter}"),
        None => name.to_string(),
    }
}

/// Names the datacenters whose servers reach no majority of a register's owners. `members` are in the ring's order.
pub(super) fn stopped_registers(ring: &Ring, members: &[Option<&Status>]) -> Option<String> {
    let datacenters = ring.layouts().last()?.datacenters();
    let all: usize = datacenters.iter().map(|datacenter| datacenter.copies).sum();
    let reached = |here: &Datacenter| {
        let mut servers =
            ring.servers().iter().zip(members).filter(|(entry, _)| entry.datacenter() == Some(&here.name));
        let status = servers.find_map(|(_, status)| *status)?;
        Some(datacenters.iter().map(|there| copies_reached(ring, status, there)).sum::<usize>())
    };
    let stopped = datacenters.iter().filter(|here| reached(here).is_some_and(|copies| 2 * copies <= all));
    let names: Vec<_> = stopped.map(|datacenter| datacenter.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }
    Some(format!("registers have stopped in {}, for lack of a majority", names.join(" and ")))
}

/// The most copies of a key in a datacenter that the server with this status can reach.
fn copies_reached(ring: &Ring, status: &Status, datacenter: &Datacenter) -> usize {
    let down = status.peers.iter().filter(|peer| peer.liveness == Liveness::Down);
    let down = down.filter_map(|peer| ring.servers().get(peer.server));
    let down = down.filter(|entry| entry.datacenter() == Some(&datacenter.name)).count();
    let servers = ring.servers().check_datacenter(&datacenter.name).unwrap_or_default();
    datacenter.copies.min(servers.saturating_sub(down))
}

/// Writes a row for each datacenter, and what registers wait for.
pub(super) fn write_table(
    ring: &Ring,
    datacenters: &[DatacenterJson],
    out: &mut Output,
) -> Result<(), Failure> {
    if datacenters.is_empty() {
        return Ok(());
    }
    let row = |it: &DatacenterJson| {
        let lag = match it.lag_ms {
            None if datacenters.len() > 1 => "unknown".into(),
            None => "-".into(),
            Some(ms @ ..1_000) => format!("{ms} ms"),
            Some(ms) => uptime(Duration::from_millis(ms)),
        };
        vec![it.name.clone(), format!("{} of {}", it.up, it.servers), it.copies.to_string(), lag]
    };
    let heading = ["DATACENTER", "UP", "COPIES", "LAG"].map(str::to_owned).to_vec();
    out.bytes(b"\n")?;
    out.table(&Vec::from_iter(std::iter::once(heading).chain(datacenters.iter().map(row))), &[2, 3])?;
    let line = ring.layouts().last().and_then(|layout| registers_in_words(layout.datacenters()));
    line.map_or(Ok(()), |line| out.text(format_args!("{line}\n")))
}
