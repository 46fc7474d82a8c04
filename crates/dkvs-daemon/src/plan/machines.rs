//! The input of `plan`: machines with their zones, and the networks that may reach them.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context, anyhow, bail, ensure};
use dkvs_core::ring::servers::{NameError, SERVERS_MAX, ServerEntry, ServerList, ServerName, Zone};
use dkvs_core::text;

use crate::config::check_path;

/// An IP address, with or without the length of a prefix.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Network {
    pub(super) address: IpAddr,
    prefix_len: Option<u8>,
}

impl From<IpAddr> for Network {
    fn from(address: IpAddr) -> Self {
        Self { address, prefix_len: None }
    }
}

impl FromStr for Network {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected an IP address or a network, such as 10.0.0.0/24 or fd00::/64";
        let (address, len) = text.split_once('/').map_or((text, None), |(address, len)| (address, Some(len)));
        let address: IpAddr = address.parse().map_err(|_| EXPECTED)?;
        let len_max = if address.is_ipv4() { 32 } else { 128 };
        let prefix_len = len.map(|len| len.parse().ok().filter(|len| *len <= len_max).ok_or(EXPECTED));
        Ok(Self { address, prefix_len: prefix_len.transpose()? })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)?;
        self.prefix_len.map_or(Ok(()), |len| write!(f, "/{len}"))
    }
}

pub(super) fn from_arguments(hosts: &[String], port: u16) -> anyhow::Result<ServerList> {
    list(hosts.iter().map(|host| machine(host, port)).collect::<anyhow::Result<_>>()?)
}

/// Reads a file with a `HOST[=ZONE]` in each line. It may have empty lines and comments.
pub(super) fn read(path: &Path, port: u16) -> anyhow::Result<ServerList> {
    check_path("--hosts-file", path, Path::new(""))?;
    let hosts = crate::small_file::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut entries = Vec::new();
    for (number, line) in (1..).zip(text::lines(&hosts)) {
        let content = line.split('#').next().unwrap_or(line).trim();
        if !content.is_empty() {
            entries
                .push(machine(content, port).with_context(|| format!("{} line {number}", path.display()))?);
        }
    }
    ensure!(
        !entries.is_empty(),
        "{} lists no host: write one HOST or HOST=ZONE in each line",
        path.display()
    );
    list(entries)
}

fn machine(text: &str, port: u16) -> anyhow::Result<ServerEntry> {
    let (host, zone) = text.split_once('=').map_or((text, None), |(host, zone)| (host, Some(zone)));
    let name = ServerName::new(host, port).map_err(|error| match error {
        NameError::Host { value, fault } => anyhow!(
            "the host {value:?} {fault}; write HOST or HOST=ZONE, with a name or an IP address, and give a port with \
             --port"
        ),
        other @ (NameError::Port { .. } | NameError::Form { .. }) => other.into(),
    })?;
    let zone = zone.map(|zone| {
        Zone::new(zone).with_context(|| {
            format!(
                "the zone of {host} is {zone:?}; allowed are 1 to 32 letters, digits, dots, hyphens and \
                 underscores, also after a datacenter and a slash"
            )
        })
    });
    Ok(ServerEntry { name, nodes: 1, zone: zone.transpose()? })
}

fn list(entries: Vec<ServerEntry>) -> anyhow::Result<ServerList> {
    ensure!(entries.len() <= SERVERS_MAX, "there are {} hosts; allowed are {SERVERS_MAX}", entries.len());
    for (index, entry) in entries.iter().enumerate() {
        let is_new = entries[..index].iter().all(|earlier| earlier.name != entry.name);
        ensure!(is_new, "{} is listed twice; list each machine once", entry.name.host());
    }
    let list = ServerList::new(entries).map_err(|error| error.fault)?;
    if let Some(clash) = list.zone_clashes().first() {
        bail!("{clash}: spell them alike, or rename one");
    }
    Ok(list)
}
